//! Long lines of watches, which many nodes get alike: a replica sends two copies, and the nodes pass them on.
//!
//! Everybody else who may read such a line gets a reference in its place: `@HASH BYTES MEMBER`. Each member is named to two
//! others. Knowing the hash is the right to have the line.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bao_tree::blake3;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::exchange::Exchange;
use crate::plan::Blake3;
use crate::wire::Ask;

/// Lengths of the lines that are passed on.
const SHARED_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=4 << 20;
/// Copies that the replica sends, and each node.
const COPIES: usize = 2;
/// How many lines a replica remembers the recipients of, and for how long.
const REMEMBERED_MAX: u64 = 1_024;
const REMEMBERED: Duration = Duration::from_secs(60);
/// Bytes that a node keeps, for twice as long.
const KEPT_BYTES_MAX: u64 = 16 << 20;
/// How long a node that is asked waits for its own copy.
const ARRIVAL_DEADLINE: Duration = Duration::from_secs(2);
/// How long a node takes no references after one has led nowhere.
const PAUSE: Duration = Duration::from_secs(300);

/// On a replica: who has got which line lately.
#[derive(Clone)]
pub struct Recipients(Cache<Blake3, Arc<Mutex<Vec<MemberId>>>>);

impl Default for Recipients {
    fn default() -> Self {
        Self(
            Cache::builder()
                .max_capacity(REMEMBERED_MAX)
                .time_to_live(REMEMBERED)
                .build(),
        )
    }
}

impl Recipients {
    /// What a member is sent for a line: the line, or a reference to it.
    pub fn refer(&self, line: Bytes, to: MemberId) -> Bytes {
        if !SHARED_BYTES.contains(&line.len()) {
            return line;
        }
        let hash = blake3::hash(&line);
        let recipients = self.0.get_with(hash.into(), Arc::default);
        let mut recipients = recipients.lock();
        if recipients.contains(&to) {
            return line;
        }
        let holder = (recipients.len() / COPIES)
            .checked_sub(1)
            .map(|place| recipients[place]);
        recipients.push(to);
        match holder {
            Some(holder) => format!("@{hash} {} {holder}", line.len()).into(),
            None => line,
        }
    }
}

fn parse(reference: &[u8]) -> Option<(Blake3, usize, MemberId)> {
    let mut words = std::str::from_utf8(reference).ok()?.split(' ');
    let hash = blake3::Hash::from_hex(words.next()?).ok()?;
    let bytes = words
        .next()?
        .parse()
        .ok()
        .filter(|bytes| SHARED_BYTES.contains(bytes))?;
    Some((hash.into(), bytes, words.next()?.parse().ok()?))
}

/// On a node: the lines that it got lately.
pub(crate) struct Lines {
    kept: watch::Sender<Cache<Blake3, Bytes>>,
    failed: Mutex<Option<Instant>>,
}

impl Default for Lines {
    fn default() -> Self {
        let kept = Cache::builder()
            .eviction_policy(EvictionPolicy::lru())
            .weigher(|_, line: &Bytes| u32::try_from(line.len()).unwrap_or(u32::MAX))
            .max_capacity(KEPT_BYTES_MAX)
            .time_to_live(2 * REMEMBERED);
        Self {
            kept: watch::Sender::new(kept.build()),
            failed: Mutex::default(),
        }
    }
}

impl Lines {
    pub fn sweep(&self) {
        self.kept.borrow().run_pending_tasks();
    }
}

impl Exchange {
    /// Whether a new watch should ask for references.
    pub fn takes_references(&self) -> bool {
        self.lines.failed.lock().is_none_or(|failed| failed.elapsed() > PAUSE)
    }

    /// The line behind what [`Recipients::refer`] gave. After an error the watch has to begin again.
    pub fn resolve_line(&self, sent: Bytes) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            let line = match sent.strip_prefix(b"@") {
                Some(reference) => self.follow(reference).await.inspect_err(|error| {
                    tracing::info!(%error, "a large object did not come from another node; replicas are asked for a while");
                    *self.lines.failed.lock() = Some(Instant::now());
                })?,
                None => sent,
            };
            if SHARED_BYTES.contains(&line.len()) {
                let hash = blake3::hash(&line).into();
                self.lines.kept.send_modify(|kept| kept.insert(hash, line.clone()));
                self.lines.sweep();
            }
            Ok(line)
        })
    }

    async fn follow(&self, reference: &[u8]) -> io::Result<Bytes> {
        let (hash, bytes, holder) = parse(reference).ok_or(io::ErrorKind::InvalidData)?;
        let (answer, mut line) = (self.ask(holder, &Ask::Line { hash }).await?, Vec::with_capacity(bytes));
        self.receive_all((holder, answer), (hash, bytes as u64), &mut line, &|_| ())
            .await?;
        Ok(line.into())
    }

    /// A line that is here, or about to be.
    pub(crate) async fn line(&self, hash: Blake3) -> io::Result<Bytes> {
        let mut kept = self.lines.kept.subscribe();
        let arrived = timeout(ARRIVAL_DEADLINE, kept.wait_for(|kept| kept.contains_key(&hash))).await?;
        arrived
            .ok()
            .and_then(|kept| kept.get(&hash))
            .ok_or(io::ErrorKind::NotFound.into())
    }
}
