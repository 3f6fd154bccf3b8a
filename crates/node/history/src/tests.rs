//! Tests of the files, behind a real store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_apiserver::{EncryptionError, EncryptionPolicy, Encryptor};
use engenho_store::{Attribution, Op as StoreOp, REENCRYPTION, Store, StoreCommand, StoreOptions, Txn};
use proptest::prelude::*;
use revoada_core::consensus::{Application, LogPosition};

use crate::cipher::Cipher;
use crate::log::{Gap, Limits, Log, View};
use crate::recorder::{Recorder, Shared};
use crate::segment::{Mark, Op, Owner, Row, Values};

const START_MS: u64 = 1_800_000_000_000;
const DAY_S: i64 = 86_400;
const LIMITS: Limits = Limits {
    retention: Duration::from_secs(7 * DAY_S as u64),
    quota_bytes: 1 << 20,
};

fn changes(segments: &[Arc<crate::segment::Segment>]) -> Vec<(Row, Values)> {
    let blocks = segments.iter().flat_map(|segment| segment.load().unwrap().blocks);
    let mut changes: Vec<_> = blocks.flat_map(|block| block.unpack().unwrap()).collect();
    changes.sort_by_key(|(row, _)| row.revision);
    changes
}

fn revisions(log: &Log) -> Vec<u64> {
    changes(log.segments()).iter().map(|(row, _)| row.revision).collect()
}

fn complete(log: &Log, namespace: &str) -> Option<u64> {
    let view = View {
        segments: log.segments().to_vec(),
        revision: log.through()?.revision,
    };
    Some(view.complete(|other| other == namespace, u64::MAX)?.revision)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()));
    files.sort();
    files
}

fn noise(seed: u64, bytes: usize) -> Bytes {
    let words = (0..bytes as u64 / 4)
        .map(|n| crc32c::crc32c(&(seed << 32 | n).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()));
    words.flat_map(u32::to_le_bytes).collect()
}

/// Appends the removal of a key at `revision`.
fn remove(log: &mut Log, revision: u64, prefix: &str, namespace: &str, value: Bytes) {
    let unix_ms = START_MS + revision;
    let row = Row {
        revision,
        unix_ms,
        user: Some("alice".into()),
        key: storage_key::namespaced(prefix, namespace, "a"),
        op: Op::Remove,
        before_revision: 1,
        is_encrypted: engenho_apiserver::storage::is_encrypted_value(&value),
    };
    let owner = Owner {
        is_event: prefix == storage_key::EVENTS,
        namespace: namespace.to_owned(),
    };
    let after = Mark {
        revision: revision - 1,
        since_ms: unix_ms,
    };
    log.append(after, revision, vec![(owner, row, [value, Bytes::new()])])
        .unwrap();
    log.trim().unwrap();
}

fn filled(dir: &Path, revisions: impl IntoIterator<Item = u64>, bytes: usize) -> Log {
    let mut log = Log::open(dir, LIMITS).unwrap();
    for revision in revisions {
        remove(
            &mut log,
            revision,
            storage_key::CONFIG_MAPS,
            "a",
            noise(revision, bytes),
        );
    }
    log
}

