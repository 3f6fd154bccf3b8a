//! The snapshot directory: tracking of the newest snapshot, and pruning of old ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::format::{self, Hash};
use super::reader::{Chunks, SnapshotFile, SnapshotReader};
use super::receiver::SnapshotReceiver;
use super::writer::{PendingSnapshot, SnapshotWriter};
use crate::disk::{Disk, OpenMode};
use crate::error::{DamagedSnapshot, OpenError};

/// A complete snapshot on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRef {
    /// Path of the file.
    pub path: PathBuf,
    /// Length of the data in bytes.
    pub bytes: u64,
    /// Hash over length, chunks and metadata. Equal on all members that wrote the same snapshot.
    pub hash: Hash,
    /// The metadata passed to [`SnapshotWriter::finish`].
    pub meta: Vec<u8>,
    /// Index of the last log entry in the snapshot. The newest snapshot is the one with the highest position.
    pub position: u64,
}

/// Keeps the newest snapshot, optionally the previous one, and older ones only while they are being read. Cheap to
/// clone.
///
/// "Newest" means the highest log index, not the latest to finish. A snapshot that a deposed leader is still sending,
/// or that was slow to write, never replaces one that the log may have been purged up to.
#[derive(Clone)]
pub struct SnapshotStore(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    state: Mutex<State>,
    /// Held while a snapshot is renamed into place, so that an older one is never published after a newer one.
    publishing: Mutex<()>,
}

struct State {
    latest: Option<SnapshotRef>,
    keeps_previous: bool,
    next_temp: u64,
    /// Positions of the existing files.
    present: BTreeSet<u64>,
    /// Number of open readers, for each position that has any.
    readers: BTreeMap<u64, usize>,
}

impl State {
    fn previous(&self) -> Option<u64> {
        self.present
            .range(..self.latest.as_ref()?.position)
            .next_back()
            .copied()
    }
}

fn parse_name(name: &str) -> Option<u64> {
    let hex = name.strip_prefix("snap-")?;
    let ours = hex.len() == 16 && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if ours { u64::from_str_radix(hex, 16).ok() } else { None }
}

