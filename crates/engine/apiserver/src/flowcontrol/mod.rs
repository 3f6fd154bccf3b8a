//! API Priority and Fairness (APF): classifies requests, queues them and releases their seats.
//!
//! The decisions are made by the state machine in [`engenho_flowcontrol`]. This module adds the clock, the stored
//! FlowSchemas and PriorityLevelConfigurations, and the waiting tasks. Each API server has its own seats.

mod clients;
pub(crate) mod pacing;
pub(crate) mod shares;
mod stats;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_authz::Identity;
use engenho_flowcontrol::{
    Classification, DroppedRequestsTracker, FlowSchema, Levels, ListOptions, PriorityLevel, Rejection, RequestDigest,
    StartOutcome, WatchKey, Watchers, WorkEstimate, estimate,
};
use engenho_store::{KeyRange, RangeRequest, Store, Watcher};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use revoada_core::env::Clock;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::clients::{ClientSeats, Clients};
use crate::base::selector::FieldSelector;
use crate::discovery::custom::CustomResources;
use crate::metrics::{FlowMetrics, flow_families};
use crate::protocol::request::RequestInfo;

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
/// Maximum interval between configuration checks while requests are queued.
const TIMER_INTERVAL: Duration = Duration::from_millis(500);

/// APF state of one API server.
pub(crate) struct FlowController {
    store: Arc<Store>,
    clock: Arc<dyn Clock>,
    /// Resolves the resource of a LIST, to estimate its size.
    resources: Arc<CustomResources>,
    began: Instant,
    state: Mutex<State>,
    /// Held by the one queued request that runs the timers for all of them.
    timer_lock: tokio::sync::Mutex<()>,
    clients: Arc<Clients>,
    watchers: Mutex<Watchers>,
    stats: stats::Cache,
    metrics: FlowMetrics,
}

struct State {
    levels: Levels,
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    dropped: DroppedRequestsTracker,
    watcher: Option<Watcher>,
}

impl State {
    /// Wakes the queued requests that have been dispatched.
    fn deliver(&mut self) {
        for id in self.levels.take_ready() {
            if let Some(waiting) = self.waiting.remove(&id) {
                // A request that is no longer waiting releases its seats itself.
                let _ = waiting.send(());
            }
        }
    }
}

/// A request's APF seats. Dropping this releases them.
pub(crate) struct Seats {
    flowcontrol: Arc<FlowController>,
    at: Arc<Classification>,
    id: u64,
    watch: bool,
    _of_client: Vec<ClientSeats>,
}

impl Drop for Seats {
    fn drop(&mut self) {
        let now_ns = self.flowcontrol.now_ns();
        let mut state = self.flowcontrol.state.lock();
        let finished = state.levels.finish(now_ns, &self.at.level, self.id);
        state.deliver();
        drop(state);
        if let Some(finished) = finished {
            let took = Duration::from_nanos(finished.executed_ns);
            self.flowcontrol.metrics.executed(&self.at, self.watch, took);
        }
    }
}

/// A queued request. Dropping this removes it from its queue.
struct Waiting {
    flowcontrol: Arc<FlowController>,
    at: Arc<Classification>,
    id: u64,
    is_over: bool,
}

impl Waiting {
    /// Leaves the queue. Returns true if the request had already been dispatched.
    fn end(&mut self) -> bool {
        self.is_over = true;
        let mut state = self.flowcontrol.state.lock();
        state.waiting.remove(&self.id);
        let left = state.levels.cancel(self.flowcontrol.now_ns(), &self.at.level, self.id);
        state.deliver();
        !left
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        // The client disconnected.
        if self.end() {
            let mut state = self.flowcontrol.state.lock();
            state.levels.finish(self.flowcontrol.now_ns(), &self.at.level, self.id);
            state.deliver();
        } else {
            self.flowcontrol.metrics.rejected(&self.at, Rejection::TimeOut);
        }
    }
}

/// A request that waits for its client's seats. It counts as demand, so that its level takes back the seats that it lent.
struct HeldBack<'a> {
    flowcontrol: &'a FlowController,
    level: &'a str,
    seats: i64,
}

impl Drop for HeldBack<'_> {
    fn drop(&mut self) {
        self.flowcontrol.hold_back(self.level, -self.seats);
    }
}

