//! The space that snapshots may take: what is free beyond the host's reserve, and not promised to a replica.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::data_file::DataFile;
use crate::error::{Error, Result};
use crate::layout::{self, IMAGE, REPLICA};

/// The time for which a copy is admitted without looking at the other volumes again.
const PROMISE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which a copy keeps its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// It may borrow promised space, because it is given up when the disk is nearly full.
    Temporary,
    Lasting,
}

/// The space of the images of all replicas in a store.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Images {
    pub used_bytes: u64,
    /// The space that they have yet to take until they are fully written.
    pub promised_bytes: u64,
}

impl Images {
    pub fn of(root: &Path) -> Result<Self> {
        let mut images = Self::default();
        for volume in layout::children(root)? {
            if let Ok(status) = fs::metadata(root.join(volume).join(REPLICA).join(IMAGE)) {
                images.used_bytes += status.blocks() * 512;
                images.promised_bytes += status.len().saturating_sub(status.blocks() * 512);
            }
        }
        Ok(images)
    }
}

#[derive(Debug)]
pub(crate) struct Budget {
    root: PathBuf,
    promised_bytes: u64,
    next_check: Instant,
}

impl Budget {
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.into(),
            promised_bytes: 0,
            next_check: Instant::now(),
        }
    }

    /// Checks that a copy may grow by `bytes` on the file system of `file`.
    pub fn admit(&mut self, file: &DataFile, bytes: u64, lifetime: Lifetime) -> Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        let headroom = file.headroom()?;
        if !headroom.admits_copy(bytes) {
            return Err(Error::Full);
        }
        if lifetime == Lifetime::Temporary {
            return Ok(());
        }
        // A refusal never rests on an old reading, because other volumes may have taken their space since.
        if self.next_check <= Instant::now() || !headroom.admits_copy(bytes + self.promised_bytes) {
            self.promised_bytes = Images::of(&self.root)?.promised_bytes;
            self.next_check = Instant::now() + PROMISE_CHECK_INTERVAL;
        }
        if headroom.admits_copy(bytes + self.promised_bytes) {
            Ok(())
        } else {
            Err(Error::Promised)
        }
    }
}