impl SnapshotStore {
    /// Opens the snapshots in `dir`, removes unfinished files left by a crash, and verifies the newest snapshot's
    /// header and trailer. Its data is verified as it is read. If the newest is corrupt, an intact older one is used;
    /// the caller must check that the log was not purged beyond it. Fails if all are corrupt.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        disk.create_dir_all(dir).map_err(OpenError::io("create", dir))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            disk.sync_dir(parent).map_err(OpenError::io("sync", parent))?;
        }
        let mut present = BTreeSet::new();
        for name in disk.list(dir).map_err(OpenError::io("list", dir))? {
            if let Some(seq) = parse_name(&name) {
                present.insert(seq);
            } else if name.starts_with("snap-") && name.ends_with(".tmp") {
                let path = dir.join(&name);
                disk.remove(&path).map_err(OpenError::io("remove", &path))?;
            }
        }
        disk.sync_dir(dir).map_err(OpenError::io("sync", dir))?;

        let mut latest = None;
        let mut first_error = None;
        for &seq in present.iter().rev() {
            match Self::load(&*disk, dir, seq) {
                Ok(found) => {
                    latest = Some(found);
                    break;
                }
                Err(error @ OpenError::Damaged { .. }) => {
                    tracing::warn!(%error, "snapshot is damaged; falling back to an older one");
                    first_error.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }
        if let (None, Some(error)) = (&latest, first_error) {
            return Err(error);
        }
        Ok(Self::with(disk, dir, latest, present))
    }

    fn with(disk: Arc<dyn Disk>, dir: &Path, latest: Option<SnapshotRef>, present: BTreeSet<u64>) -> Self {
        let state = State {
            latest,
            keeps_previous: false,
            next_temp: 1,
            present,
            readers: BTreeMap::new(),
        };
        Self(Arc::new(Inner {
            disk,
            dir: dir.to_owned(),
            state: Mutex::new(state),
            publishing: Mutex::new(()),
        }))
    }

    /// Returns the positions of the snapshot files in `dir`, in ascending order.
    pub fn positions(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, OpenError> {
        let names = match disk.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.map_err(OpenError::io("list", dir))?,
        };
        let positions: BTreeSet<u64> = names.iter().filter_map(|name| parse_name(name)).collect();
        Ok(positions.into_iter().collect())
    }

    /// Verifies one snapshot by reading all of it, and returns a store that holds only that snapshot. Changes nothing
    /// on disk.
    pub fn open_verified(disk: Arc<dyn Disk>, dir: &Path, position: Option<u64>) -> Result<Self, OpenError> {
        let latest = position.map(|position| Self::load(&*disk, dir, position)).transpose()?;
        let store = Self::with(disk, dir, latest.clone(), position.into_iter().collect());
        let Some(snapshot) = latest else { return Ok(store) };
        let read = store.open_reader(&snapshot);
        match read.and_then(|mut reader| io::copy(&mut reader, &mut io::sink())) {
            Ok(_) => Ok(store),
            Err(error) => Err(
                match error
                    .get_ref()
                    .and_then(|inner| inner.downcast_ref::<DamagedSnapshot>())
                {
                    Some(damage) => {
                        OpenError::damaged(&snapshot.path, damage.offset, "a chunk does not match its hash")
                    }
                    None => OpenError::io("read", &snapshot.path)(error),
                },
            ),
        }
    }

    /// Renames a snapshot to `NAME.damaged` if it fails verification, and returns whether it did.
    pub fn set_aside_if_damaged(disk: Arc<dyn Disk>, dir: &Path, position: u64) -> Result<bool, OpenError> {
        let Err(error) = Self::open_verified(Arc::clone(&disk), dir, Some(position)) else {
            return Ok(false);
        };
        let OpenError::Damaged { path, .. } = &error else {
            return Err(error);
        };
        disk.rename(path, &path.with_extension("damaged"))
            .map_err(OpenError::io("rename", path))?;
        tracing::error!(%error, "moved a damaged snapshot aside; the log replaces it, so nothing is lost");
        Ok(true)
    }

    /// Sets whether the snapshot before the newest is kept.
    pub fn keep_previous(&self, keeps: bool) {
        self.0.state.lock().keeps_previous = keeps;
    }

    /// Returns whether the snapshot before the newest is kept.
    pub fn keeps_previous(&self) -> bool {
        self.0.state.lock().keeps_previous
    }

    /// Returns the position of the snapshot before the newest.
    pub fn previous_position(&self) -> Option<u64> {
        self.0.state.lock().previous()
    }

    fn load(disk: &dyn Disk, dir: &Path, seq: u64) -> Result<SnapshotRef, OpenError> {
        let path = snapshot_path(dir, seq);
        let file = disk.open(&path, OpenMode::Read).map_err(OpenError::io("open", &path))?;
        let index = format::read_index(&*file, &path)?;
        Ok(SnapshotRef {
            path,
            bytes: index.len,
            hash: index.root,
            meta: index.meta,
            position: seq,
        })
    }

    /// Returns the newest complete snapshot.
    pub fn latest(&self) -> Option<SnapshotRef> {
        self.0.state.lock().latest.clone()
    }

    /// Starts writing a snapshot. Dropping the unfinished writer removes its file.
    pub fn begin(&self) -> io::Result<SnapshotWriter> {
        Ok(SnapshotWriter::new(self.body()?))
    }

    /// Starts receiving a snapshot from a peer. Dropping the unfinished receiver removes its file.
    pub fn receive(&self) -> io::Result<SnapshotReceiver> {
        Ok(SnapshotReceiver::new(self.body()?))
    }

    fn body(&self) -> io::Result<PendingSnapshot> {
        let temp = {
            let mut state = self.0.state.lock();
            state.next_temp += 1;
            self.0.dir.join(format!("snap-{:016x}.tmp", state.next_temp))
        };
        PendingSnapshot::create(self.clone(), temp)
    }

    /// Opens a snapshot for reading. It stays on disk until the reader is dropped, even if newer ones are finished.
    pub fn open_reader(&self, snapshot: &SnapshotRef) -> io::Result<SnapshotReader> {
        Ok(SnapshotReader::new(SnapshotFile::open(
            self,
            snapshot.position,
            &snapshot.hash,
        )?))
    }

    /// Returns the verified chunks of a snapshot, for sending to a peer. Starts with the chunk that contains data
    /// offset `from`, which is normally a multiple of [`CHUNK_BYTES`](super::CHUNK_BYTES).
    pub fn chunks(&self, snapshot: &SnapshotRef, from: u64) -> io::Result<Chunks> {
        self.chunks_by_hash(snapshot.position, &snapshot.hash, from)
    }

    /// Like [`Self::chunks`], for a snapshot identified by position and hash. Fails if this store has no such snapshot.
    pub fn chunks_by_hash(&self, position: u64, hash: &Hash, from: u64) -> io::Result<Chunks> {
        Ok(Chunks::new(SnapshotFile::open(self, position, hash)?, from))
    }

    /// Renames a written and fsynced file into place as the newest snapshot. If a snapshot at or beyond `position`
    /// exists, returns that one and leaves the file to the caller.
    pub(super) fn publish(
        &self,
        temp: &Path,
        bytes: u64,
        hash: Hash,
        meta: Vec<u8>,
        position: u64,
    ) -> io::Result<(SnapshotRef, bool)> {
        let _one_at_a_time = self.0.publishing.lock();
        if let Some(latest) = self.latest().filter(|latest| latest.position >= position) {
            return Ok((latest, false));
        }
        let path = snapshot_path(&self.0.dir, position);
        self.0.disk.rename(temp, &path)?;
        self.0.disk.sync_dir(&self.0.dir)?;
        let snapshot = SnapshotRef {
            path,
            bytes,
            hash,
            meta,
            position,
        };
        let mut state = self.0.state.lock();
        state.present.insert(position);
        state.latest = Some(snapshot.clone());
        drop(state);
        self.0.prune();
        Ok((snapshot, true))
    }
}

