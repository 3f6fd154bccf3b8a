//! The `watch` verb: streams watch events and bookmarks as JSON lines or protobuf frames. The store's event history
//! takes the place of upstream's watch cache.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_features::Feature;
use engenho_store::{Event, EventKind, KeyRange, RangeRequest, WatchBatch, WatchError, Watcher};
use futures_util::stream;
use http::{Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::base::object;
use crate::base::selector::Selector;
use crate::cache::encodings::ObjectVersion;
use crate::context::Context;
use crate::flowcontrol::OpenWatch;
use crate::flowcontrol::shares::Share;
use crate::handlers::item::Item;
use crate::handlers::table;
use crate::handlers::verbs::list;
use crate::handlers::websocket::Handshake;
use crate::metrics::{InFlight, Labels, WatchCounters};
use crate::protocol::body::{Body, boxed};
use crate::protocol::negotiate::{Media, STREAM_TYPES, Shape};
use crate::protocol::options::ListOptions;
use crate::protocol::status::Status;
use crate::protocol::{gzip, respond};
use crate::storage::{is_encrypted_value, parse_stored};
use crate::strategy::custom::{self, served};
use crate::strategy::{hooks, leases};

/// Interval of bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// Batching delay between writes to one watch, per open watch, up to `GATHER_MAX`. With few watches there is no delay.
/// With thousands, where each change wakes all of them, one wake-up and write covers several changes.
const GATHER_PER_WATCH: Duration = Duration::from_micros(20);
const GATHER_MAX: Duration = Duration::from_millis(20);
/// Shorter delays are skipped: with a few hundred watches, they add more latency than the writes that they save.
const GATHER_MIN: Duration = Duration::from_millis(8);

const CHUNK_BYTES: usize = 256 * 1024;

/// Starting point of a watch.
enum Start {
    /// The current objects, as synthetic ADDED events.
    State,
    /// The events after this revision.
    After(u64),
}

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let options = ListOptions::read(&context.info.query, true)?;
    let selector = list::selector(context)?;
    if let Shape::MetadataList(_) = context.output.shape {
        return Err(table::wrong_list_shape(context));
    }
    if context.output.media == Media::Yaml {
        return Err(Status::not_acceptable_text(format!(
            "only the following media types are accepted: {STREAM_TYPES}"
        )));
    }
    let handshake = Handshake::for_watch(&mut context.take_request(), context.output.media)?;
    let server = context.server.clone();
    let permit = server.open_watch(&context.identity)?;
    let open = server
        .flowcontrol
        .watch(&context.info, &context.identity, &selector.fields);
    let initial = options.send_initial_events == Some(true);
    let start = match options.revision {
        Some(revision) if revision > 0 && !initial => Start::After(revision),
        revision => {
            context.prepare_read(revision).await?;
            Start::State
        }
    };
    let has_leases = leases::are_requested(context);
    let mut watch = Watch {
        context: context.for_stream(),
        selector,
        watcher: None,
        definition: None,
        pending: VecDeque::new(),
        is_websocket: handshake.is_some(),
        columns_sent: false,
        ended: false,
        bookmarks: options.bookmarks,
        timers: Timers::new(timeout(context, options.timeout), has_leases),
        drained: Box::pin(server.drain.child_token().cancelled_owned()),
        leases: hooks(&context.resource).virtual_objects(context),
        revision: 0,
        next_write: Instant::now(),
        counters: server.metrics.watch(&context.resource),
        _in_flight: server.metrics.start_long(&Labels::of(
            &context.catalog,
            &context.info,
            &Method::GET,
            &context.headers,
        )),
        _open: open,
        _permit: permit,
    };
    watch.follow_definition().await;
    let range = list::range(context, &watch.selector);
    let after = match start {
        Start::After(revision) => {
            watch.revision = revision;
            revision
        }
        Start::State => watch.begin_with_state(&range, initial && options.bookmarks).await?,
    };
    match context.storage().client().store.watch(range, after) {
        Ok(watcher) => watch.watcher = Some(watcher),
        Err(error) => watch.end_with(&error, after),
    }
    if matches!(start, Start::After(_))
        && !watch.ended
        && let Err(status) = watch.resume_leases()
    {
        watch.push_error(&status);
    }
    let is_compressed = initial
        && options.bookmarks
        && handshake.is_none()
        && context.features().enabled(Feature::WatchListCompression)
        && gzip::is_accepted(&context.headers);
    // Boxed, because `unfold` moves its state for each chunk.
    let stream = stream::unfold(Box::new(watch), move |mut watch| async move {
        let chunk = watch.next().await?;
        let chunk = if is_compressed { gzip::member(&chunk) } else { Ok(chunk) };
        Some((chunk.map(Frame::data), watch))
    });
    if let Some(handshake) = handshake {
        return Ok(handshake.accept(boxed(StreamBody::new(stream)), server.drain.child_token()));
    }
    let content_type = match context.output.media {
        Media::Protobuf => engenho_protobuf::WATCH_MEDIA_TYPE,
        text => text.content_type(),
    };
    let mut response = respond::bytes(StatusCode::OK, content_type, Bytes::new());
    *response.body_mut() = boxed(StreamBody::new(stream));
    if is_compressed {
        gzip::announce(response.headers_mut());
    }
    Ok(response)
}

