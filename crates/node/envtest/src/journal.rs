//! Storage of envtest's API server: a store whose writes are appended to one file, so that it survives a restart.
//!
//! Nothing is synced, as with etcd's `--unsafe-no-fsync`. After [`MAGIC`] come records, each with its length as eight
//! bytes. The first is empty, or has a log index and the store's snapshot at that index. The others are proposals.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use engenho_store::{Store, StoreClient};
use foundation::file::{self, Staged};
use foundation::input::MIB;
use parking_lot::Mutex;
use revoada_core::command::RequestId;
use revoada_core::consensus::{
    Application, Applied, BoxFuture, Consensus, ConsensusStatus, LogPosition, ProposeError, ReadError,
};
use tokio::sync::watch;

/// The term of every entry. There is no election.
pub(super) const TERM: u64 = 1;
const MAGIC: &[u8; 16] = b"engenho journal1";
/// A snapshot replaces the file once that has grown by this much and by the size of its last snapshot.
const GROWTH_BYTES_MAX: u64 = 64 * MIB;

/// The only replica of a store.
struct Journal {
    store: Arc<Store>,
    path: PathBuf,
    tail: Mutex<Tail>,
    failure: watch::Sender<Option<String>>,
    _lock: File,
}

struct Tail {
    file: File,
    bytes: u64,
    index: u64,
    snapshot_at_bytes: u64,
}

/// Takes the lock that an API server holds on `dir` while it runs.
pub(super) fn lock(dir: &Path) -> Result<File> {
    let lock = File::create(dir.join("lock"))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => bail!("another kube-apiserver uses it"),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

/// Opens or creates the store in `dir`. `failure` gets the error of the latest write, for the health endpoints.
pub(super) fn open(dir: &Path, failure: watch::Sender<Option<String>>) -> Result<StoreClient> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("failed to create {}; check etcd's --data-dir", dir.display()))?;
    let lock = lock(dir).with_context(|| {
        format!(
            "failed to lock the store in {}; give each kube-apiserver an etcd of its own",
            dir.display()
        )
    })?;
    let (store, path) = (Store::scratch(dir.join("history")), dir.join("journal"));
    let tail = replay(&path, &store)
        .with_context(|| format!("failed to read {}; remove it to start without objects", path.display()))?;
    let journal = Journal {
        store: Arc::clone(&store),
        path,
        tail: Mutex::new(tail),
        failure,
        _lock: lock,
    };
    Ok(StoreClient::new(store, Arc::new(journal)))
}

fn record(content: &[u8]) -> Vec<u8> {
    [&(content.len() as u64).to_le_bytes()[..], content].concat()
}

fn read_number(reader: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    reader.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Replaces the file with one that has only `snapshot`.
fn begin(path: &Path, index: u64, snapshot: &[u8]) -> io::Result<Tail> {
    let content = [&MAGIC[..], &record(snapshot)].concat();
    let mut staged = Staged::create(path, file::PRIVATE)?;
    staged.write_all(&content)?;
    let (file, bytes) = (staged.as_file().try_clone()?, content.len() as u64);
    staged.commit_volatile()?;
    let snapshot_at_bytes = 2 * bytes + GROWTH_BYTES_MAX;
    Ok(Tail {
        file,
        bytes,
        index,
        snapshot_at_bytes,
    })
}

/// Applies the file to an empty store, and drops a last record that a killed process left incomplete.
fn replay(path: &Path, store: &Store) -> Result<Tail> {
    let file = match File::options().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(begin(path, 0, &[])?),
        opened => opened?,
    };
    let size = file.metadata()?.len();
    let mut reader = BufReader::new(&file);
    let mut magic = [0; MAGIC.len()];
    reader.read_exact(&mut magic)?;
    let snapshot_bytes = read_number(&mut reader)?;
    let mut bytes = (MAGIC.len() as u64 + 8).saturating_add(snapshot_bytes);
    ensure!(
        magic == *MAGIC && bytes <= size,
        "the file is damaged, or from another version of engenho"
    );
    let (mut index, snapshot_at_bytes) = (0, 2 * bytes + GROWTH_BYTES_MAX);
    if snapshot_bytes > 0 {
        let mut snapshot = reader.by_ref().take(snapshot_bytes);
        index = read_number(&mut snapshot)?;
        store.restore(index, &mut snapshot)?;
        io::copy(&mut snapshot, &mut io::sink())?;
    }
    while let Some(left) = (size - bytes).checked_sub(8) {
        let length = read_number(&mut reader)?;
        if length > left {
            break;
        }
        let mut payload = vec![0; usize::try_from(length)?];
        reader.read_exact(&mut payload)?;
        store
            .check(&payload)
            .map_err(|reason| anyhow!("the record at byte {bytes} is damaged: {reason}"))?;
        (index, bytes) = (index + 1, bytes + 8 + length);
        store.apply(LogPosition { index, term: TERM }, &payload);
        store.applied(index);
    }
    file.set_len(bytes)?;
    Ok(Tail {
        file,
        bytes,
        index,
        snapshot_at_bytes,
    })
}

