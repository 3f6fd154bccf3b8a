//! The space that copies may take: what is free beyond the host's reserve, until something else needs it.

pub(crate) mod plan;

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use foundation::Wait;

use self::plan::Holding;
use crate::btrfs;
use crate::data_file::DataFile;
use crate::error::Result;
use crate::label::Label;
use crate::layout;
use crate::space::Headroom;

/// The longest wait for a file system to count freed space.
const FREEING_MAX: Duration = Duration::from_secs(1);

/// The time for which a copy keeps its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Temporary,
    /// It stops growing earlier, so that backups and resyncs still have some room.
    Lasting,
}

impl Lifetime {
    /// Returns the space that must be freed before a copy may grow by `bytes`.
    pub(crate) fn shortfall(self, headroom: Headroom, bytes: u64) -> u64 {
        let margin_bytes = match self {
            Self::Temporary => 0,
            Self::Lasting => headroom.space().reserve_bytes / 2,
        };
        headroom.shortfall_of_copy(bytes + margin_bytes)
    }
}

/// Checks that a copy may grow by `bytes` on the file system of `file`.
pub(crate) fn admit(file: &DataFile, bytes: u64, lifetime: Lifetime) -> Result<()> {
    if bytes > 0 {
        file.require_room(|now| Ok(lifetime.shortfall(now, bytes) == 0))?;
    }
    Ok(())
}

/// Returns the namespace of the volume in `directory`. One without a claim counts as a namespace of its own.
pub(crate) fn namespace_of(directory: &Path) -> String {
    let namespace = Label::read(directory).ok().flatten().map(|label| label.namespace);
    namespace
        .filter(|namespace| !namespace.is_empty())
        .unwrap_or_else(|| directory.display().to_string())
}

/// Describes the `bytes` that the snapshots of a volume's image in `directory` can give up.
pub(crate) fn holding(volume: &Path, directory: &Path, bytes: u64) -> Holding {
    Holding {
        namespace: namespace_of(volume),
        bytes,
        size_bytes: directory.join(layout::IMAGE).metadata().map_or(0, |image| image.len()),
    }
}

/// Waits a moment until freed space shows, because the next snapshot would otherwise go too.
pub(crate) fn await_freed(directory: &Path, is_freed: impl Fn() -> bool) {
    // ext4 counts freed blocks at the commit of its journal.
    let _ = layout::sync(directory);
    if let Ok(file) = File::open(directory)
        && Headroom::of(&file).is_ok_and(|headroom| headroom.lags)
    {
        btrfs::commit(&file);
    }
    let _ = Wait::new("freed space", FREEING_MAX).block_until_true(is_freed);
}