/// The timeout and the periodic work of a watch. They share one timer, because it is polled after every event.
struct Timers {
    sleep: Pin<Box<Sleep>>,
    deadline: Instant,
    bookmark: Instant,
    leases: Option<Instant>,
}

impl Timers {
    fn new(timeout: Duration, has_leases: bool) -> Self {
        let (now, sleep) = (Instant::now(), Box::pin(tokio::time::sleep(timeout)));
        Self {
            deadline: sleep.deadline(),
            sleep,
            bookmark: now + BOOKMARK_INTERVAL,
            leases: has_leases.then_some(now + leases::WATCH_INTERVAL),
        }
    }

    /// Waits for the next timer. Cancel-safe.
    async fn next(&mut self) -> Polled {
        let due = self
            .leases
            .unwrap_or(self.deadline)
            .min(self.deadline)
            .min(self.bookmark);
        if self.sleep.deadline() != due {
            self.sleep.as_mut().reset(due);
        }
        self.sleep.as_mut().await;
        let now = Instant::now();
        if now >= self.deadline {
            Polled::Deadline
        } else if self.bookmark == due {
            self.bookmark = now + BOOKMARK_INTERVAL;
            Polled::Bookmark
        } else {
            self.leases = Some(now + leases::WATCH_INTERVAL);
            Polled::Leases
        }
    }
}

fn timeout(context: &Context, requested: Option<Duration>) -> Duration {
    requested.unwrap_or_else(|| {
        let mut random = [0_u8; 2];
        context.server.deps.entropy.fill(&mut random);
        let shortest = context.server.deps.options.watch_timeout_min;
        shortest + shortest * u32::from(u16::from_le_bytes(random)) / u32::from(u16::MAX)
    })
}

/// A running watch.
struct Watch {
    context: Context,
    selector: Selector,
    watcher: Option<Watcher>,
    /// Watcher of a custom resource's CRD. The stream ends when the CRD's spec or names change.
    definition: Option<Watcher>,
    /// Encoded events that wait to be sent, in chunks of at most about [`CHUNK_BYTES`].
    pending: VecDeque<Vec<u8>>,
    /// Keeps each event in its own chunk, which becomes one message.
    is_websocket: bool,
    columns_sent: bool,
    ended: bool,
    bookmarks: bool,
    /// These two stay registered between events, because registering takes locks that all watches share.
    timers: Timers,
    /// Of a child token, because each poll locks the token.
    drained: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The virtual Leases as they were last sent.
    leases: Vec<Value>,
    revision: u64,
    /// Earliest time of the next write.
    next_write: Instant,
    counters: WatchCounters,
    _in_flight: InFlight,
    _open: OpenWatch,
    _permit: Share,
}

impl Watch {
    /// Starts to watch the CRD of a custom resource.
    async fn follow_definition(&mut self) {
        let store = &self.context.storage().client().store;
        if let Some(key) = custom::definition_key(&self.context) {
            self.definition = store.watch(key, store.revision()).ok();
            self.check_definition().await;
        }
    }

    /// Ends the stream if the CRD's spec or names have changed, so that the client relists.
    async fn check_definition(&mut self) {
        let now = self.context.server.served();
        if now.same_form(&self.context.served, &self.context.resource) {
            return;
        }
        // Deliver the events that preceded the change.
        self.catch_up().await;
        self.ended = true;
    }