/// Registration of an open watch, which raises the work estimate of the writes that it observes.
pub(crate) struct OpenWatch {
    flowcontrol: Arc<FlowController>,
    key: Option<WatchKey>,
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.flowcontrol.watchers.lock().forget(key);
        }
    }
}

/// The FlowSchema and priority level of a request.
#[derive(Clone)]
pub(crate) struct RequestClass(Arc<Classification>);

impl RequestClass {
    /// Sets the `X-Kubernetes-PF-*` response headers. They carry UIDs, so that names are not disclosed.
    pub(crate) fn mark(&self, headers: &mut HeaderMap) {
        for (name, uid) in [(LEVEL_UID, &self.0.level_uid), (SCHEMA_UID, &self.0.schema_uid)] {
            if let Ok(value) = HeaderValue::from_str(uid) {
                headers.insert(name, value);
            }
        }
    }
}

/// Result of acquiring seats.
pub(crate) enum SeatOutcome {
    /// The request was dispatched, after this time in a queue.
    Granted(Seats, Duration),
    /// The request was rejected, with this `Retry-After` in seconds.
    Rejected(u64),
}

/// The way in which APF limits a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limits {
    /// Limited by the priority level of its FlowSchema.
    Configured,
    /// A request of a built-in controller: always exempt.
    Internal,
    /// A health check: classified as usual but never limited, because it matters most under overload.
    Health,
}

impl FlowController {
    /// Creates a controller with `total` seats.
    pub(crate) fn new(
        total: usize,
        metrics: FlowMetrics,
        store: Arc<Store>,
        clock: Arc<dyn Clock>,
        resources: Arc<CustomResources>,
    ) -> Self {
        Self {
            store,
            clock,
            resources,
            began: Instant::now(),
            state: Mutex::new(State {
                levels: Levels::new(0, total as u64),
                waiting: BTreeMap::new(),
                dropped: DroppedRequestsTracker::default(),
                watcher: None,
            }),
            timer_lock: tokio::sync::Mutex::new(()),
            clients: Arc::default(),
            watchers: Mutex::default(),
            stats: stats::Cache::default(),
            metrics,
        }
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Classifies a request under the current configuration.
    pub(crate) fn classify(&self, info: &RequestInfo, user: &Identity, limits: Limits) -> RequestClass {
        let digest = digest(info, user);
        let mut state = self.state.lock();
        self.refresh(&mut state, &self.store);
        let found = match limits {
            Limits::Internal => state.levels.classify_exempt(&digest),
            Limits::Configured | Limits::Health => state.levels.classify(&digest),
        };
        RequestClass(Arc::new(found))
    }

    /// Acquires seats for a request, waiting in a queue for at most `max_wait`.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        info: &RequestInfo,
        user: &Identity,
        classification: &RequestClass,
        limits: Limits,
        max_wait: Duration,
    ) -> SeatOutcome {
        let digest = digest(info, user);
        let mut at = Arc::clone(&classification.0);
        if limits == Limits::Health && !at.exempt {
            at = Arc::new(self.state.lock().levels.classify_exempt(&digest));
        }
        let work = self.estimate(info, &digest, &at);
        let begun = Instant::now();
        let of_client = match self.enter_client(&at, user, work.initial_seats, max_wait).await {
            Ok(held) => held,
            Err(why) => {
                self.metrics.rejected(&at, why);
                self.metrics.waited(&at, false, begun.elapsed());
                return self.reject(&at);
            }
        };
        let max_wait = max_wait.saturating_sub(begun.elapsed());
        let started = {
            let mut state = self.state.lock();
            let now_ns = self.now_ns();
            let started = state.levels.start(now_ns, &at, &digest, work);
            state.deliver();
            match started {
                StartOutcome::Executing(id) => Ok(id),
                StartOutcome::Waiting(id, length) => {
                    let (notify, notified) = oneshot::channel();
                    state.waiting.insert(id, notify);
                    Err(Some((id, length, notified)))
                }
                StartOutcome::Rejected(why) => {
                    self.metrics.rejected(&at, why);
                    Err(None)
                }
            }
        };
        let watch = info.verb == "watch";
        let seats = |at: &Arc<Classification>, id| Seats {
            flowcontrol: Arc::clone(self),
            at: Arc::clone(at),
            id,
            watch,
            _of_client: of_client,
        };
        let outcome = match started {
            Ok(id) => Some(seats(&at, id)),
            Err(None) => None,
            Err(Some((id, length, notified))) => {
                self.metrics.queued(&at, length);
                let mut waiting = Waiting {
                    flowcontrol: Arc::clone(self),
                    at: Arc::clone(&at),
                    id,
                    is_over: false,
                };
                let is_dispatched = tokio::select! {
                    biased;
                    notified = notified => notified.is_ok(),
                    () = tokio::time::sleep(max_wait) => false,
                    never = self.run_timers(&self.store) => match never {},
                };
                if is_dispatched {
                    waiting.is_over = true;
                    Some(seats(&at, id))
                } else if waiting.end() {
                    // Dispatched just as the wait timed out.
                    Some(seats(&at, id))
                } else {
                    self.metrics.rejected(&at, Rejection::TimeOut);
                    None
                }
            }
        };
        let waited = begun.elapsed();
        if !at.exempt {
            self.metrics.waited(&at, outcome.is_some(), waited);
        }
        match outcome {
            Some(seats) => {
                self.metrics.dispatched(&at);
                SeatOutcome::Granted(seats, waited)
            }
            None => self.reject(&at),
        }
    }

