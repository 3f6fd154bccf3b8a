//! The service Watch.
//!
//! A stream works in rounds: each takes the store's revision and brings every watch one batch nearer to it. Nothing is read
//! ahead of the client, so a slow one costs no memory; and after a round in which all arrived, that revision is the
//! stream's progress.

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
use crate::{Answer, Answers, pb, request, response, status};

/// The id in answers that are about no watch, or about all.
const NO_WATCH: i64 = -1;
/// Most watches of one stream.
const WATCHES_MAX: usize = 100_000;
/// Most requests that are taken between two rounds.
const REQUESTS_MAX: usize = 256;
/// How often time is looked at.
const TICK: Duration = Duration::from_secs(1);
/// How long there may be no leader before a stream ends whose client requires one.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

struct Watch {
    watcher: Watcher,
    asked: pb::WatchCreateRequest,
    /// When its client heard of it last.
    told: Instant,
}

struct Stream {
    replica: Replica,
    /// `None` once the client has no more; its watches go on.
    requests: Option<Streaming<pb::WatchRequest>>,
    published: watch::Receiver<u64>,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    /// Where this round leads, and the watches that have not had their turn in it.
    revision: u64,
    turns: Vec<i64>,
    wants_progress: bool,
    /// When a leader was seen last, if the client requires one.
    led: Option<Instant>,
    tick: Interval,
    ready: VecDeque<pb::WatchResponse>,
}

#[tonic::async_trait]
impl pb::watch_server::Watch for Replica {
    type WatchStream = Answers<pb::WatchResponse>;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Answer<Self::WatchStream> {
        let requires_leader = request.metadata().get("hasleader").is_some_and(|value| value == "true");
        let mut tick = tokio::time::interval(TICK.min(self.options.progress_interval));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let stream = Stream {
            replica: self.clone(),
            requests: Some(request.into_inner()),
            published: self.store().subscribe(),
            watches: BTreeMap::new(),
            next_id: 0,
            revision: 0,
            turns: Vec::new(),
            wants_progress: false,
            led: requires_leader.then(Instant::now),
            tick,
            ready: VecDeque::new(),
        };
        let answers = futures_util::stream::try_unfold(Box::new(stream), |mut stream| async move {
            Ok(Some((stream.next().await?, stream)))
        });
        Ok(Response::new(answers.boxed()))
    }
}

async fn next_of(requests: &mut Option<Streaming<pb::WatchRequest>>) -> Result<Option<pb::WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.message().await,
        None => std::future::pending().await,
    }
}

