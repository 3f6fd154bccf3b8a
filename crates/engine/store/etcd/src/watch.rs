//! etcd's Watch service.
//!
//! A stream works in rounds. Each round reads the store's revision and advances every watch by one batch towards it.
//! Nothing is read ahead of the client, so a slow client uses no extra memory. Once all watches have reached that
//! revision, it can be reported as the stream's progress.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use engenho_store::{EventKind, WatchBatch, WatchError, Watcher};
use futures_util::{FutureExt, StreamExt};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tonic::{Request, Response, Status, Streaming};

use crate::kv::REQUEST_BYTES_MAX;
use crate::pb::watch_create_request::FilterType;
use crate::pb::watch_request::RequestUnion;
use crate::replica::Replica;
use crate::{RpcResult, RpcStream, pb, request, response, status};

/// Watch ID of responses that concern no watch, or all watches.
const NO_WATCH: i64 = -1;
/// Maximum number of watches per stream.
const WATCHES_MAX: usize = 100_000;
/// Maximum number of client requests handled between two rounds.
const REQUESTS_MAX: usize = 256;
/// Interval of the checks for progress notifications and for a lost leader.
const TICK: Duration = Duration::from_secs(1);
/// Time without a leader after which a stream with the `hasleader` requirement is closed.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

struct Watch {
    watcher: Watcher,
    req: pb::WatchCreateRequest,
    /// Time of the last response for this watch.
    last_sent: Instant,
}

struct WatchSession {
    replica: Replica,
    /// `None` once the client has closed its side of the stream. Its watches continue.
    requests: Option<Streaming<pb::WatchRequest>>,
    published: watch::Receiver<u64>,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    /// Target revision of this round, and the watches that have not been advanced in it yet.
    revision: u64,
    pending: Vec<i64>,
    wants_progress: bool,
    /// Time at which a leader was last seen, if the client requires one.
    leader_seen: Option<Instant>,
    tick: Interval,
    ready: VecDeque<pb::WatchResponse>,
}

#[tonic::async_trait]
impl pb::watch_server::Watch for Replica {
    type WatchStream = RpcStream<pb::WatchResponse>;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> RpcResult<Self::WatchStream> {
        let requires_leader = request.metadata().get("hasleader").is_some_and(|value| value == "true");
        let mut tick = tokio::time::interval(TICK.min(self.options.progress_interval));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let stream = WatchSession {
            replica: self.clone(),
            requests: Some(request.into_inner()),
            published: self.store().subscribe(),
            watches: BTreeMap::new(),
            next_id: 0,
            revision: 0,
            pending: Vec::new(),
            wants_progress: false,
            leader_seen: requires_leader.then(Instant::now),
            tick,
            ready: VecDeque::new(),
        };
        let responses = futures_util::stream::try_unfold(Box::new(stream), |mut stream| async move {
            Ok(Some((stream.next().await?, stream)))
        });
        Ok(Response::new(responses.boxed()))
    }
}

async fn next_of(requests: &mut Option<Streaming<pb::WatchRequest>>) -> Result<Option<pb::WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.message().await,
        None => std::future::pending().await,
    }
}

