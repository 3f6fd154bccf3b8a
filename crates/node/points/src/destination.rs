//! The repository of a kit, and the reading of its recovery points. Everything here blocks.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use engenho_restic::{Location, Repository};
use engenho_s3::variables;
use engenho_volume_backup::RepositoryConfig;
use foundation::input::FILE_BYTES_MAX;
use rustix::fs::{MemfdFlags, Mode, fchmod, memfd_create};

use crate::catalog::Catalog;
use crate::kit::{CA_BUNDLE, Kit};
use crate::point::{Content, FORMAT, ImagePart, POINT_FILE, Point, STATE_FILE};

/// The secrets of a kit as files in memory, so that a killed command leaves none behind.
pub(crate) struct Access {
    pub config: RepositoryConfig,
    credentials_file: Option<PathBuf>,
    files: Vec<File>,
}

impl Access {
    pub(crate) fn new(kit: &Kit) -> Result<Self> {
        let mut access = Self {
            config: RepositoryConfig::default(),
            credentials_file: None,
            files: Vec::new(),
        };
        access.config.location.clone_from(&kit.destination);
        access.config.passphrase_file = access.add_file(&kit.passphrase)?;
        if let Some(s3) = &kit.s3 {
            access.config.s3_endpoint.clone_from(&s3.endpoint);
            access.config.s3_region.clone_from(&s3.region);
            let mut all = s3.variables.clone();
            if let Some(pem) = &s3.ca_bundle {
                all.insert(CA_BUNDLE.to_owned(), access.add_file(pem)?.display().to_string());
            }
            // The caller's environment must not send these credentials to another server.
            for name in ["AWS_ENDPOINT_URL", "AWS_REGION", "AWS_DEFAULT_REGION"] {
                all.entry(name.to_owned()).or_default();
            }
            access.credentials_file = Some(access.add_file(&variables::render(&all))?);
        }
        Ok(access)
    }

    /// Returns a path that child processes can open too.
    fn add_file(&mut self, content: &str) -> Result<PathBuf> {
        let mut create = || -> std::io::Result<PathBuf> {
            let mut file = File::from(memfd_create("engenho-kit", MemfdFlags::CLOEXEC)?);
            fchmod(&file, Mode::RUSR)?;
            file.write_all(content.as_bytes())?;
            let path = std::fs::canonicalize("/proc/self")?.join(format!("fd/{}", file.as_raw_fd()));
            self.files.push(file);
            Ok(path)
        };
        create().context("failed to hold the kit's secrets in memory")
    }

    pub(crate) fn location(&self) -> Result<Location> {
        variables::scope(self.credentials_file.as_deref(), || self.config.parse_location())
    }
}

impl Kit {
    /// Calls `read` with a file of the kit's S3 variables, as `s3-credentials-file` takes it. A directory has none.
    pub fn with_credentials_file<T>(&self, read: impl FnOnce(Option<&Path>) -> T) -> Result<T> {
        Ok(read(Access::new(self)?.credentials_file.as_deref()))
    }

    /// Makes this process use the kit's secrets until it ends, and returns the address of the repository.
    pub fn install(&self) -> Result<RepositoryConfig> {
        let access = Box::leak(Box::new(Access::new(self)?));
        access
            .credentials_file
            .as_deref()
            .into_iter()
            .for_each(variables::install);
        Ok(access.config.clone())
    }
}

pub(crate) fn read_point(repository: &Repository, id: &str) -> Result<Point> {
    let raw = repository.read_file(id, Path::new(POINT_FILE), FILE_BYTES_MAX)?;
    let point: Point = FORMAT.decode(Path::new(&format!("the recovery point {id:.8}")), &raw)?;
    Ok(Point {
        id: id.to_owned(),
        ..point
    })
}

/// An open backup destination.
pub struct Destination {
    kit: Kit,
    access: Access,
    repository: Arc<Repository>,
}

impl Destination {
    /// Opens the repository of a kit. Reading takes a lock in it where that is possible.
    pub fn open(kit: Kit) -> Result<Self> {
        Self::open_with(kit, Repository::open)
    }

    /// Like [`Self::open`], but it never writes to the repository.
    pub fn open_read_only(kit: Kit) -> Result<Self> {
        Self::open_with(kit, Repository::open_read_only)
    }

