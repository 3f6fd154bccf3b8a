//! Peer-to-peer distribution of large watch events that many nodes receive. An API server replica sends two copies, and
//! the nodes forward them.
//!
//! An event is one line of the watch stream. Every further authorized watcher gets a reference instead of the line:
//! `@HASH BYTES MEMBER`. Each member is named as the source for two others. The hash acts as a capability: any member
//! that has it may fetch the event.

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
use crate::wire::Request;

/// Size range of the events that are shared.
const SHARED_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=4 << 20;
/// Fan-out: the number of copies that the replica and each node send.
const COPIES: usize = 2;
/// Capacity and TTL of a replica's cache of recipients.
const REMEMBERED_MAX: u64 = 1_024;
const REMEMBERED: Duration = Duration::from_secs(60);
/// Capacity of a node's event cache. Its TTL is twice that of the recipients.
const KEPT_BYTES_MAX: u64 = 16 << 20;
/// Maximum time that a node waits for its own copy of an event that a peer requests.
const ARRIVAL_DEADLINE: Duration = Duration::from_secs(2);
/// Time for which a node stops requesting references after one failed to resolve.
const PAUSE: Duration = Duration::from_secs(300);

/// A replica's record of the members that recently received each large watch event.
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
    /// Returns the bytes to send to member `to`: the event itself, or a reference to another recipient.
    pub fn refer(&self, event: Bytes, to: MemberId) -> Bytes {
        if !SHARED_BYTES.contains(&event.len()) {
            return event;
        }
        let hash = blake3::hash(&event);
        let recipients = self.0.get_with(hash.into(), Arc::default);
        let mut recipients = recipients.lock();
        if recipients.contains(&to) {
            return event;
        }
        let holder = (recipients.len() / COPIES)
            .checked_sub(1)
            .map(|place| recipients[place]);
        recipients.push(to);
        match holder {
            Some(holder) => format!("@{hash} {} {holder}", event.len()).into(),
            None => event,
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

/// A node's cache of recently received large watch events.
pub(crate) struct EventCache {
    kept: watch::Sender<Cache<Blake3, Bytes>>,
    failed: Mutex<Option<Instant>>,
}

impl Default for EventCache {
    fn default() -> Self {
        let kept = Cache::builder()
            .eviction_policy(EvictionPolicy::lru())
            .weigher(|_, event: &Bytes| u32::try_from(event.len()).unwrap_or(u32::MAX))
            .max_capacity(KEPT_BYTES_MAX)
            .time_to_live(2 * REMEMBERED);
        Self {
            kept: watch::Sender::new(kept.build()),
            failed: Mutex::default(),
        }
    }
}

impl EventCache {
    pub(crate) fn sweep(&self) {
        self.kept.borrow().run_pending_tasks();
    }
}

impl Exchange {
    /// Returns true if a new watch should request references.
    pub fn takes_references(&self) -> bool {
        self.events.failed.lock().is_none_or(|failed| failed.elapsed() > PAUSE)
    }

    /// Resolves the output of [`Recipients::refer`] to the event. After an error, the caller must restart the watch.
    pub fn resolve_event(&self, sent: Bytes) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            let event = match sent.strip_prefix(b"@") {
                Some(reference) => self.follow(reference).await.inspect_err(|error| {
                    tracing::info!(
                        %error,
                        "failed to fetch a large watch event from a peer; temporarily receiving such events from the \
                         API server"
                    );
                    *self.events.failed.lock() = Some(Instant::now());
                })?,
                None => sent,
            };
            if SHARED_BYTES.contains(&event.len()) {
                let hash = blake3::hash(&event).into();
                // The event may be a slice of a larger read buffer, which the cache would keep without counting it.
                let copy = Bytes::copy_from_slice(&event);
                self.events.kept.send_modify(|kept| kept.insert(hash, copy));
                self.events.sweep();
            }
            Ok(event)
        })
    }

    async fn follow(&self, reference: &[u8]) -> io::Result<Bytes> {
        let (hash, bytes, holder) = parse(reference).ok_or(io::ErrorKind::InvalidData)?;
        let (response, mut event) = (
            self.request(holder, &Request::Line { hash }).await?,
            Vec::with_capacity(bytes),
        );
        self.receive_all((holder, response), (hash, bytes as u64), &mut event, &|_| ())
            .await?;
        Ok(event.into())
    }

    /// Returns a cached event, and waits briefly if it has not arrived yet.
    pub(crate) async fn event(&self, hash: Blake3) -> io::Result<Bytes> {
        let mut kept = self.events.kept.subscribe();
        let arrived = timeout(ARRIVAL_DEADLINE, kept.wait_for(|kept| kept.contains_key(&hash))).await?;
        arrived
            .ok()
            .and_then(|kept| kept.get(&hash))
            .ok_or(io::ErrorKind::NotFound.into())
    }
}
