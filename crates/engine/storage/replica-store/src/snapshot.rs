//! Full point-in-time copies of an image: by reflink, or else region by region, each before it is overwritten.

use std::path::{Path, PathBuf};

use engenho_replication::{REGION_BYTES, Regions, SnapshotReport};

use crate::budget::{Lifetime, admit};
use crate::data_file::Access;
use crate::error::{Error, Result};
use crate::image::Image;
use crate::layout::{self, Staging};
use crate::metadata::Metadata;

/// A copy in progress. Dropping it deletes its files.
#[derive(Debug)]
pub(crate) struct ImageCopy {
    pub image: Image,
    pub staging: Staging,
    /// The regions that only the source has.
    remaining: Regions,
}

impl ImageCopy {
    pub(crate) fn start(source: &Image, directory: PathBuf) -> Result<Self> {
        source.data.require_room(|now| Ok(now.admits_copy(0)))?;
        let staging = Staging::new(directory)?;
        let mut image = Image::open(staging.path(), source.size_bytes, Access::Create)?;
        let remaining = if image.data.reflink(&source.data)? && image.sums.reflink(&source.sums)? {
            image.stale = source.stale.clone();
            Regions::default()
        } else {
            admit(&source.data, source.data.used_bytes()?, Lifetime::Temporary)?;
            source.allocated()?
        };
        image.extend(source.size_bytes)?;
        Ok(Self {
            image,
            staging,
            remaining,
        })
    }

    /// Copies those of the regions that are still missing. It must precede every change of the source.
    pub(crate) fn preserve(&mut self, source: &Image, regions: impl IntoIterator<Item = u64>) -> Result<()> {
        for region in regions {
            if self.remaining.contains(region) {
                admit(&self.image.data, REGION_BYTES, Lifetime::Temporary)?;
                self.image.copy_region(source, region)?;
                self.remaining.remove(region);
            }
        }
        Ok(())
    }

    /// Completes one more region. Returns false if none was left.
    pub(crate) fn step(&mut self, source: &Image) -> Result<bool> {
        let next = (self.remaining.iter().next(), self.image.stale.iter().next());
        match next {
            (Some(region), _) => self.preserve(source, [region])?,
            (None, Some(region)) => self.image.refresh(region)?,
            (None, None) => return Ok(false),
        }
        Ok(true)
    }
}

/// Makes a complete image a finished snapshot.
pub(crate) fn publish(image: &Image, staging: Staging, cut: u64, target: &Path) -> Result<()> {
    image.sync()?;
    Metadata::new(image.size_bytes, cut.to_le_bytes().into()).save(staging.path())?;
    staging.publish(target)
}

/// Opens a finished snapshot, and returns it with its cut.
pub(crate) fn open(directory: &Path) -> Result<(Image, u64)> {
    let metadata = Metadata::read(directory)?;
    let cut = metadata.payload.try_into().map_err(|_| Error::Damaged {
        path: directory.into(),
        reason: "it is not a snapshot",
    })?;
    Ok((
        Image::open(directory, metadata.size_bytes, Access::Read)?,
        u64::from_le_bytes(cut),
    ))
}

/// Lists the finished snapshots of a volume. A damaged one is left out, so that it cannot block the volume.
pub(crate) fn list(volume: &Path) -> Result<Vec<SnapshotReport>> {
    let directory = volume.join(layout::SNAPSHOTS);
    let mut reports = Vec::new();
    for id in layout::children(&directory)? {
        match open(&directory.join(&id)) {
            Ok((image, cut)) => reports.push(SnapshotReport {
                id,
                cut,
                size_bytes: image.size_bytes,
                finished: true,
            }),
            Err(Error::Damaged { .. } | Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(reports)
}