#[test]
fn segment_of_version_1_opens() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("1.log"), include_bytes!("../fixtures/segment-1.log")).unwrap();
    let log = Log::open(dir.path(), LIMITS).unwrap();
    let found = changes(log.segments());
    let (row, [before, _]) = &found[1];
    assert_eq!(
        (row.revision, row.user.as_deref(), row.op),
        (3, Some("alice"), Op::Remove)
    );
    assert_eq!((found.len(), before, complete(&log, "a")), (2, &noise(3, 8), Some(1)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn damage_leaves_a_true_prefix(at in any::<prop::sample::Index>(), is_cut in any::<bool>()) {
        let dir = tempfile::tempdir().unwrap();
        let written = changes(filled(dir.path(), 2..8, 40).segments());
        let path = files(dir.path()).remove(0);
        let mut bytes = std::fs::read(&path).unwrap();
        let at = at.index(bytes.len());
        if is_cut { bytes.truncate(at) } else { bytes[at] ^= 0x55 }
        std::fs::write(path, bytes).unwrap();

        let log = Log::open(dir.path(), LIMITS).unwrap();
        let through = log.through().map_or(1, |mark| mark.revision);
        prop_assert!(through < 7);
        prop_assert_eq!(&changes(log.segments())[..], &written[..through as usize - 1]);
        drop(log);
        drop(filled(dir.path(), through + 1..8, 40));
        prop_assert_eq!(changes(Log::open(dir.path(), LIMITS).unwrap().segments()), written);
    }
}

#[test]
fn noisy_namespace_and_events_leave_the_others_complete() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::open(dir.path(), LIMITS).unwrap();
    for revision in 2..800 {
        let (prefix, namespace, bytes) = match revision % 20 {
            2 => (storage_key::CONFIG_MAPS, "quiet", 100),
            1 | 11 => (storage_key::EVENTS, "quiet", 20_000),
            _ => (storage_key::CONFIG_MAPS, "noisy", 4000),
        };
        remove(&mut log, revision, prefix, namespace, noise(revision, bytes));
        assert!(log.bytes() <= LIMITS.quota_bytes);
    }
    let on_disk: u64 = files(dir.path())
        .iter()
        .map(|path| path.metadata().unwrap().len())
        .sum();
    assert_eq!(on_disk, log.bytes());
    assert!(log.segments().len() < 100, "{} segments", log.segments().len());
    let log = Log::open(dir.path(), LIMITS).unwrap();
    let (kept, since) = (revisions(&log), complete(&log, "noisy").unwrap());
    assert_eq!(complete(&log, "quiet"), Some(1));
    assert!((2..800).step_by(20).all(|revision| kept.contains(&revision)));
    assert!((500..700).contains(&since), "{since}");
    assert!((since + 1..800).all(|revision| kept.contains(&revision) || revision % 10 == 1));
}

#[test]
fn changes_expire_by_uptime_and_idle_time_stays_covered() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = filled(dir.path(), [2], 8);
    log.age(4 * DAY_S);
    remove(&mut log, 3, storage_key::PODS, "a", Bytes::new());
    log.age(2 * DAY_S);
    log.sync().unwrap();

    let mut log = Log::open(dir.path(), LIMITS).unwrap();
    for (days, kept, since) in [(0, vec![2, 3], 1), (2, vec![3], 2), (4, vec![], 3)] {
        log.age(days * DAY_S);
        log.trim().unwrap();
        assert_eq!((revisions(&log), complete(&log, "a")), (kept, Some(since)));
    }
    assert_eq!((log.next_expiry(), log.gaps(3)), (None, vec![]));
}

#[test]
fn gaps_are_known_and_filled_from_a_peer() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let peer = filled(dirs[0].path(), 2..40, 3000);
    let mut log = filled(dirs[1].path(), (10..13).chain(30..35), 3000);
    let gaps = [(34, 39), (12, 29), (0, 9)].map(|(after, through)| Gap { after, through });
    assert_eq!((log.gaps(39), complete(&log, "a")), (gaps.to_vec(), Some(29)));
    while let Some(gap) = log.gaps(39).first() {
        let part = peer.part_of(*gap).unwrap().unwrap();
        assert!(log.insert(part.clone(), 39).unwrap());
        assert!(!log.insert(part, 39).unwrap());
    }
    let log = Log::open(dirs[1].path(), LIMITS).unwrap();
    assert_eq!(
        (changes(log.segments()), complete(&log, "a")),
        (changes(peer.segments()), Some(1))
    );
}

/// Encrypts with the second number, and has the keys from the first to it.
struct Keys([AtomicU8; 2]);

impl Encryptor for Keys {
    fn seal(&self, _: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let key = self.0[1].load(Ordering::Relaxed);
        Ok([key]
            .into_iter()
            .chain(plaintext.iter().map(|byte| byte ^ key))
            .collect())
    }

    fn open(&self, _: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        match ciphertext[0] {
            key if key < self.0[0].load(Ordering::Relaxed) => Err(EncryptionError::Damaged {
                reason: "dropped".into(),
            }),
            key => Ok(ciphertext[1..].iter().map(|byte| byte ^ key).collect()),
        }
    }