    /// Queues the events that are available now. An error recurs at the next poll and is handled there.
    async fn catch_up(&mut self) {
        if let Some(Ok(batch)) = self.watcher.as_mut().map(Watcher::progress) {
            self.events(&batch).await;
        }
    }

    async fn events(&mut self, batch: &WatchBatch) {
        let is_plain = self.selector.is_everything() && self.is_as_stored() && !self.context.withholds_tokens;
        for event in &batch.events {
            if is_plain && event.kind == EventKind::Put && !is_encrypted_value(&event.value) {
                self.push_bytes(change(event), &event.value);
            } else if let Err(status) = self.event(event).await {
                self.push_error(&status);
                break;
            }
        }
        self.revision = self.revision.max(batch.revision);
    }

    /// Queues the current objects as ADDED events and returns their revision.
    async fn begin_with_state(&mut self, range: &KeyRange, mark_end: bool) -> Result<u64, Status> {
        let read = match list::indexed(&self.context, range, &self.selector).await {
            Some(candidates) => candidates,
            None => {
                let request = RangeRequest::new(range.clone());
                self.context.storage().range(&request).map_err(Status::internal)?
            }
        };
        if custom::is_converted(&self.context) {
            let storage = self.context.storage();
            let stored = read.kvs.iter().map(|kv| parse_stored(&storage.open(kv)?.bytes));
            let stored = stored.collect::<Result<_, _>>()?;
            for value in custom::read_all(&self.context, stored).await? {
                if self.selector.matches(&value) {
                    self.push("ADDED", &value)?;
                }
            }
        } else {
            for kv in &read.kvs {
                if let Some(item) = self.select(Item::of(&self.context, kv)?).await? {
                    self.push_item("ADDED", item)?;
                }
                tokio::task::consume_budget().await;
            }
        }
        for lease in self.leases.clone() {
            if self.selector.matches(&lease) {
                self.push("ADDED", &lease)?;
            }
        }
        self.revision = read.revision;
        if mark_end {
            self.push_bookmark(true);
        }
        Ok(read.revision)
    }