impl Journal {
    fn commit(&self, payload: &[u8]) -> Result<Applied, ProposeError> {
        let (record, mut tail) = (record(payload), self.tail.lock());
        if let Err(error) = tail.file.write_all_at(&record, tail.bytes) {
            // A shorter record must not be followed by the rest of this one.
            let _ = tail.file.set_len(tail.bytes);
            let reason = format!("failed to write {}: {error}", self.path.display());
            self.failure.send_replace(Some(reason.clone()));
            return Err(ProposeError::Halted { reason });
        }
        self.failure.send_replace(None);
        tail.bytes += record.len() as u64;
        tail.index += 1;
        let index = tail.index;
        let response = self.store.apply(LogPosition { index, term: TERM }, payload);
        self.store.applied(index);
        if tail.bytes >= tail.snapshot_at_bytes {
            tail.snapshot_at_bytes += GROWTH_BYTES_MAX;
            match snapshot(&self.path, &self.store, index) {
                Ok(shorter) => *tail = shorter,
                Err(error) => tracing::warn!(%error, "failed to replace the journal with a snapshot"),
            }
        }
        Ok(Applied { index, response })
    }
}

fn snapshot(path: &Path, store: &Store, index: u64) -> io::Result<Tail> {
    let mut snapshot = index.to_le_bytes().to_vec();
    store.image().write(&mut snapshot)?;
    begin(path, index, &snapshot)
}

impl Consensus for Journal {
    fn propose(&self, payload: Bytes, fence: Option<u64>, _: Duration) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            match fence.filter(|fence| *fence != TERM) {
                Some(fence) => Err(ProposeError::Fenced { fence, term: TERM }),
                None => self.commit(&payload),
            }
        })
    }

    fn propose_as(&self, _: RequestId, _: Bytes, _: Duration) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        let reason = "a standalone API server takes no writes that a member forwards".to_owned();
        Box::pin(async move { Err(ProposeError::Halted { reason }) })
    }

    fn read_index(&self, _: Duration) -> BoxFuture<'_, Result<u64, ReadError>> {
        Box::pin(async move { Ok(self.tail.lock().index) })
    }

    fn status(&self) -> ConsensusStatus {
        ConsensusStatus {
            is_leader: true,
            term: TERM,
            applied: self.tail.lock().index,
            quorum: true,
            voters: 1,
            ..ConsensusStatus::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_store::{KeyRange, Op, RangeRequest, StoreOptions, Txn};

    use super::*;

    async fn put(client: &StoreClient, key: &'static str) {
        let txn = Txn {
            compares: Vec::new(),
            success: vec![Op::put(key, "value")],
            failure: Vec::new(),
        };
        client.txn(txn, None, Duration::from_secs(60)).await.unwrap();
    }

    #[tokio::test]
    async fn old_revisions_are_readable_before_and_after_the_history_moves_to_disk() {
        let dir = tempfile::tempdir().unwrap();
        let client = open(dir.path(), watch::Sender::new(None)).unwrap();
        let version_at = |revision| {
            let request = RangeRequest {
                revision: Some(revision),
                ..RangeRequest::new(KeyRange::key("a"))
            };
            client.store.range(&request).unwrap().kvs[0].mod_revision
        };
        put(&client, "a").await;
        let first = client.store.revision();
        put(&client, "a").await;
        assert_eq!(version_at(first), first);
        assert!(!dir.path().join("history").exists());
        client.store.defragment();
        assert!(client.store.wait_for_history(Duration::from_secs(60)));
        assert!(dir.path().join("history").exists());
        put(&client, "a").await;
        assert_eq!([first, first + 1].map(version_at), [first, first + 1]);
    }

    #[tokio::test]
    async fn journal_that_is_cut_anywhere_keeps_the_snapshot_and_the_complete_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let client = open(dir.path(), watch::Sender::new(None)).unwrap();
        put(&client, "a").await;
        assert!(open(dir.path(), watch::Sender::new(None)).is_err());
        let mut ends = vec![snapshot(&path, &client.store, 1).unwrap().bytes];
        drop(client);
        let client = open(dir.path(), watch::Sender::new(None)).unwrap();
        for key in ["b", "c"] {
            put(&client, key).await;
            ends.push(path.metadata().unwrap().len());
        }
        drop(client);
        let whole = std::fs::read(&path).unwrap();
        for length in 0..=ends[2] {
            std::fs::write(&path, &whole[..length as usize]).unwrap();
            let store = Store::open(StoreOptions::default());
            let index = replay(&path, &store).map_or(0, |tail| tail.index);
            let complete = ends.iter().filter(|end| **end <= length).count();
            assert_eq!((index, store.stats().keys), (complete as u64, complete), "{length}");
        }
    }
}
