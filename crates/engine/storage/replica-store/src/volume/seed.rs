//! The first content of a replica that starts from a snapshot or from an import.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use engenho_replication::{REGION_BYTES, Seed};

use super::VolumeDisk;
use crate::data_file::Access;
use crate::error::{Context, Error, Result};
use crate::image::Image;
use crate::layout::{self, CHECKSUMS, IMAGE, IMPORTS, Staging};
use crate::reader::{Repairer, SnapshotReader};
use crate::snapshot;

impl VolumeDisk {
    /// Sets the source of good copies for the bad blocks of a seed.
    pub fn repair_seeds_with(&mut self, repairer: Box<dyn Repairer>) {
        self.repairer = repairer;
    }

    /// Puts the content of a seed into a new directory. Returns the import that it shares its files with, if any.
    pub(super) fn copy_seed(
        &mut self,
        seed: &Seed,
        directory: PathBuf,
        size_bytes: u64,
    ) -> Result<(Image, Staging, Option<PathBuf>)> {
        let is_import = seed.volume.is_empty() || self.root.join(&seed.volume) == self.directory;
        let reader = if is_import {
            let source = layout::child(&self.root.join(IMPORTS), &seed.snapshot)?;
            if let Some((image, staging)) = self.take_over(seed, &source, &directory, size_bytes)? {
                return Ok((image, staging, Some(source)));
            }
            SnapshotReader::open_full(source, "", &seed.snapshot)?
        } else {
            let volume = layout::child(&self.root, &seed.volume)?;
            SnapshotReader::open(&volume, self.registry.of(&volume), &seed.volume, &seed.snapshot)?
        };
        // The caller tries again every few seconds, which must not copy everything before the same bad block.
        if let Some(region) = self.bad_seed_region {
            reader.read(region, &mut *self.repairer)?;
        }
        let staging = Staging::new(directory)?;
        let copied = reader.copy(staging.path(), size_bytes, &mut *self.repairer);
        self.bad_seed_region = match &copied {
            Err(Error::NoGoodCopy { offset, .. } | Error::Unrepaired { offset, .. }) => Some(offset / REGION_BYTES),
            _ => None,
        };
        Ok((copied?, staging, None))
    }

    /// Links the files of an import into `directory`, if they are meant for this volume or a copy has no room.
    fn take_over(
        &self,
        seed: &Seed,
        source: &Path,
        directory: &Path,
        size_bytes: u64,
    ) -> Result<Option<(Image, Staging)>> {
        let (image, _) = snapshot::open(source)?;
        if image.size_bytes > size_bytes {
            return Err(Error::Size(size_bytes));
        }
        if std::fs::metadata(image.sums.path()).context("stat", source)?.nlink() > 1 {
            // A replica took it over, and its process died before it could delete the import.
            return Err(Error::NotFound(source.into()));
        }
        let fits = image.data.headroom()?.admits_copy(image.data.used_bytes()?);
        if fits && self.root.join(&seed.snapshot) != self.directory {
            return Ok(None);
        }
        let staging = Staging::new(directory.into())?;
        let link = |name| std::fs::hard_link(source.join(name), staging.path().join(name));
        if link(IMAGE).and_then(|()| link(CHECKSUMS)).is_err() {
            return Ok(None);
        }
        let image = Image::open_whole(staging.path(), image.size_bytes, Access::Write)?;
        Ok(Some((image, staging)))
    }
}
