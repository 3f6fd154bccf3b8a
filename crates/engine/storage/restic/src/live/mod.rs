//! Backup of one moment of a directory that is being written to.
//!
//! 1. The files go to the repository while the writers run. One that changes meanwhile is left out.
//! 2. Rounds of scans copy the changed files to a local [`Spool`]. A scan that finds no change ends the backup's work on
//!    the directory: every file then has the content that it had when that scan began.
//! 3. Otherwise the writers are paused for a last round, which never touches the repository.
//! 4. The spooled files go to the repository, and only then is the snapshot written.
//!
//! A file counts as unchanged if its [`Status`](crate::status::Status) is the same. That holds only for content that was
//! read after [`Volume::settle`].

mod source;
mod spool;
#[cfg(test)]
mod tests;
mod tree;
mod volume;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::source::Pass;
use self::spool::Spool;
use self::tree::{Entry, Found};
use self::volume::{Times, Volume};
use crate::backup::{Backup, BackupRequest, Draft, Run};
use crate::error::{Error, Result};
use crate::metadata::pin_directory;
use crate::repository::Repository;

/// Changed files of more bytes get another pass to the repository, which needs no local space.
const SPOOL_BYTES_WANTED: u64 = 64 << 20;
const PASSES_MAX: usize = 3;
const ROUNDS_MAX: usize = 4;
/// No further round would shorten a pause that is expected to take this long.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
const PAUSES_MAX: usize = 3;

/// The processes that write to a directory.
pub trait Writers {
    /// Returns the time for which they may be paused in all.
    fn limit(&self) -> Duration;
    /// Pauses them, and returns the time after which they go on by themselves.
    fn pause(&mut self) -> Result<Duration>;
    /// Lets them go on.
    fn resume(&mut self) -> Result<Pause>;
}

/// The course of a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Pause {
    /// No writer ran.
    Held,
    /// Another writer started.
    Joined,
    /// The time ran out.
    Expired,
}

/// The reason why no single moment of a directory could be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsteady {
    #[error("the files that keep changing cannot be copied within a pause of {} s", .0.as_secs())]
    TooSlow(Duration),
    #[error("a copy of the files that keep changing would take over half of the disk's free space")]
    NoRoom,
    #[error("{0:?} is written by a process that the backup cannot pause")]
    Disturbed(PathBuf),
}

impl Repository {
    /// As [`Self::backup`], for a directory that `writers` change meanwhile. The backup has the files of one moment, or
    /// fails with [`Error::Unsteady`]. The parent must come from this function too.
    ///
    /// Changed files are copied to the directory's file system, or to `scratch` if that has no unnamed files.
    pub fn backup_live(
        &self,
        directory: &Path,
        scratch: &Path,
        request: &BackupRequest,
        writers: &mut dyn Writers,
    ) -> Result<Backup> {
        let failed = |error| Error::file("back up", directory, error);
        let root = Arc::new(pin_directory(directory).map_err(failed)?);
        let mut run = Run::start(self, Arc::clone(&root), &request.path, request)?;
        let mut capture = Capture {
            spool: Spool::new(&root, scratch),
            volume: Volume::new(root, request).map_err(failed)?,
            tree: Entry::root(),
        };
        let mut found = capture.scan()?;
        let mut draft = None;
        let mut bytes_before = u64::MAX;
        for _ in 0..PASSES_MAX {
            if capture.volume.times == Times::Unreliable || found.pending_bytes > bytes_before / 2 {
                break;
            }
            bytes_before = found.pending_bytes;
            capture.volume.settle(&found)?;
            let stored = capture.store(&mut run, draft.as_ref(), Pass::Early)?;
            found = capture.scan()?;
            if found.is_quiet() {
                return run.commit(stored);
            }
            draft = Some(stored);
            if found.pending_bytes <= SPOOL_BYTES_WANTED {
                break;
            }
        }
        capture.reach_moment(found, writers)?;
        let last = capture.store(&mut run, draft.as_ref(), Pass::Last)?;
        run.commit(last)
    }
}

/// The state of a directory, as far as it has been read.
struct Capture {
    volume: Volume,
    spool: Spool,
    tree: Entry,
}

impl Capture {
    fn scan(&mut self) -> Result<Found> {
        self.volume.expose_mapped_writes()?;
        tree::scan(&self.volume, &mut self.tree, None)
    }

    /// Stores the tree in the repository.
    fn store(&mut self, run: &mut Run<'_>, earlier: Option<&Draft>, pass: Pass) -> Result<Draft> {
        let tree = Arc::new(std::mem::replace(&mut self.tree, Entry::root()));
        let missed = Arc::default();
        let draft = run.draft(earlier, &|report| {
            source::entries(&self.volume, &tree, pass, report, &missed)
        })?;
        self.tree = Arc::into_inner(tree).ok_or_else(|| Error::system("end the backup", "its files are in use"))?;
        self.tree.mark_stored(&missed.lock());
        Ok(draft)
    }

    /// Brings the spool up to date until the tree is that of one moment. `found` is the result of the latest scan.
    fn reach_moment(&mut self, mut found: Found, writers: &mut dyn Writers) -> Result<()> {
        let limit = writers.limit();
        let mut disturbed = PathBuf::new();
        for _ in 0..PAUSES_MAX {
            let mut expected = Duration::MAX;
            for _ in 0..ROUNDS_MAX {
                self.volume.settle(&found)?;
                let copying = tree::fill(&self.volume, &mut self.tree, &mut self.spool)?.duration;
                self.spool.release();
                found = self.scan()?;
                if found.is_quiet() {
                    return Ok(());
                }
                let before = std::mem::replace(&mut expected, copying + found.duration);
                if expected <= SHORT_PAUSE || expected > before / 3 * 2 {
                    break;
                }
            }
            // A pause that is sure to be too short would disturb the writers for nothing.
            if expected > limit * 2 {
                return Err(Unsteady::TooSlow(limit).into());
            }
            self.volume.await_tick();
            let left = writers.pause()?;
            self.volume.deadline = Some((Instant::now() + left, limit));
            let last = self.last_round();
            self.volume.deadline = None;
            match (writers.resume()?, last?) {
                (Pause::Expired, _) => return Err(Unsteady::TooSlow(limit).into()),
                (Pause::Held, None) => return Ok(()),
                (_, path) => disturbed = path.unwrap_or_else(|| self.volume.path.clone()),
            }
            // The last round has not settled its files.
            self.tree.distrust_copies();
            self.volume.await_tick();
            found = self.scan()?;
        }
        Err(Unsteady::Disturbed(disturbed).into())
    }

    /// Copies the changed files while the writers are paused. Returns a path that has changed nevertheless.
    fn last_round(&mut self) -> Result<Option<PathBuf>> {
        self.volume.expose_mapped_writes()?;
        let since = match self.volume.times {
            Times::Deferred => None,
            Times::Prompt | Times::Unreliable => self.spool.next_tick(&self.volume)?,
        };
        let found = tree::scan(&self.volume, &mut self.tree, since)?;
        let filled = tree::fill(&self.volume, &mut self.tree, &mut self.spool)?;
        let disturbed = found.disturbed.or(filled.disturbed);
        if disturbed.is_some() || since.is_some() {
            return Ok(disturbed);
        }
        // Without the file system's clock, only another scan shows that nothing was written.
        self.volume.await_tick();
        let again = tree::scan(&self.volume, &mut self.tree, None)?;
        Ok((!again.is_quiet()).then(|| again.changed.unwrap_or_else(|| self.volume.path.clone())))
    }
}