    /// Waits until the request fits into its client's part of the level. A FlowSchema that distinguishes no flows has no
    /// such limit.
    async fn enter_client(
        &self,
        at: &Classification,
        user: &Identity,
        seats: u64,
        max_wait: Duration,
    ) -> Result<Vec<ClientSeats>, Rejection> {
        if at.distinguisher.is_empty() {
            return Ok(Vec::new());
        }
        let level_seats = {
            let state = self.state.lock();
            let found = state.levels.iter().find(|(name, _)| **name == *at.level);
            found.map_or(0, |(_, level)| level.current.min(level.nominal))
        };
        let mut entering = pin!(self.clients.enter(&at.level, level_seats, user, seats));
        if let Poll::Ready(entered) = std::future::poll_fn(|cx| Poll::Ready(entering.as_mut().poll(cx))).await {
            return entered.ok_or(Rejection::QueueFull);
        }
        let held_back = HeldBack {
            flowcontrol: self,
            level: &at.level,
            seats: i64::try_from(seats).unwrap_or(1),
        };
        self.hold_back(held_back.level, held_back.seats);
        let entered = tokio::time::timeout(max_wait, entering).await;
        entered.map_err(|_| Rejection::TimeOut)?.ok_or(Rejection::QueueFull)
    }

    fn hold_back(&self, level: &str, seats: i64) {
        let mut state = self.state.lock();
        state.levels.hold_back(self.now_ns(), level, seats);
        state.deliver();
    }

    fn reject(&self, at: &Classification) -> SeatOutcome {
        let unix_s = self.clock.unix_ms() / 1000;
        SeatOutcome::Rejected(self.state.lock().dropped.record(&at.level, unix_s))
    }

    /// Estimates the seats that a request needs.
    fn estimate(&self, info: &RequestInfo, digest: &RequestDigest<'_>, at: &Classification) -> WorkEstimate {
        let query = &info.query;
        let limit = match query.get("limit") {
            "" => Some(0),
            text => text.parse::<i64>().ok().map(|limit| u64::try_from(limit).unwrap_or(0)),
        };
        let selection = ListOptions {
            revision: query.get("resourceVersion"),
            revision_match: query.get("resourceVersionMatch"),
            limit,
            token: query.get("continue"),
            selects: !query.get("labelSelector").is_empty() || !query.get("fieldSelector").is_empty(),
            initial_events: query.bool("sendInitialEvents") == Some(true),
        };
        let mut watches = None;
        let stats = || {
            let catalog = self.resources.served(&self.store).catalog.clone();
            let resource = catalog.resource(&info.group, &info.version, &info.resource)?;
            self.list_stats(resource)
        };
        let interested = || {
            let count = self.watchers.lock().interested(digest);
            watches = Some(count);
            count
        };
        let work = estimate(digest, &selection, at.seats_max, stats, interested);
        self.metrics.estimated(at, work.max_seats(), watches);
        work
    }

    /// Returns a recent object count and average object size of a resource.
    pub(crate) fn list_stats(&self, resource: &engenho_catalog::Resource) -> Option<engenho_flowcontrol::ListStats> {
        self.stats.get(&self.store, resource, self.now_ns())
    }

