//! The space that copies may take: what is free beyond the host's reserve, until a volume needs it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::data_file::DataFile;
use crate::error::{Error, Result};
use crate::layout::{self, IMAGE, REPLICA};

/// The time for which a copy keeps its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Temporary,
    /// It stops growing earlier, so that backups and resyncs still have some room.
    Lasting,
}

/// Checks that a copy may grow by `bytes` on the file system of `file`.
pub(crate) fn admit(file: &DataFile, bytes: u64, lifetime: Lifetime) -> Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    let headroom = file.headroom()?;
    let margin_bytes = match lifetime {
        Lifetime::Temporary => 0,
        Lifetime::Lasting => headroom.space().reserve_bytes / 2,
    };
    headroom
        .admits_copy(bytes + margin_bytes)
        .then_some(())
        .ok_or(Error::Full)
}

/// Returns the space that the images of all replicas in a store take.
pub(crate) fn image_bytes(root: &Path) -> Result<u64> {
    let volumes = layout::children(root)?.into_iter();
    let images = volumes.filter_map(|volume| fs::metadata(root.join(volume).join(REPLICA).join(IMAGE)).ok());
    Ok(images.map(|status| status.blocks() * 512).sum())
}