    fn is_stale(&self, ciphertext: &[u8]) -> bool {
        ciphertext[0] != self.0[1].load(Ordering::Relaxed)
    }
}

#[test]
fn values_follow_the_key_and_undecryptable_ones_become_a_gap() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), Arc::new(Keys([1.into(), 1.into()])));
    let mut cipher = Cipher(EncryptionPolicy::secrets(keys.clone()));
    let mut log = Log::open(dir.path(), LIMITS).unwrap();
    let json = br#"{"metadata":{"resourceVersion":"1"}}"#;
    remove(
        &mut log,
        2,
        storage_key::SECRETS,
        "a",
        cipher.0.seal(b"", b"secret", 0).unwrap().into(),
    );
    remove(&mut log, 3, storage_key::CONFIG_MAPS, "a", json[..].into());

    keys.0[1].store(2, Ordering::Relaxed);
    cipher.0.resources.push("configmaps".into());
    log.reencrypt(&cipher, true).unwrap();
    keys.0[0].store(2, Ordering::Relaxed);
    let open =
        |(_, [value, _]): &(Row, Values)| engenho_apiserver::storage::open_value_with(&*keys, b"", value, 1).unwrap();
    let kept = changes(log.segments());
    assert!(kept.iter().all(|(row, _)| row.is_encrypted) && files(dir.path()).len() == 1);
    assert_eq!(Vec::from_iter(kept.iter().map(open)), [&b"1secret"[..], json]);

    keys.0.iter().for_each(|key| key.store(3, Ordering::Relaxed));
    log.reencrypt(&cipher, false).unwrap();
    assert_eq!(log.gaps(3), []);
    log.reencrypt(&cipher, true).unwrap();
    assert_eq!(log.gaps(3), [Gap { after: 0, through: 3 }]);
}

/// A store with a recorder.
struct Replica {
    store: Arc<Store>,
    recorder: Arc<Recorder>,
    shared: Arc<Shared>,
}

impl Replica {
    fn open(dir: &Path) -> Self {
        let shared = Arc::<Shared>::default();
        let recorder = Recorder::start(dir.join("changes"), LIMITS, Arc::clone(&shared));
        let store = Store::open(StoreOptions {
            recorder: Some(recorder.clone()),
            ..StoreOptions::default()
        });
        Self {
            store,
            recorder,
            shared,
        }
    }

    fn apply(&self, user: Option<&str>, op: StoreOp) {
        let command = StoreCommand::Txn(Txn {
            success: vec![op],
            ..Txn::default()
        });
        let payload = user.map_or_else(
            || command.encode(),
            |user| {
                let (unix_ms, users) = (START_MS + self.store.revision(), vec![user.into()]);
                command.encode_attributed(&Attribution { unix_ms, users })
            },
        );
        self.store.apply(LogPosition { index: 1, term: 1 }, &payload.unwrap());
    }