impl WatchSession {
    async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response);
            }
            if let Some(id) = self.pending.pop() {
                self.advance_watch(id).await?;
                tokio::task::consume_budget().await;
                continue;
            }
            let positions = || self.watches.values().map(|watch| watch.watcher.position());
            // A client resumes all its watches after the reported revision, so none may be ahead of it either.
            if self.wants_progress && positions().all(|position| position == self.revision) {
                self.wants_progress = false;
                return Ok(self.response(NO_WATCH, self.revision));
            }
            let is_behind = positions().any(|position| position < self.revision);
            self.wait(is_behind).await?;
            self.revision = *self.published.borrow_and_update();
            self.pending.extend(self.watches.keys().rev());
        }
    }

    /// Waits until another round is needed, and handles the client's pending requests.
    async fn wait(&mut self, is_behind: bool) -> Result<(), Status> {
        tokio::select! {
            biased;
            _ = self.tick.tick() => self.check_leader()?,
            req = next_of(&mut self.requests) => self.handle_request(req?),
            () = std::future::ready(()), if is_behind => return Ok(()),
            changed = self.published.changed() => return changed.map_err(|_| status::STOPPED.into()),
        }
        for _ in 0..REQUESTS_MAX {
            let Some(req) = next_of(&mut self.requests).now_or_never() else {
                break;
            };
            self.handle_request(req?);
        }
        Ok(())
    }

    fn check_leader(&mut self) -> Result<(), Status> {
        match &mut self.leader_seen {
            Some(leader_seen) if self.replica.client.consensus.status().quorum => *leader_seen = Instant::now(),
            Some(leader_seen) if leader_seen.elapsed() > LEADERLESS_MAX => return Err(status::NO_LEADER.into()),
            _ => {}
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: u64) -> pb::WatchResponse {
        pb::WatchResponse {
            header: self.replica.header_at(revision),
            watch_id,
            ..Default::default()
        }
    }

    fn handle_request(&mut self, req: Option<pb::WatchRequest>) {
        match req.map(|req| req.request_union) {
            None => self.requests = None,
            Some(Some(RequestUnion::CreateRequest(req))) => self.create(req),
            Some(Some(RequestUnion::CancelRequest(req))) if self.watches.contains_key(&req.watch_id) => {
                self.cancel(req.watch_id, 0)
            }
            Some(Some(RequestUnion::ProgressRequest(_))) => self.wants_progress = true,
            Some(_) => {}
        }
    }

    fn create(&mut self, mut req: pb::WatchCreateRequest) {
        let store = self.replica.store().clone();
        // Copy the bounds, which would otherwise retain the whole receive buffer.
        let [key, end] = [&mut req.key, &mut req.range_end]
            .map(|bound| Bytes::copy_from_slice(&request::truncate_bound(&std::mem::take(bound))));
        req.filters = [FilterType::Noput, FilterType::Nodelete]
            .map(i32::from)
            .into_iter()
            .filter(|filter| req.filters.contains(filter))
            .collect();
        let (now, range) = (store.revision(), request::span(&key, &end));
        let mut created = pb::WatchResponse {
            created: true,
            ..self.response(NO_WATCH, now)
        };
        let refusal = if range.is_empty() {
            Some("mvcc: watcher range is empty")
        } else if req.watch_id != 0 && self.watches.contains_key(&req.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else if req.start_revision < 0 {
            Some("etcdserver: mvcc: required revision has been compacted")
        } else {
            (self.watches.len() >= WATCHES_MAX).then_some("engenho: too many watches on one stream: open another")
        };
        if let Some(reason) = refusal {
            return self.ready.push_back(pb::WatchResponse {
                canceled: true,
                cancel_reason: reason.to_owned(),
                ..created
            });
        }
        let mut id = req.watch_id;
        if id == 0 {
            while self.watches.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            id = self.next_id;
            self.next_id += 1;
        }
        created.watch_id = id;
        self.ready.push_back(created);
        let first = request::revision(req.start_revision).unwrap_or(now + 1);
        // The rings may hold events from before the compaction. Serving those would make replicas respond differently.
        match store.watch(range, first - 1) {
            Ok(watcher) if first >= store.compaction() => drop(self.watches.insert(
                id,
                Watch {
                    watcher,
                    req,
                    last_sent: Instant::now(),
                },
            )),
            _ => self.cancel(id, store.watchable()),
        }
    }

    fn cancel(&mut self, id: i64, compact_revision: u64) {
        self.watches.remove(&id);
        let response = self.response(id, self.replica.store().revision());
        self.ready.push_back(pb::WatchResponse {
            canceled: true,
            compact_revision: compact_revision.cast_signed(),
            ..response
        });
    }

    async fn advance_watch(&mut self, id: i64) -> Result<(), Status> {
        let Some(watch) = self.watches.get_mut(&id) else {
            return Ok(());
        };
        let batch = match watch.watcher.advance(self.revision).await {
            Ok(batch) => batch,
            Err(WatchError::Compacted { .. }) => {
                self.cancel(id, self.replica.store().watchable());
                return Ok(());
            }
            Err(closed) => return Err(status::of_watch(closed)),
        };
        let mut responses = batch.map(|batch| responses_of(&watch.req, &batch)).unwrap_or_default();
        if responses.is_empty()
            && watch.req.progress_notify
            && watch.watcher.position() == self.revision
            && watch.last_sent.elapsed() >= self.replica.options.progress_interval
        {
            responses.push(pb::WatchResponse::default());
        }
        for response in responses {
            watch.last_sent = Instant::now();
            self.ready.push_back(pb::WatchResponse {
                header: self.replica.header_at(self.revision),
                watch_id: id,
                ..response
            });
        }
        Ok(())
    }
}

/// Filters a batch's events and splits them into responses of bounded size. A revision is split only if the watch set
/// `fragment`.
fn responses_of(req: &pb::WatchCreateRequest, batch: &WatchBatch) -> Vec<pb::WatchResponse> {
    let mut responses = Vec::new();
    let (mut events, mut bytes, mut revision) = (Vec::new(), 0, 0);
    for event in &batch.events {
        let filter = match event.kind {
            EventKind::Put => FilterType::Noput,
            EventKind::Delete => FilterType::Nodelete,
        };
        if req.filters.contains(&filter.into()) {
            continue;
        }
        let fragment = std::mem::replace(&mut revision, event.mod_revision) == event.mod_revision;
        let event = response::event(event, req.prev_kv);
        let length = event.encoded_len();
        if bytes > 0 && bytes + length > REQUEST_BYTES_MAX && (req.fragment || !fragment) {
            responses.push(pb::WatchResponse {
                events: std::mem::take(&mut events),
                fragment,
                ..Default::default()
            });
            bytes = 0;
        }
        bytes += length;
        events.push(event);
    }
    if !events.is_empty() {
        responses.push(pb::WatchResponse {
            events,
            ..Default::default()
        });
    }
    responses
}
