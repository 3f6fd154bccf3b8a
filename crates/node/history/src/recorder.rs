//! The queue between the store and the thread that writes the [`Log`].
//!
//! The store never waits for the disk. If the queue overflows, its oldest changes become a gap. Nothing is synced
//! until a snapshot is written, because a restart repeats the changes since the last one from the Raft log.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_apiserver::storage::is_encrypted_value;
use engenho_store::{Author, Event, EventKind, REENCRYPTION};
use foundation::task::Thread;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, oneshot};

use crate::churn;
use crate::cipher::Cipher;
use crate::log::{Limits, Log, View};
use crate::segment::{Mark, Op, Owner, Row, Values};

/// Maximum size of the queued changes.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The memory of a queued change besides its key and values.
const CHANGE_BYTES: usize = 256;
/// Maximum size of the changes that are compressed together.
const BATCH_BYTES: usize = 1 << 20;
/// Time for which changes accumulate before they are written.
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// Delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum time for which a hung disk delays a snapshot or a request.
const DISK_WAIT: Duration = Duration::from_secs(10);
/// Maximum time for which it delays the closing of the replica.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of waiting jobs.
const JOBS_MAX: usize = 64;
/// A new epoch advances the revision by at least 10^9, and no absence of a replica does.
const EPOCH_JUMP: u64 = 500_000_000;

/// The state that outlives the recorder of one replica.
#[derive(Default)]
pub(crate) struct Shared {
    /// Returns the time, if the format level allows attributions.
    pub clock: OnceLock<Box<dyn Fn() -> Option<u64> + Send + Sync>>,
    pub cipher: OnceLock<Cipher>,
    /// Notified of a new gap, of a value with a missing key, and of a change of `failure`.
    pub attention: Notify,
    /// True if a value was written with another key than the current one.
    pub has_stale: AtomicBool,
    /// The error of the last write.
    pub failure: Mutex<Option<String>>,
    pub bytes: AtomicU64,
    pub changes: AtomicU64,
    pub lost: AtomicU64,
    pub busy_us: AtomicU64,
}

struct Queued {
    author: Option<Author>,
    event: Arc<Event>,
}

impl Queued {
    fn bytes(&self) -> usize {
        let before = self.event.prev.as_ref().map_or(0, |before| before.value.len());
        CHANGE_BYTES + self.event.key.len() + self.event.value.len() + before
    }
}

/// Consecutive revisions, with those of their changes that may be kept.
struct Run {
    after: u64,
    through: u64,
    /// The first revision with an attribution, and its time.
    attributed: Option<(u64, u64)>,
    changes: VecDeque<Queued>,
}

impl Run {
    /// Removes the first revisions, until their changes exceed `bytes_max`. Returns them and their size.
    fn split_off(&mut self, bytes_max: usize) -> (Self, usize) {
        let (mut changes, mut bytes, mut revision) = (VecDeque::new(), 0, self.after);
        while let Some(change) = self.changes.pop_front() {
            if bytes >= bytes_max && change.event.mod_revision != revision {
                self.changes.push_front(change);
                break;
            }
            (bytes, revision) = (bytes + change.bytes(), change.event.mod_revision);
            changes.push_back(change);
        }
        let through = if self.changes.is_empty() {
            self.through
        } else {
            revision
        };
        let first = Self {
            after: std::mem::replace(&mut self.after, through),
            through,
            attributed: self.attributed.filter(|(revision, _)| *revision <= through),
            changes,
        };
        if first.attributed.is_some() {
            let timed = |change: &Queued| Some((change.event.mod_revision, change.author.as_ref()?.unix_ms));
            self.attributed = self.changes.iter().find_map(timed);
        }
        (first, bytes)
    }
}

type Job = Box<dyn FnOnce(io::Result<(&mut Log, u64)>) + Send>;

#[derive(Default)]
struct Queue {
    runs: VecDeque<Run>,
    bytes: usize,
    /// The store's revision.
    revision: u64,
    jobs: Vec<Job>,
    is_closed: bool,
    has_ended: bool,
}

