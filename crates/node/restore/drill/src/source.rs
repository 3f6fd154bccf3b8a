//! The recovery point of a drill, and the read-only access of its member to the repository.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_content::PulledImages;
use engenho_points::{Destination, Kit, Point, S3Access};
use engenho_restic::Location;
use tokio_util::task::AbortOnDropHandle;

use crate::gateway;
use crate::plan::{Objects, Plan};

/// A recovery point in a repository that is open read-only, and the images that it does not have.
pub struct Source {
    pub destination: Destination,
    pub point: Point,
    images: PulledImages,
}

impl Source {
    /// Chooses the point. `images` is the image store of this machine's member, if it has one. Blocks.
    pub fn open(kit: Kit, at_ms: Option<u64>, images: &Path) -> Result<Self> {
        let destination = Destination::open_read_only(kit)?;
        Ok(Self {
            point: destination.point_at(at_ms)?,
            destination,
            images: PulledImages::read(images)?,
        })
    }

    /// Reads the point's objects, through a temporary file in `scratch`. Blocks.
    pub fn plan(&self, scratch: &Path) -> Result<Plan> {
        let dir = tempfile::tempdir_in(scratch);
        let dir = dir.with_context(|| format!("failed to write into {}: set TMPDIR", scratch.display()))?;
        let state = self.destination.fetch_state(&self.point, dir.path())?;
        let mut objects = Objects::default();
        engenho_backup::read_objects(
            &state,
            &self.destination.kit().passphrases(),
            &|key| key.group == "core" && Objects::RESOURCES.contains(&key.plural),
            &mut |key, json| Ok(objects.add(key.plural, &json)?),
        )?;
        let pulled = |name: &str| self.images.find(name).map(|image| image.size);
        Ok(Plan::new(&self.point, &objects, &pulled, state.metadata()?.len()))
    }

    /// Copies the registry images of a plan into the image store in `dir`. Blocks.
    pub fn copy_images(&self, plan: &Plan, dir: &Path) -> Result<()> {
        Ok(self.images.copy(plan.pulled_images.keys().map(String::as_str), dir)?)
    }

    fn location(&self) -> Result<Location> {
        let (config, credentials) = (self.destination.config(), self.destination.credentials_file());
        engenho_s3::variables::scope(credentials, || config.parse_location())
    }

    /// Returns the repository's directory, which the member needs as a read-only mount, or `None` for S3.
    pub fn directory(&self) -> Result<Option<PathBuf>> {
        match self.location()? {
            Location::Directory(path) => Ok(Some(path.canonicalize()?)),
            Location::S3(_) => Ok(None),
        }
    }

    /// Returns the kit for the member. A bucket is served to it on `listener`, read-only, until the handle is dropped.
    pub fn share(&self, listener: TcpListener) -> Result<(Kit, Option<AbortOnDropHandle<()>>)> {
        let mut kit = self.destination.kit().clone();
        match self.location()? {
            Location::Directory(path) => {
                kit.destination = path.canonicalize()?.display().to_string();
                Ok((kit, None))
            }
            Location::S3(bucket) => {
                let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
                kit.destination = format!("s3://{}", gateway::BUCKET);
                kit.s3 = Some(S3Access {
                    endpoint: Some(format!("http://{}", listener.local_addr()?)),
                    variables: keys.map(|name| (name.to_owned(), "unchecked".to_owned())).into(),
                    ..S3Access::default()
                });
                Ok((kit, Some(gateway::serve(listener, bucket)?)))
            }
        }
    }
}