    fn put(&self, user: Option<&str>, spec: u32, status: u32) {
        let key = storage_key::namespaced(storage_key::PODS, "a", "p");
        self.apply(
            user,
            StoreOp::put(key, format!(r#"{{"spec":{spec},"status":{status}}}"#)),
        );
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut snapshot = Vec::new();
        self.store.image().write(&mut snapshot).unwrap();
        snapshot
    }

    /// Returns the user of each kept revision, and the revision since which nothing is missing.
    async fn kept(&self) -> (BTreeMap<u64, String>, Option<u64>) {
        let view = self.recorder.view().await.unwrap();
        let users = changes(&view.segments)
            .into_iter()
            .map(|(row, _)| (row.revision, row.user.as_deref().unwrap_or("?").to_owned()));
        (
            users.collect(),
            view.complete(|_| true, u64::MAX).map(|mark| mark.revision),
        )
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.recorder.close();
    }
}

fn users<const N: usize>(users: [(u64, &str); N]) -> BTreeMap<u64, String> {
    users.map(|(revision, user)| (revision, user.to_owned())).into()
}

#[tokio::test]
async fn recording_starts_with_the_first_attribution_and_skips_churn() {
    let dir = tempfile::tempdir().unwrap();
    let replica = Replica::open(dir.path());
    replica.put(None, 0, 0);
    assert_eq!(replica.kept().await, (users([]), None));
    replica.put(Some("alice"), 1, 0);
    replica.put(Some("kubelet"), 1, 1);
    replica.put(Some(REENCRYPTION), 2, 1);
    replica.apply(
        Some("kubelet"),
        StoreOp::put(storage_key::namespaced(storage_key::LEASES, "a", "l"), "{}"),
    );
    replica.put(None, 3, 1);
    replica.apply(
        Some("bob"),
        StoreOp::delete(storage_key::namespaced(storage_key::PODS, "a", "p")),
    );
    assert_eq!(
        replica.kept().await,
        (users([(3, "alice"), (7, "?"), (8, "bob")]), Some(2))
    );
}

#[tokio::test]
async fn crash_loses_nothing_that_the_raft_log_repeats() {
    let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let replica = Replica::open(dir.path());
    replica.put(Some("alice"), 1, 0);
    replica.put(Some("kubelet"), 1, 1);
    let snapshot = replica.snapshot();
    std::fs::create_dir(crashed.path().join("changes")).unwrap();
    for path in files(&dir.path().join("changes")) {
        std::fs::copy(&path, crashed.path().join("changes").join(path.file_name().unwrap())).unwrap();
    }
    replica.put(Some("bob"), 2, 1);
    drop(replica);
    for dir in [dir, crashed] {
        let replica = Replica::open(dir.path());
        replica.store.restore(1, &mut &snapshot[..]).unwrap();
        replica.put(Some("bob"), 2, 1);
        assert_eq!(replica.kept().await, (users([(2, "alice"), (4, "bob")]), Some(1)));
    }
}

#[tokio::test]
async fn snapshot_from_a_peer_leaves_a_gap_and_a_new_epoch_leaves_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [ahead, behind] = dirs.each_ref().map(|dir| Replica::open(dir.path()));
    (1..4).for_each(|spec| ahead.put(Some("alice"), spec, 0));
    behind.put(Some("alice"), 1, 0);
    behind.store.restore(1, &mut &ahead.snapshot()[..]).unwrap();
    assert_eq!(behind.kept().await, (users([(2, "alice")]), None));
    behind.put(Some("bob"), 4, 0);
    assert_eq!(behind.kept().await, (users([(2, "alice"), (5, "bob")]), Some(4)));

    behind.store.begin_epoch(0);
    let first = behind.store.revision();
    behind.put(Some("carol"), 5, 0);
    assert_eq!(behind.kept().await, (users([(first + 1, "carol")]), Some(first)));
}

#[tokio::test]
async fn failed_disk_delays_no_write_and_is_caught_up() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    let replica = Replica::open(&missing);
    replica.put(Some("alice"), 1, 0);
    assert!(replica.recorder.view().await.is_err() && replica.shared.failure.lock().is_some());
    std::fs::create_dir(missing).unwrap();
    assert_eq!(replica.kept().await, (users([(2, "alice")]), Some(1)));
    assert_eq!(*replica.shared.failure.lock(), None);
}

#[tokio::test]
async fn hung_disk_delays_no_write_and_leaves_a_known_gap() {
    let dir = tempfile::tempdir().unwrap();
    let replica = Replica::open(dir.path());
    replica.put(Some("alice"), 1, 0);
    let ((release, released), (hang, hung)) = (std::sync::mpsc::channel::<()>(), tokio::sync::oneshot::channel());
    let hanging = replica
        .recorder
        .with_log(Duration::MAX, move |_, _| Ok((hang.send(()), released.recv())));
    let writing = async {
        hung.await.unwrap();
        let large = Bytes::from(vec![b' '; 1 << 20]);
        for name in 0..70 {
            let key = storage_key::namespaced(storage_key::PODS, "a", &name.to_string());
            replica.apply(Some("bob"), StoreOp::put(key, large.clone()));
        }
        drop(release);
    };
    assert!(tokio::join!(hanging, writing).0.is_ok());
    let ((kept, since), lost) = (replica.kept().await, replica.shared.lost.load(Ordering::Relaxed));
    assert_eq!((lost, kept.len(), since), (7, 64, Some(9)));
}