impl Queue {
    /// Removes the oldest revisions, up to about `bytes_max`.
    fn pop(&mut self, bytes_max: usize) -> Option<(Run, usize)> {
        let run = self.runs.front_mut()?;
        let (first, bytes) = run.split_off(bytes_max);
        if run.after == run.through {
            self.runs.pop_front();
        }
        self.bytes -= bytes;
        Some((first, bytes))
    }
}

/// The recorder of one open replica.
pub(crate) struct Recorder {
    shared: Arc<Shared>,
    is_enabled: bool,
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

impl Recorder {
    /// Starts the thread that keeps the history in `dir`. With the history turned off, it only removes that.
    pub(crate) fn start(dir: PathBuf, limits: Limits, shared: Arc<Shared>) -> Arc<Self> {
        let recorder = Arc::new(Self {
            shared,
            is_enabled: !limits.retention.is_zero(),
            queue: Mutex::default(),
            changed: Condvar::new(),
        });
        let writer = Writer {
            recorder: Arc::clone(&recorder),
            dir,
            limits,
            log: None,
        };
        if let Err(error) = Thread::isolated("change history").spawn(move || writer.run()) {
            recorder.report(Some(&error));
        }
        recorder
    }

    /// Writes what is queued, and ends the thread.
    pub(crate) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        self.changed.notify_all();
        self.changed
            .wait_while_for(&mut queue, |queue| !queue.has_ended, CLOSE_WAIT);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.lock().is_closed
    }

    fn submit(&self, job: Job) {
        let mut queue = self.queue.lock();
        if !queue.is_closed && queue.jobs.len() < JOBS_MAX {
            queue.jobs.push(job);
            self.changed.notify_all();
        }
    }

    /// Runs `job` on the log and the store's revision, once all changes so far are written.
    pub(crate) async fn with_log<T: Send + 'static>(
        &self,
        timeout: Duration,
        job: impl FnOnce(&mut Log, u64) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = oneshot::channel();
        self.submit(Box::new(move |log| {
            _ = sender.send(log.and_then(|(log, revision)| job(log, revision)))
        }));
        match tokio::time::timeout(timeout, result).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(io::Error::other("the history is closed or busy")),
            Err(_) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the history's disk does not respond",
            )),
        }
    }

    /// Returns the segments, with all changes that the store has applied.
    pub(crate) async fn view(&self) -> io::Result<View> {
        let view = |log: &mut Log, revision| {
            let segments = log.segments().to_vec();
            Ok(View { segments, revision })
        };
        self.with_log(DISK_WAIT, view).await
    }

    fn report(&self, error: Option<&io::Error>) {
        let (text, mut failure) = (error.map(ToString::to_string), self.shared.failure.lock());
        if *failure != text {
            if let Some(error) = error {
                tracing::warn!(%error, "failed to write the history of changes");
            }
            *failure = text;
            self.shared.attention.notify_one();
        }
    }

    /// Extends the queue by the revisions after `after`, up to `through`, and calls `add` on their run.
    fn extend(&self, after: u64, through: u64, add: impl FnOnce(&mut Run) -> usize) {
        let mut queue = self.queue.lock();
        if queue.is_closed || !self.is_enabled {
            return;
        }
        if queue.runs.is_empty() {
            self.changed.notify_all();
        }
        let mut run = match queue.runs.back() {
            Some(last) if last.through == after => queue.runs.pop_back(),
            _ => None,
        }
        .unwrap_or(Run {
            after,
            through,
            attributed: None,
            changes: VecDeque::new(),
        });
        (run.through, queue.revision) = (through, through);
        queue.bytes += add(&mut run);
        queue.runs.push_back(run);
        while queue.bytes > QUEUE_BYTES_MAX
            && let Some((lost, _)) = queue.pop(BATCH_BYTES)
        {
            self.shared.lost.fetch_add(lost.changes.len() as u64, Ordering::Relaxed);
        }
    }
}

impl engenho_store::Recorder for Recorder {
    fn attribution_time_ms(&self) -> Option<u64> {
        self.shared.clock.get().filter(|_| self.is_enabled)?()
    }