impl Stream {
    async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        loop {
            if let Some(answer) = self.ready.pop_front() {
                return Ok(answer);
            }
            if let Some(id) = self.turns.pop() {
                self.turn(id).await?;
                tokio::task::consume_budget().await;
                continue;
            }
            let positions = || self.watches.values().map(|watch| watch.watcher.position());
            // A client resumes all its watches after that revision, also one that was to begin later.
            if self.wants_progress && positions().all(|position| position == self.revision) {
                self.wants_progress = false;
                return Ok(self.answer(NO_WATCH, self.revision));
            }
            let is_behind = positions().any(|position| position < self.revision);
            self.wait(is_behind).await?;
            self.revision = *self.published.borrow_and_update();
            self.turns.extend(self.watches.keys().rev());
        }
    }

    /// Waits for a reason for another round, and takes what the client has asked.
    async fn wait(&mut self, is_behind: bool) -> Result<(), Status> {
        tokio::select! {
            biased;
            _ = self.tick.tick() => self.check_leader()?,
            asked = next_of(&mut self.requests) => self.take(asked?),
            () = std::future::ready(()), if is_behind => return Ok(()),
            changed = self.published.changed() => return changed.map_err(|_| status::STOPPED.into()),
        }
        for _ in 0..REQUESTS_MAX {
            let Some(asked) = next_of(&mut self.requests).now_or_never() else {
                break;
            };
            self.take(asked?);
        }
        Ok(())
    }

    fn check_leader(&mut self) -> Result<(), Status> {
        match &mut self.led {
            Some(led) if self.replica.client.consensus.status().quorum => *led = Instant::now(),
            Some(led) if led.elapsed() > LEADERLESS_MAX => return Err(status::NO_LEADER.into()),
            _ => {}
        }
        Ok(())
    }

    fn answer(&self, watch_id: i64, revision: u64) -> pb::WatchResponse {
        pb::WatchResponse {
            header: self.replica.header_at(revision),
            watch_id,
            ..Default::default()
        }
    }

    fn take(&mut self, asked: Option<pb::WatchRequest>) {
        match asked.map(|asked| asked.request_union) {
            None => self.requests = None,
            Some(Some(RequestUnion::CreateRequest(asked))) => self.create(asked),
            Some(Some(RequestUnion::CancelRequest(asked))) if self.watches.contains_key(&asked.watch_id) => {
                self.cancel(asked.watch_id, 0)
            }
            Some(Some(RequestUnion::ProgressRequest(_))) => self.wants_progress = true,
            Some(_) => {}
        }
    }

    fn create(&mut self, mut asked: pb::WatchCreateRequest) {
        let store = self.replica.store().clone();
        // Copies: these share the buffer of all that the client has sent.
        let [key, end] = [&mut asked.key, &mut asked.range_end]
            .map(|bound| Bytes::copy_from_slice(&request::cut(&std::mem::take(bound))));
        asked.filters = [FilterType::Noput, FilterType::Nodelete]
            .map(i32::from)
            .into_iter()
            .filter(|filter| asked.filters.contains(filter))
            .collect();
        let (now, range) = (store.revision(), request::span(&key, &end));
        let mut created = pb::WatchResponse {
            created: true,
            ..self.answer(NO_WATCH, now)
        };
        let refusal = if range.is_empty() {
            Some("mvcc: watcher range is empty")
        } else if asked.watch_id != 0 && self.watches.contains_key(&asked.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else if asked.start_revision < 0 {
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
        let mut id = asked.watch_id;
        if id == 0 {
            while self.watches.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            id = self.next_id;
            self.next_id += 1;
        }
        created.watch_id = id;
        self.ready.push_back(created);
        let first = request::revision(asked.start_revision).unwrap_or(now + 1);
        // Memory may reach further back than the compaction; then replicas would answer differently.
        match store.watch(range, first - 1) {
            Ok(watcher) if first >= store.compaction() => drop(self.watches.insert(
                id,
                Watch {
                    watcher,
                    asked,
                    told: Instant::now(),
                },
            )),
            _ => self.cancel(id, store.watchable()),
        }
    }

    fn cancel(&mut self, id: i64, compact_revision: u64) {
        self.watches.remove(&id);
        let answer = self.answer(id, self.replica.store().revision());
        self.ready.push_back(pb::WatchResponse {
            canceled: true,
            compact_revision: compact_revision.cast_signed(),
            ..answer
        });
    }

    async fn turn(&mut self, id: i64) -> Result<(), Status> {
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
        let mut answers = batch.map(|batch| answers_of(&watch.asked, &batch)).unwrap_or_default();
        if answers.is_empty()
            && watch.asked.progress_notify
            && watch.watcher.position() == self.revision
            && watch.told.elapsed() >= self.replica.options.progress_interval
        {
            answers.push(pb::WatchResponse::default());
        }
        for answer in answers {
            watch.told = Instant::now();
            self.ready.push_back(pb::WatchResponse {
                header: self.replica.header_at(self.revision),
                watch_id: id,
                ..answer
            });
        }
        Ok(())
    }
}

/// The events that a watch wants, in answers of a bounded size. A revision is divided only if the client takes fragments.
fn answers_of(asked: &pb::WatchCreateRequest, batch: &WatchBatch) -> Vec<pb::WatchResponse> {
    let mut answers = Vec::new();
    let (mut events, mut bytes, mut revision) = (Vec::new(), 0, 0);
    for event in &batch.events {
        let filter = match event.kind {
            EventKind::Put => FilterType::Noput,
            EventKind::Delete => FilterType::Nodelete,
        };
        if asked.filters.contains(&filter.into()) {
            continue;
        }
        let fragment = std::mem::replace(&mut revision, event.mod_revision) == event.mod_revision;
        let event = response::event(event, asked.prev_kv);
        let length = event.encoded_len();
        if bytes > 0 && bytes + length > REQUEST_BYTES_MAX && (asked.fragment || !fragment) {
            answers.push(pb::WatchResponse {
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
        answers.push(pb::WatchResponse {
            events,
            ..Default::default()
        });
    }
    answers
}