    /// Adds the way out to a failure to open a kit from a file, if its repository may have moved.
    pub fn advise_on_kit(error: anyhow::Error) -> anyhow::Error {
        if let Some(engenho_restic::Error::NoRepository { location }) = error.downcast_ref::<engenho_restic::Error>() {
            return anyhow!(
                "there is no backup repository at {location}: mount its disk, or edit `destination` in the kit if it has moved"
            );
        }
        error
    }

    fn open_with(kit: Kit, open: fn(Location, &str) -> Result<Repository, engenho_restic::Error>) -> Result<Self> {
        let access = Access::new(&kit)?;
        let repository = open(access.location()?, kit.passphrase.trim())?;
        ensure!(
            repository.id() == kit.repository_id,
            "{} has the backup repository {:.8}, not {:.8}: mount the right disk, or use a newer kit",
            kit.destination,
            repository.id(),
            kit.repository_id
        );
        Ok(Self {
            kit,
            access,
            repository: Arc::new(repository),
        })
    }

    /// Returns the kit that opened it.
    pub fn kit(&self) -> &Kit {
        &self.kit
    }

    /// Returns the repository.
    pub fn repository(&self) -> &Repository {
        &self.repository
    }

    /// Returns the repository for another owner.
    pub fn shared_repository(&self) -> Arc<Repository> {
        Arc::clone(&self.repository)
    }

    /// Returns the address for code that opens the repository itself. Its passphrase file lasts as long as `self`. For
    /// S3, that code needs [`Self::credentials_file`] as the installed or scoped file of [`variables`].
    pub fn config(&self) -> &RepositoryConfig {
        &self.access.config
    }

    /// Returns the file with the S3 variables, which lasts as long as `self`.
    pub fn credentials_file(&self) -> Option<&Path> {
        self.access.credentials_file.as_deref()
    }

    /// Lists the points of the kit's cluster.
    pub fn catalog(&self) -> Result<Catalog> {
        let (snapshots, unreadable) = self.repository.list_with_unreadable()?;
        Ok(Catalog::of(&snapshots, &unreadable, &self.kit.cluster_id))
    }

    /// Reads the point that [`Catalog::choose`] selects.
    pub fn point_at(&self, at_ms: Option<u64>) -> Result<Point> {
        let catalog = self.catalog()?;
        let chosen = catalog.choose(at_ms)?;
        self.point(&chosen.id)
            .map_err(|error| match error.downcast_ref::<engenho_restic::Error>() {
                Some(cause) if cause.is_damage() => catalog.damaged(chosen, "a part of its data is lost"),
                _ => error,
            })
    }

    /// Reads the point with this full ID.
    pub fn point(&self, id: &str) -> Result<Point> {
        read_point(&self.repository, id)
    }

    /// Writes a point's snapshot of the cluster into an empty directory, and returns its path. [`Kit::passphrases`]
    /// decrypt it.
    pub fn fetch_state(&self, point: &Point, dir: &Path) -> Result<PathBuf> {
        let restored = self.repository.restore_path(&point.id, Path::new(STATE_FILE), dir);
        restored.with_context(|| format!("failed to read the state of the recovery point {:.8}", point.id))?;
        Ok(dir.join(STATE_FILE))
    }

    /// Writes an image's OCI layout into an empty directory, and returns its path. An import gives the image its names,
    /// and opens it to the same namespaces.
    pub fn fetch_image(&self, image: &ImagePart, dir: &Path) -> Result<PathBuf> {
        match &image.content {
            Content::Stored(stored) => {
                let restored = self.repository.restore(&stored.id, dir);
                restored.with_context(|| format!("failed to read the image {}", image.name()))?;
                Ok(dir.to_owned())
            }
            Content::Excluded(reason) | Content::Missing(reason) => {
                bail!("the recovery point lacks the image {} ({reason})", image.name())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_repository_points_to_the_kit() {
        let advice = |error: engenho_restic::Error| Destination::advise_on_kit(error.into()).to_string();
        let location = "/old".to_owned();
        assert!(advice(engenho_restic::Error::NoRepository { location }).contains("edit `destination`"));
        assert!(!advice(engenho_restic::Error::LockLost).contains("destination"));
    }
}