    /// Registers a watch until the result is dropped.
    pub(crate) fn watch(self: &Arc<Self>, info: &RequestInfo, user: &Identity, fields: &FieldSelector) -> OpenWatch {
        let node_name = (info.resource == "pods")
            .then(|| fields.exact("spec.nodeName"))
            .flatten();
        let key = WatchKey::of(&digest(info, user), node_name);
        if let Some(key) = &key {
            self.watchers.lock().register(key.clone());
        }
        OpenWatch {
            flowcontrol: Arc::clone(self),
            key,
        }
    }

    /// Runs the timers while requests are queued: delayed seat releases, limit adjustments and configuration changes.
    /// Only one queued request does this at a time.
    async fn run_timers(&self, store: &Arc<Store>) -> Infallible {
        let _held = self.timer_lock.lock().await;
        loop {
            let now_ns = self.now_ns();
            let next_ns = {
                let mut state = self.state.lock();
                self.refresh(&mut state, store);
                state.levels.advance(now_ns);
                state.deliver();
                let releases_ns = state.levels.releases_at_ns().unwrap_or(u64::MAX);
                releases_ns.min(state.levels.adjusts_at_ns())
            };
            let wait = Duration::from_nanos(next_ns.saturating_sub(now_ns));
            tokio::time::sleep(wait.clamp(Duration::from_millis(1), TIMER_INTERVAL)).await;
        }
    }

    /// Reloads the FlowSchemas and priority levels if they have changed.
    fn refresh(&self, state: &mut State, store: &Arc<Store>) {
        if state.watcher.as_mut().is_some_and(Watcher::is_unchanged) {
            return;
        }
        let read = match store.range(&RangeRequest::new(KeyRange::prefix(storage_key::FLOW_CONTROL_GROUP))) {
            Ok(read) => read,
            Err(error) => {
                return tracing::error!(%error, "failed to list APF objects; keeping the previous configuration");
            }
        };
        let (mut levels, mut schemas) = (Vec::new(), Vec::new());
        for kv in &read.kvs {
            let key = String::from_utf8_lossy(&kv.key[storage_key::FLOW_CONTROL_GROUP.len().min(kv.key.len())..])
                .into_owned();
            let object: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
            let is_used = match key.split('/').next() {
                Some("flowschemas") => FlowSchema::parse(&object).map(|schema| schemas.push(schema)).is_some(),
                Some("prioritylevelconfigurations") => {
                    PriorityLevel::parse(&object).map(|level| levels.push(level)).is_some()
                }
                _ => true,
            };
            if !is_used {
                tracing::warn!(key, "ignoring invalid FlowSchema or PriorityLevelConfiguration");
            }
        }
        state.levels.configure(self.now_ns(), levels, schemas);
        let State { levels, dropped, .. } = state;
        dropped.retain(|name| levels.has(name));
        state.deliver();
        state.watcher = store
            .watch(KeyRange::prefix(storage_key::FLOW_CONTROL_GROUP), read.revision)
            .ok();
    }

    /// Returns the current APF gauges.
    pub(crate) fn families(&self) -> Vec<MetricFamily> {
        let now_ns = self.now_ns();
        flow_families(&self.state.lock().levels, now_ns)
    }

    /// Returns a table of `/debug/api_priority_and_fairness/`; `None` for an unknown name.
    pub(crate) fn dump(&self, name: &str, details: bool) -> Option<String> {
        let (now_ns, unix_ms) = (self.now_ns(), self.clock.unix_ms());
        let time = |at_ns: u64| {
            let unix_ns = i128::from(unix_ms) * 1_000_000 - i128::from(now_ns) + i128::from(at_ns);
            Timestamp::from_nanosecond(unix_ns)
                .unwrap_or(Timestamp::UNIX_EPOCH)
                .to_string()
        };
        let mut state = self.state.lock();
        self.refresh(&mut state, &self.store);
        match name {
            "dump_priority_levels" => Some(state.levels.dump_priority_levels()),
            "dump_queues" => Some(state.levels.dump_queues()),
            "dump_requests" => Some(state.levels.dump_requests(details, &time)),
            _ => None,
        }
    }
}

fn digest<'a>(info: &'a RequestInfo, identity: &'a Identity) -> RequestDigest<'a> {
    RequestDigest {
        user: &identity.user,
        groups: &identity.groups,
        resource_request: info.resource_request,
        verb: &info.verb,
        group: &info.group,
        version: &info.version,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
        name: &info.name,
        path: &info.path,
    }
}