pub(super) fn snapshot_path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("snap-{seq:016x}"))
}

impl Inner {
    /// Removes snapshots that are neither retained nor being read. A failure is only logged; the next call retries.
    fn prune(&self) {
        let mut state = self.state.lock();
        let Some(latest) = state.latest.as_ref().map(|latest| latest.position) else {
            return;
        };
        let oldest_kept = state.previous().filter(|_| state.keeps_previous).unwrap_or(latest);
        let gone: Vec<u64> = state
            .present
            .iter()
            .copied()
            .filter(|seq| *seq < oldest_kept && !state.readers.contains_key(seq))
            .collect();
        for seq in gone {
            let path = snapshot_path(&self.dir, seq);
            match self.disk.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(path = %path.display(), %error, "failed to remove an old snapshot");
                }
                _ => {
                    state.present.remove(&seq);
                }
            }
        }
    }
}

/// Guard that prevents a snapshot from being pruned.
pub(super) struct PruneGuard {
    inner: Arc<Inner>,
    seq: u64,
}

impl PruneGuard {
    pub(super) fn new(store: &SnapshotStore, seq: u64) -> Self {
        *store.0.state.lock().readers.entry(seq).or_default() += 1;
        Self {
            inner: store.0.clone(),
            seq,
        }
    }
}

impl Drop for PruneGuard {
    fn drop(&mut self) {
        {
            let mut state = self.inner.state.lock();
            if let Some(count) = state.readers.get_mut(&self.seq) {
                *count -= 1;
                if *count > 0 {
                    return;
                }
                state.readers.remove(&self.seq);
            }
        }
        self.inner.prune();
    }
}