    /// Returns the next chunk of events; `None` at the end of the stream.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.drain_pending() {
                return Some(chunk);
            }
            if self.ended {
                return None;
            }
            let Some(watcher) = &mut self.watcher else { return None };
            let polled = tokio::select! {
                biased;
                () = &mut self.drained => Polled::End,
                changed = next_of(&mut self.definition) => match changed {
                    Ok(_) => Polled::Definition,
                    Err(_) => Polled::End,
                },
                batch = watcher.next() => Polled::Batch(batch),
                due = self.timers.next() => due,
            };
            match polled {
                Polled::End => self.ended = true,
                Polled::Definition => self.check_definition().await,
                Polled::Deadline => {
                    self.push_leases().await;
                    if self.bookmarks && !self.ended {
                        self.push_bookmark(false);
                    }
                    self.ended = true;
                }
                Polled::Bookmark => {
                    // Writes to other resources do not wake the watcher, so it would fall behind compaction.
                    self.catch_up().await;
                    if self.bookmarks && !self.ended {
                        self.push_bookmark(false);
                    }
                }
                Polled::Leases => self.push_leases().await,
                Polled::Batch(Ok(batch)) => {
                    self.events(&batch).await;
                    self.gather().await;
                }
                Polled::Batch(Err(error)) => {
                    let position = self.revision;
                    self.end_with(&error, position);
                }
            }
        }
    }

    /// Queues DELETED events for the virtual Leases that may have vanished since the requested revision.
    fn resume_leases(&mut self) -> Result<(), Status> {
        let before = leases::known_at(&self.context, &self.selector, self.revision)?;
        let now = std::mem::take(&mut self.leases);
        for (kind, lease) in leases::events(&before, &now) {
            if kind == "DELETED" && self.selector.matches(lease) {
                self.push(kind, lease)?;
            }
        }
        self.leases = now;
        Ok(())
    }

    /// Queues events for the virtual Leases.
    async fn push_leases(&mut self) {
        if !leases::are_requested(&self.context) {
            return;
        }
        let mut now = hooks(&self.context.resource).virtual_objects(&self.context);
        self.catch_up().await;
        if self.ended {
            return;
        }
        let mut before = std::mem::take(&mut self.leases);
        // Clients resume at the resourceVersion of the last event, so it must not be ahead of the stored events.
        for lease in before.iter_mut().chain(&mut now) {
            lease["metadata"]["resourceVersion"] = self.revision.to_string().into();
        }
        for (kind, lease) in leases::events(&before, &now) {
            if self.selector.matches(lease) && self.push(kind, lease).is_err() {
                self.ended = true;
            }
        }
        self.leases = now;
    }

    /// Waits out the batching delay after a recent write, and queues the events that arrived meanwhile.
    async fn gather(&mut self) {
        let delay = gathering(self.context.server.open_watches());
        if delay.is_zero() {
            return;
        }
        if Instant::now() < self.next_write {
            tokio::time::sleep_until(self.next_write).await;
            self.catch_up().await;
        }
        self.next_write = Instant::now() + delay;
    }

    fn drain_pending(&mut self) -> Option<Bytes> {
        let chunk = self.pending.pop_front()?;
        self.counters.flush();
        Some(chunk.into())
    }

    /// Queues the event for one change. Its type depends on whether the old and the new object match the selector.
    async fn event(&mut self, event: &Arc<Event>) -> Result<(), Status> {
        let open = |value: &Bytes, revision: u64| Item::open(&self.context, &event.key, value, revision);
        let new = match event.kind {
            EventKind::Put => self.select(open(&event.value, event.mod_revision)?).await?,
            EventKind::Delete => None,
        };
        let old = match &event.prev {
            Some(old) if new.is_none() || !self.selector.is_everything() => {
                let selected = self.select(open(&old.value, old.mod_revision)?).await?;
                selected.map(|item| (item, old.mod_revision))
            }
            _ => None,
        };
        match (old, new) {
            (_, Some(new)) if self.selector.is_everything() => self.push_item(change(event), new),
            (None, Some(new)) => self.push_item("ADDED", new),
            (Some(_), Some(new)) => self.push_item("MODIFIED", new),
            (Some((old, revision)), None) => self.push_deleted(old, revision, event),
            (None, None) => Ok(()),
        }
    }

    /// Returns the object if it matches the selector.
    async fn select(&self, mut item: Item) -> Result<Option<Item>, Status> {
        if custom::is_converted(&self.context) {
            item.value = Some(served(&self.context, &item.bytes).await?);
        }
        item.select(&self.context, &self.selector)
    }

    /// Queues the last matching version of an object, which had `revision`, with the revision of `event`.
    fn push_deleted(&mut self, old: Item, revision: u64, event: &Event) -> Result<(), Status> {
        if old.value.is_none()
            && let Some(bytes) = object::with_revision(&old.bytes, revision, event.mod_revision)
        {
            // After an update, the new revision names the new object.
            let version = old.version.filter(|_| event.kind == EventKind::Delete);
            let revision = event.mod_revision;
            let version = version.map(|old| ObjectVersion { revision, ..old });
            return self.push_item(
                "DELETED",
                Item {
                    bytes,
                    value: None,
                    version,
                },
            );
        }
        let mut value = old.value(&self.context)?;
        object::set_meta(&mut value, "resourceVersion", event.mod_revision.to_string());
        self.push("DELETED", &value)
    }

    fn push_item(&mut self, kind: &str, item: Item) -> Result<(), Status> {
        let (output, resource) = (&self.context.output, &self.context.resource);
        if self.is_as_stored() {
            self.push_bytes(kind, &item.bytes);
        } else if (output.media, output.shape) == (Media::Protobuf, Shape::Object)
            && item.value.is_none()
            && let Some(message) = item.protobuf(&self.context)
        {
            let frame = engenho_protobuf::frame_watch_event(kind, &resource.api_version(), &resource.kind, &message);
            self.send(&[&frame]);
        } else {
            self.push(kind, &item.value(&self.context)?)?;
        }
        Ok(())
    }

    /// Queues one encoded event.
    fn send(&mut self, parts: &[&[u8]]) {
        let bytes = parts.iter().map(|part| part.len()).sum();
        self.counters.sent(bytes);
        let mut chunk = self
            .pending
            .pop_back_if(|last| !self.is_websocket && last.len() + bytes <= CHUNK_BYTES)
            .unwrap_or_default();
        chunk.reserve(bytes);
        for part in parts {
            chunk.extend_from_slice(part);
        }
        self.pending.push_back(chunk);
    }

    /// Returns whether the stored bytes can be sent without conversion.
    fn is_as_stored(&self) -> bool {
        let context = &self.context;
        let text = context.output.media != Media::Protobuf;
        text && context.output.shape == Shape::Object && !custom::is_converted(context)
    }

    /// Queues a JSON event around an encoded object.
    fn push_bytes(&mut self, kind: &str, bytes: &[u8]) {
        self.send(&[br#"{"type":""#, kind.as_bytes(), br#"","object":"#, bytes, b"}\n"]);
    }

    fn push(&mut self, kind: &str, value: &Value) -> Result<(), Status> {
        let shaped = table::shape_event(&self.context, value, !self.columns_sent)?;
        self.columns_sent = true;
        self.push_line(kind, shaped.as_ref().unwrap_or(value));
        Ok(())
    }

    fn push_line(&mut self, kind: &str, value: &Value) {
        if self.context.output.media == Media::Protobuf {
            match self.context.server.protobuf().encode_watch_event(kind, value) {
                Ok(frame) => self.send(&[&frame]),
                // The client relists, and a list can fall back to JSON.
                Err(error) => {
                    tracing::warn!(%error, "failed to encode watch event as protobuf; closing the watch");
                    self.ended = true;
                }
            }
            return;
        }
        self.push_bytes(kind, value.to_string().as_bytes());
    }

    fn push_bookmark(&mut self, end_of_state: bool) {
        let resource = &self.context.resource;
        let mut bookmark = json!({
            "kind": &*resource.kind,
            "apiVersion": resource.api_version(),
            "metadata": {"resourceVersion": self.revision.to_string()},
        });
        if end_of_state {
            bookmark["metadata"]["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        if !resource.is_custom()
            && matches!(self.context.output.shape, Shape::Object)
            && let Some(schema) = resource.schema()
        {
            for part in ["spec", "status"] {
                if schema.property(part).and_then(|p| p.default().cloned()).is_some() {
                    bookmark[part] = json!({});
                }
            }
        }
        match table::shape_event(&self.context, &bookmark, !self.columns_sent) {
            Ok(shaped) => self.push_line("BOOKMARK", shaped.as_ref().unwrap_or(&bookmark)),
            Err(_) => self.push_line("BOOKMARK", &bookmark),
        }
    }

    fn push_error(&mut self, status: &Status) {
        self.push_line("ERROR", &status.to_value());
        self.ended = true;
    }

    fn end_with(&mut self, error: &WatchError, position: u64) {
        match error {
            WatchError::Compacted { oldest } => self.push_error(&Status::too_old(position, *oldest)),
            // The replica is shutting down. The client reconnects to another one.
            WatchError::Closed => self.ended = true,
        }
    }
}

/// Returns the event type of a write, for a watch without selectors.
fn change(event: &Event) -> &'static str {
    if event.prev.is_some() { "MODIFIED" } else { "ADDED" }
}

/// Returns the batching delay for this number of open watches.
fn gathering(watches: usize) -> Duration {
    let time = GATHER_PER_WATCH * u32::try_from(watches).unwrap_or(u32::MAX);
    if time < GATHER_MIN {
        Duration::ZERO
    } else {
        time.min(GATHER_MAX)
    }
}

/// Returns the watcher's next batch. Never completes without a watcher.
async fn next_of(watcher: &mut Option<Watcher>) -> Result<WatchBatch, WatchError> {
    match watcher {
        Some(watcher) => watcher.next().await,
        None => std::future::pending().await,
    }
}

enum Polled {
    End,
    Definition,
    Deadline,
    Bookmark,
    Leases,
    Batch(Result<WatchBatch, WatchError>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batching_delay_grows_with_open_watches() {
        let gathered: Vec<u128> = [1, 399, 400, 500, 1000, usize::MAX]
            .map(|n| gathering(n).as_millis())
            .into();
        assert_eq!(gathered, [0, 0, 8, 10, 20, 20]);
    }
}