    fn record(&self, author: Option<Author>, events: &[Arc<Event>]) {
        let Some(revision) = events.first().map(|event| event.mod_revision) else {
            return;
        };
        self.extend(revision - 1, revision, |run| {
            run.attributed = run
                .attributed
                .or(author.as_ref().map(|author| (revision, author.unix_ms)));
            if author.as_ref().is_some_and(|author| &*author.user == REENCRYPTION) {
                return 0;
            }
            let mut bytes = 0;
            for event in events.iter().filter(|event| churn::kept_key(&event.key).is_some()) {
                let change = Queued {
                    author: author.clone(),
                    event: Arc::clone(event),
                };
                bytes += change.bytes();
                run.changes.push_back(change);
            }
            bytes
        });
    }

    fn jump(&self, revision: u64) {
        self.extend(revision, revision, |_| 0);
    }

    fn persist(&self) {
        if self.is_enabled {
            let (sender, synced) = mpsc::sync_channel(1);
            self.submit(Box::new(move |log| {
                _ = sender.send(log.and_then(|(log, _)| log.sync()))
            }));
            if !matches!(synced.recv_timeout(DISK_WAIT), Ok(Ok(()))) {
                tracing::warn!("failed to sync the history of changes; a crash now would leave a gap in it");
            }
        }
    }
}

/// The thread's state.
struct Writer {
    recorder: Arc<Recorder>,
    dir: PathBuf,
    limits: Limits,
    log: Option<Log>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.log = None;
        let mut queue = self.recorder.queue.lock();
        *queue = Queue {
            is_closed: true,
            has_ended: true,
            ..Queue::default()
        };
        self.recorder.changed.notify_all();
    }
}

impl Writer {
    fn run(mut self) {
        let recorder = Arc::clone(&self.recorder);
        if !recorder.is_enabled {
            let removed = std::fs::remove_dir_all(&self.dir);
            return recorder.report(
                removed
                    .err()
                    .filter(|error| error.kind() != io::ErrorKind::NotFound)
                    .as_ref(),
            );
        }
        let is_wanted = |queue: &Queue| queue.is_closed || !queue.jobs.is_empty();
        loop {
            let (jobs, revision, is_closed) = {
                let mut queue = recorder.queue.lock();
                (std::mem::take(&mut queue.jobs), queue.revision, queue.is_closed)
            };
            let started = Instant::now();
            let written = self.write(revision, is_closed);
            recorder.report(written.as_ref().err());
            if written
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
            {
                // Someone has removed files, or the directory.
                self.log = None;
            }
            for job in jobs {
                job(match (&written, &mut self.log) {
                    (Ok(()), Some(log)) => Ok((log, revision)),
                    (Err(error), _) => Err(io::Error::new(error.kind(), error.to_string())),
                    (Ok(()), None) => Err(io::ErrorKind::NotFound.into()),
                });
            }
            let shared = &recorder.shared;
            shared
                .bytes
                .store(self.log.as_ref().map_or(0, Log::bytes), Ordering::Relaxed);
            shared
                .busy_us
                .fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
            if is_closed {
                return;
            }
            let (changed, mut queue) = (&recorder.changed, recorder.queue.lock());
            if written.is_err() {
                changed.wait_while_for(&mut queue, |queue| !is_wanted(queue), RETRY_DELAY);
                continue;
            }
            let is_idle = |queue: &mut Queue| !is_wanted(queue) && queue.runs.is_empty();
            match self.log.as_ref().and_then(Log::next_expiry) {
                Some(left) => _ = changed.wait_while_for(&mut queue, is_idle, left),
                None => changed.wait_while(&mut queue, is_idle),
            }
            if queue.bytes < BATCH_BYTES {
                changed.wait_while_for(&mut queue, |queue| !is_wanted(queue), BATCH_DELAY);
            }
        }
    }

    /// Writes the queue up to `revision` at least, and applies the limits. A batch that fails stays in the queue.
    fn write(&mut self, revision: u64, syncs: bool) -> io::Result<()> {
        let (shared, queue) = (&*self.recorder.shared, &self.recorder.queue);
        let log = match &mut self.log {
            Some(log) => log,
            none => {
                let log = none.insert(Log::open(&self.dir, self.limits)?);
                shared.attention.notify_one();
                log
            }
        };
        if log.remove_damaged() {
            shared.attention.notify_one();
        }
        let batch_bytes = BATCH_BYTES.min(log.segment_bytes() as usize);
        loop {
            let Some((run, bytes)) = queue.lock().pop(batch_bytes) else {
                break;
            };
            if let Err(error) = append(log, &run, shared) {
                let mut queue = queue.lock();
                queue.bytes += bytes;
                queue.runs.push_front(run);
                drop(queue);
                // On a full disk, this may free the space.
                let _ = log.trim();
                return Err(error);
            }
            if run.through >= revision && run.after < run.through {
                break;
            }
        }
        log.trim()?;
        if syncs { log.sync() } else { Ok(()) }
    }
}

