//! The slow part of a flush, detached from the volume so that reads can go on meanwhile.

use super::VolumeDisk;
use crate::data_file::DataFile;
use crate::error::Result;
use crate::replica::Failure;

/// A sync of the image that is yet to run.
#[derive(Debug)]
pub struct PendingSync {
    file: DataFile,
    failure: Failure,
}

/// The result of a [`PendingSync`], for [`VolumeDisk::end_sync`].
#[derive(Debug)]
#[must_use]
pub struct FinishedSync(Result<()>);

impl PendingSync {
    /// Syncs the image. Linux reports a failure only once, so it is recorded even if the volume was closed meanwhile.
    pub fn run(mut self) -> FinishedSync {
        FinishedSync(self.file.sync().inspect_err(|_| self.failure.set()))
    }
}

impl VolumeDisk {
    /// Returns the sync that the next flush would wait for, if any. At most one may be pending.
    pub fn begin_sync(&mut self) -> Option<PendingSync> {
        Some(PendingSync {
            file: self.replica.as_mut()?.begin_sync()?,
            failure: self.failure.clone(),
        })
    }

    /// Lets the next flush skip its sync, unless that has failed or the image has changed since it began. After a
    /// failure, the flush fails.
    pub fn end_sync(&mut self, FinishedSync(result): FinishedSync) {
        let _ = self.with_replica(|replica| result.map(|()| replica.end_sync()));
    }
}