/// Appends the revisions of a run that the log lacks.
fn append(log: &mut Log, run: &Run, shared: &Shared) -> io::Result<()> {
    if log
        .through()
        .is_some_and(|last| run.after.saturating_sub(last.revision) >= EPOCH_JUMP)
    {
        log.clear();
    }
    let after = match log.through() {
        Some(last) if last.revision >= run.through => return Ok(()),
        Some(last) if last.revision >= run.after => last,
        _ => {
            let Some((first, since_ms)) = run.attributed else {
                if run.after == run.through {
                    shared.attention.notify_one();
                }
                return Ok(());
            };
            shared.attention.notify_one();
            let revision = first - 1;
            Mark { revision, since_ms }
        }
    };
    let (mut changes, mut unix_ms) = (Vec::new(), after.since_ms);
    for Queued { author, event } in run
        .changes
        .iter()
        .filter(|change| change.event.mod_revision > after.revision)
    {
        unix_ms = author.as_ref().map_or(unix_ms, |author| author.unix_ms);
        let Some((owner, op, mut values)) = meaning(event, shared.cipher.get()) else {
            continue;
        };
        let mut row = Row {
            revision: event.mod_revision,
            unix_ms,
            user: author.as_ref().map(|author| Arc::clone(&author.user)),
            key: String::from_utf8_lossy(&event.key).into_owned(),
            op,
            before_revision: event.prev.as_ref().map_or(0, |before| before.mod_revision),
            is_encrypted: values.iter().any(|value| is_encrypted_value(value)),
        };
        if shared
            .cipher
            .get()
            .is_some_and(|cipher| cipher.refresh(&mut row, &mut values).is_none())
        {
            shared.has_stale.store(true, Ordering::Relaxed);
            shared.attention.notify_one();
        }
        changes.push((owner, row, values));
    }
    let count = changes.len() as u64;
    log.append(after, run.through, changes)?;
    shared.changes.fetch_add(count, Ordering::Relaxed);
    Ok(())
}

/// Returns what the history keeps of an event, or `None` for churn.
fn meaning(event: &Event, cipher: Option<&Cipher>) -> Option<(Owner, Op, Values)> {
    let key = churn::kept_key(&event.key)?;
    let before = event.prev.as_ref().map(|before| &before.value);
    let after = Some(&event.value).filter(|_| event.kind == EventKind::Put);
    if before
        .into_iter()
        .chain(after)
        .all(|value| churn::is_derived(&key, value))
    {
        return None;
    }
    let is_plain_churn =
        |before: &[u8], after: &[u8]| churn::is_status_update(before, after) || churn::is_conversion(before, after);
    let is_churn = |before: &Bytes, after: &Bytes| {
        if !is_encrypted_value(after) {
            return is_plain_churn(before, after);
        }
        let plaintext = |value| cipher.filter(|_| !churn::is_secret(&key))?.plaintext(&event.key, value);
        plaintext(before)
            .zip(plaintext(after))
            .is_some_and(|(before, after)| is_plain_churn(&before, &after))
    };
    let is_event = churn::is_event(&key);
    let (op, values) = match (before, after) {
        (_, after) if is_event => (Op::Update, [Bytes::new(), after?.clone()]),
        (Some(before), Some(after)) if is_churn(before, after) => return None,
        (Some(before), Some(after)) => (Op::Update, [before.clone(), after.clone()]),
        (Some(before), None) => (Op::Remove, [before.clone(), Bytes::new()]),
        (None, _) => (Op::Create, Values::default()),
    };
    let namespace = churn::namespace(&key).to_owned();
    Some((Owner { is_event, namespace }, op, values))
}
