//! The queue set of one priority level: fair queuing over shuffle-sharded queues, with seats.
//!
//! This is upstream's "fair queuing for server requests". In virtual time, all non-empty queues are served
//! concurrently at the same rate. The request with the earliest virtual finish time is dispatched first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::config::{Discipline, Queuing};
use crate::demand::{Integrator, TimingHistogram, TimingKind};
use crate::shuffle_sharding;
use crate::work::{SeatSeconds, WorkEstimate};

/// Estimated service time of a request, used until the real one is known.
const SERVICE_NS: f64 = 3_000_000.0;

/// The reason why a request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// No seat is free, and the level has no queues.
    ConcurrencyLimit,
    /// No seat is free, and the request's queue is full.
    QueueFull,
    /// The request waited too long, or its client disconnected.
    TimeOut,
}

impl Rejection {
    /// Returns the value of the `reason` metric label.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ConcurrencyLimit => "concurrency-limit",
            Self::QueueFull => "queue-full",
            Self::TimeOut => "time-out",
        }
    }
}

/// The request attributes shown in debug dumps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub distinguisher: String,
    pub user: String,
    pub verb: String,
    pub path: String,
    pub namespace: String,
    pub name: String,
    pub api_version: String,
    pub resource: String,
    pub subresource: String,
}

/// A newly arrived request.
#[derive(Debug, Clone)]
pub(crate) struct Arrival {
    pub id: u64,
    pub schema: Arc<str>,
    pub hash: u64,
    pub estimate: WorkEstimate,
    pub mutating: bool,
    pub info: RequestInfo,
}

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub schema: Arc<str>,
    pub info: RequestInfo,
    pub estimate: WorkEstimate,
    pub mutating: bool,
    pub arrived_ns: u64,
    pub started_ns: Option<u64>,
    pub queue: Option<u32>,
    arrival_r: SeatSeconds,
    total_work: SeatSeconds,
    final_work: SeatSeconds,
}

/// One queue. It is only allocated while it has waiting or executing requests, or occupied seats.
#[derive(Debug, Clone, Default)]
pub(crate) struct Queue {
    pub waiting: VecDeque<u64>,
    pub executing: u64,
    pub seats_in_use: u64,
    pub next_dispatch_r: SeatSeconds,
    pub initial_seats_waiting: u64,
    pub seats_waiting: u64,
    pub work_waiting: SeatSeconds,
}

impl Queue {
    fn is_active(&self) -> bool {
        !self.waiting.is_empty() || self.executing > 0
    }
}

/// The outcome for a newly arrived request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Executing,
    /// The request is queued. Holds the length of its queue.
    Waiting(usize),
    Rejected(Rejection),
}

/// The result of finishing a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Finished {
    /// Execution time in nanoseconds.
    pub executed_ns: u64,
    /// Time at which the request's seats are released, if it has additional latency.
    pub releases_ns: Option<u64>,
}

/// Request and seat counts of one FlowSchema in one priority level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SchemaGauges {
    /// Number of queued requests.
    pub waiting: u64,
    /// Seats that the queued requests need.
    pub seats_waiting: u64,
    /// Number of executing requests.
    pub executing: u64,
    /// Seats in use.
    pub seats_in_use: u64,
}

/// The fair queuing gauges of a priority level.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Gauges {
    /// R, the virtual world's progress meter, in seat-seconds.
    pub current_r: f64,
    /// R at the last dispatch.
    pub dispatch_r: f64,
    /// S, the virtual start time, of the last dispatched request.
    pub latest_s: f64,
    /// Minimum and maximum S of the queues' next requests at the last dispatch.
    pub next_s: (f64, f64),
    /// Like `next_s`, less the estimated work in progress.
    pub next_discounted_s: (f64, f64),
    /// For each FlowSchema, the number of dispatch attempts that failed for lack of seats.
    pub no_accommodation: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug, Clone)]
struct Lingering {
    schema: Arc<str>,
    seats: u64,
    queue: Option<u32>,
}

/// The queues of one priority level.
#[derive(Debug)]
pub(crate) struct QueueSet {
    discipline: Discipline,
    limit: u64,
    pub queues: BTreeMap<u32, Queue>,
    pub requests: BTreeMap<u64, Request>,
    lingering: BTreeMap<(u64, u64), Lingering>,
    /// Queued requests that were dispatched and not yet returned by `take_ready`.
    ready: Vec<u64>,
    current_r: SeatSeconds,
    synced_ns: u64,
    robin: u32,
    enqueues: u64,
    pub waiting: u64,
    pub executing: u64,
    /// Numbers of waiting and of executing requests that are mutating.
    pub mutating: (u64, u64),
    pub seats_in_use: u64,
    pub seats_waiting: u64,
    /// Seats of the requests that wait for their client's limit, outside the queues.
    seats_held_back: u64,
    pub dispatched: u64,
    pub rejected: u64,
    pub cancelled: u64,
    pub schemas: BTreeMap<Arc<str>, SchemaGauges>,
    pub gauges: Gauges,
    pub demand: Integrator,
    pub timed_demand: TimingHistogram,
    pub timed_seats: TimingHistogram,
    pub timed_waiting: TimingHistogram,
    pub timed_executing: TimingHistogram,
}

impl QueueSet {
    pub(crate) fn new(now_ns: u64, discipline: Discipline) -> Self {
        let mut set = Self {
            discipline,
            limit: 0,
            queues: BTreeMap::new(),
            requests: BTreeMap::new(),
            lingering: BTreeMap::new(),
            ready: Vec::new(),
            current_r: SeatSeconds::default(),
            synced_ns: now_ns,
            robin: 0,
            enqueues: 0,
            waiting: 0,
            executing: 0,
            mutating: (0, 0),
            seats_in_use: 0,
            seats_waiting: 0,
            seats_held_back: 0,
            dispatched: 0,
            rejected: 0,
            cancelled: 0,
            schemas: BTreeMap::new(),
            gauges: Gauges::default(),
            demand: Integrator::new(now_ns),
            timed_demand: TimingHistogram::new(TimingKind::Demand, now_ns),
            timed_seats: TimingHistogram::new(TimingKind::Seats, now_ns),
            timed_waiting: TimingHistogram::new(TimingKind::Requests, now_ns),
            timed_executing: TimingHistogram::new(TimingKind::Requests, now_ns),
        };
        set.configure(now_ns, discipline);
        set
    }

    /// Sets the handling of requests over the limit. Queues beyond the new count drain over time.
    pub(crate) fn configure(&mut self, now_ns: u64, discipline: Discipline) {
        self.advance(now_ns);
        self.discipline = discipline;
        let room = match discipline {
            Discipline::Queue(q) => u64::from(q.queues).saturating_mul(u64::from(q.queue_length_limit)),
            Discipline::Exempt | Discipline::Reject => 1,
        };
        self.timed_waiting.set_denominator(now_ns, room as f64);
        self.dispatch(now_ns);
    }

    /// Sets the concurrency limit. The histograms report fractions of `denominator`.
    pub(crate) fn set_limit(&mut self, now_ns: u64, limit: u64, denominator: u64) {
        self.advance(now_ns);
        self.limit = limit;
        self.timed_executing.set_denominator(now_ns, denominator as f64);
        self.timed_seats.set_denominator(now_ns, denominator as f64);
        self.timed_demand.set_denominator(now_ns, denominator as f64);
        self.dispatch(now_ns);
    }

    /// Adds to the seats of the requests that wait for their client's limit.
    pub(crate) fn hold_back(&mut self, now_ns: u64, seats: i64) {
        self.advance(now_ns);
        self.seats_held_back = self.seats_held_back.saturating_add_signed(seats);
        self.update_metrics(now_ns);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the next time at which lingering seats are released.
    pub(crate) fn next_release_ns(&self) -> Option<u64> {
        self.lingering.keys().next().map(|(at, _)| *at)
    }

    /// Returns the IDs of the queued requests dispatched since the last call.
    pub(crate) fn take_ready(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.ready)
    }

    /// Dispatches, queues or rejects a new request.
    pub(crate) fn start(&mut self, now_ns: u64, arrival: Arrival) -> Admission {
        self.advance(now_ns);
        let id = arrival.id;
        let queuing = match self.discipline {
            Discipline::Queue(queuing) => queuing,
            Discipline::Exempt | Discipline::Reject => {
                if !self.has_room(arrival.estimate.max_seats()) {
                    self.rejected += 1;
                    return Admission::Rejected(Rejection::ConcurrencyLimit);
                }
                self.admit(now_ns, arrival, None);
                self.execute(now_ns, id);
                return Admission::Executing;
            }
        };
        let at = self.pick_queue(&queuing, arrival.hash);
        let length = self.queues.get(&at).map_or(0, |queue| queue.waiting.len());
        if self.seats_in_use >= self.limit && length >= queuing.queue_length_limit as usize {
            self.rejected += 1;
            return Admission::Rejected(Rejection::QueueFull);
        }
        self.admit(now_ns, arrival, Some(at));
        self.enqueue(now_ns, id, at);
        let length = self.queues.get(&at).map_or(0, |queue| queue.waiting.len());
        self.dispatch(now_ns);
        match self.ready.iter().position(|ready| *ready == id) {
            Some(position) => {
                self.ready.swap_remove(position);
                Admission::Executing
            }
            None => Admission::Waiting(length),
        }
    }

    fn admit(&mut self, now_ns: u64, arrival: Arrival, queue: Option<u32>) {
        let estimate = arrival.estimate;
        let final_work = SeatSeconds::of(estimate.final_seats as f64, estimate.additional_latency_ns as f64);
        let request = Request {
            schema: arrival.schema,
            info: arrival.info,
            estimate,
            mutating: arrival.mutating,
            arrived_ns: now_ns,
            started_ns: None,
            queue,
            arrival_r: self.current_r,
            total_work: SeatSeconds::of(estimate.initial_seats as f64, SERVICE_NS) + final_work,
            final_work,
        };
        self.requests.insert(arrival.id, request);
    }

    fn pick_queue(&mut self, queuing: &Queuing, hash: u64) -> u32 {
        let hand = shuffle_sharding::hand(hash, queuing.queues, queuing.hand_size);
        // Start at a different card each time, so that flows with overlapping hands do not all prefer the same queue.
        let offset = (self.enqueues % hand.len() as u64) as usize;
        self.enqueues = self.enqueues.wrapping_add(1);
        let work = |card: &u32| self.queues.get(card).map_or(SeatSeconds::default(), |q| q.work_waiting);
        let (before, from) = hand.split_at(offset);
        let cards = from.iter().chain(before);
        cards.min_by_key(|card| work(card)).copied().unwrap_or_default()
    }

    fn enqueue(&mut self, now_ns: u64, id: u64, at: u32) {
        let Some(request) = self.requests.get(&id) else { return };
        let queue = self.queues.entry(at).or_default();
        if !queue.is_active() {
            queue.next_dispatch_r = self.current_r;
        }
        queue.waiting.push_back(id);
        queue.initial_seats_waiting += request.estimate.initial_seats;
        queue.seats_waiting += request.estimate.max_seats();
        queue.work_waiting = queue.work_waiting + request.total_work;
        self.waiting += 1;
        self.mutating.0 += u64::from(request.mutating);
        self.seats_waiting += request.estimate.max_seats();
        let gauges = self.schemas.entry(request.schema.clone()).or_default();
        gauges.waiting += 1;
        gauges.seats_waiting += request.estimate.max_seats();
        self.bound_next(at);
        self.update_metrics(now_ns);
    }

    /// Removes a request from its queue.
    fn dequeue(&mut self, now_ns: u64, id: u64) {
        let Some(request) = self.requests.get(&id) else { return };
        let Some(at) = request.queue else { return };
        let Some(queue) = self.queues.get_mut(&at) else { return };
        let Some(position) = queue.waiting.iter().position(|waiting| *waiting == id) else {
            return;
        };
        queue.waiting.remove(position);
        queue.initial_seats_waiting -= request.estimate.initial_seats;
        queue.seats_waiting -= request.estimate.max_seats();
        queue.work_waiting = queue.work_waiting - request.total_work;
        self.waiting -= 1;
        self.mutating.0 -= u64::from(request.mutating);
        self.seats_waiting -= request.estimate.max_seats();
        let gauges = self.schemas.entry(request.schema.clone()).or_default();
        gauges.waiting -= 1;
        gauges.seats_waiting -= request.estimate.max_seats();
        self.update_metrics(now_ns);
    }

    /// Dispatches queued requests while seats are free.
    fn dispatch(&mut self, now_ns: u64) {
        while self.waiting > 0 && self.seats_in_use < self.limit {
            let Some((at, id)) = self.find_next() else { return };
            self.dequeue(now_ns, id);
            let limit = self.limit;
            let Some(request) = self.requests.get_mut(&id) else {
                return;
            };
            // Fit the final seats into the limit: the same work on fewer seats, for longer.
            if request.estimate.final_seats > limit {
                request.estimate.final_seats = limit;
                request.estimate.additional_latency_ns = request.final_work.per_seat_ns(limit);
            }
            let work = request.total_work;
            self.execute(now_ns, id);
            if let Some(queue) = self.queues.get_mut(&at) {
                queue.next_dispatch_r = queue.next_dispatch_r + work;
            }
            self.bound_next(at);
            self.ready.push(id);
        }
    }

    /// Returns the queue whose oldest request has the earliest virtual finish time, and that request, if enough seats
    /// are free.
    fn find_next(&mut self) -> Option<(u32, u64)> {
        let start = self.robin.wrapping_add(1);
        let order = self.queues.range(start..).chain(self.queues.range(..start));
        let mut best: Option<(SeatSeconds, u32, u64, SeatSeconds)> = None;
        let (mut s, mut discounted) = ((f64::MAX, f64::MIN), (f64::MAX, f64::MIN));
        for (at, queue) in order {
            let Some(id) = queue.waiting.front() else { continue };
            let Some(request) = self.requests.get(id) else { continue };
            let begin = queue.next_dispatch_r;
            let end = begin + request.total_work;
            let less = begin - SeatSeconds::of(queue.seats_in_use as f64, SERVICE_NS);
            s = (s.0.min(begin.to_f64()), s.1.max(begin.to_f64()));
            discounted = (discounted.0.min(less.to_f64()), discounted.1.max(less.to_f64()));
            if best.is_none_or(|(least, ..)| end < least) {
                best = Some((end, *at, *id, begin));
            }
        }
        let (_, at, id, begin) = best?;
        let request = self.requests.get(&id)?;
        if !self.has_room(request.estimate.max_seats()) {
            // No other request may overtake this one. Freed seats stay idle until there are enough.
            *self.gauges.no_accommodation.entry(request.schema.clone()).or_default() += 1;
            return None;
        }
        self.robin = at;
        self.gauges.dispatch_r = self.current_r.to_f64();
        self.gauges.latest_s = begin.to_f64();
        self.gauges.next_s = s;
        self.gauges.next_discounted_s = discounted;
        Some((at, id))
    }

    fn has_room(&self, seats: u64) -> bool {
        if self.discipline == Discipline::Exempt {
            return true;
        }
        // A request that needs more seats than the limit executes alone.
        if seats > self.limit {
            return self.executing == 0;
        }
        self.seats_in_use + seats <= self.limit
    }

    fn execute(&mut self, now_ns: u64, id: u64) {
        let Some(request) = self.requests.get_mut(&id) else {
            return;
        };
        request.started_ns = Some(now_ns);
        let seats = request.estimate.max_seats();
        self.executing += 1;
        self.mutating.1 += u64::from(request.mutating);
        self.seats_in_use += seats;
        self.dispatched += 1;
        if let Some(queue) = request.queue.and_then(|at| self.queues.get_mut(&at)) {
            queue.executing += 1;
            queue.seats_in_use += seats;
        }
        let gauges = self.schemas.entry(request.schema.clone()).or_default();
        gauges.executing += 1;
        gauges.seats_in_use += seats;
        self.update_metrics(now_ns);
    }

    /// Removes a request from its queue. Returns true if it was waiting.
    pub(crate) fn cancel(&mut self, now_ns: u64, id: u64) -> bool {
        self.advance(now_ns);
        let Some(request) = self.requests.get(&id).filter(|r| r.started_ns.is_none()) else {
            return false;
        };
        let queue = request.queue;
        self.dequeue(now_ns, id);
        self.requests.remove(&id);
        self.rejected += 1;
        self.cancelled += 1;
        if let Some(at) = queue {
            self.bound_next(at);
            self.drop_if_unused(at);
        }
        self.dispatch(now_ns);
        true
    }

    /// Finishes a request. Returns `None` if it was not executing.
    pub(crate) fn finish(&mut self, now_ns: u64, id: u64) -> Option<Finished> {
        self.advance(now_ns);
        let started_ns = self.requests.get(&id)?.started_ns?;
        let request = self.requests.remove(&id)?;
        let executed_ns = now_ns.saturating_sub(started_ns);
        self.executing -= 1;
        self.mutating.1 -= u64::from(request.mutating);
        self.schemas.entry(request.schema.clone()).or_default().executing -= 1;
        if let Some(at) = request.queue
            && let Some(queue) = self.queues.get_mut(&at)
        {
            queue.executing -= 1;
            // Correct the queue's virtual time by the difference between the estimated and real service times.
            let guess = SeatSeconds::of(request.estimate.initial_seats as f64, SERVICE_NS - executed_ns as f64);
            queue.next_dispatch_r = queue.next_dispatch_r - guess;
            self.bound_next(at);
        }
        let lingering = Lingering {
            schema: request.schema,
            seats: request.estimate.max_seats(),
            queue: request.queue,
        };
        let latency_ns = request.estimate.additional_latency_ns;
        let releases_ns = (latency_ns > 0).then(|| now_ns.saturating_add(latency_ns));
        match releases_ns {
            Some(at) => drop(self.lingering.insert((at, id), lingering)),
            None => self.release(now_ns, &lingering),
        }
        self.update_metrics(now_ns);
        self.dispatch(now_ns);
        Some(Finished {
            executed_ns,
            releases_ns,
        })
    }

    fn release(&mut self, now_ns: u64, lingering: &Lingering) {
        self.seats_in_use -= lingering.seats;
        self.schemas.entry(lingering.schema.clone()).or_default().seats_in_use -= lingering.seats;
        if let Some(at) = lingering.queue {
            if let Some(queue) = self.queues.get_mut(&at) {
                queue.seats_in_use -= lingering.seats;
            }
            self.drop_if_unused(at);
        }
        self.update_metrics(now_ns);
    }

    /// Advances virtual time, and releases the lingering seats that are due.
    pub(crate) fn advance(&mut self, now_ns: u64) {
        while let Some((&(at, id), _)) = self.lingering.first_key_value() {
            if at > now_ns {
                break;
            }
            self.sync(at);
            if let Some(lingering) = self.lingering.remove(&(at, id)) {
                self.release(at.max(self.synced_ns), &lingering);
            }
            self.dispatch(at.max(self.synced_ns));
        }
        self.sync(now_ns);
    }

    fn sync(&mut self, now_ns: u64) {
        let passed_ns = now_ns.saturating_sub(self.synced_ns);
        self.synced_ns = self.synced_ns.max(now_ns);
        let active = self.queues.values().filter(|queue| queue.is_active()).count();
        if active == 0 || passed_ns == 0 {
            return;
        }
        let wanted: u64 = self.queues.values().map(|q| q.seats_in_use + q.seats_waiting).sum();
        let rate = wanted.min(self.limit) as f64 / active as f64;
        self.current_r = self.current_r + SeatSeconds::of(rate, passed_ns as f64);
        self.gauges.current_r = self.current_r.to_f64();
    }

    /// Keeps a request's virtual start time from preceding its arrival, so that a queue cannot save up unused capacity.
    fn bound_next(&mut self, at: u32) {
        let Some(queue) = self.queues.get_mut(&at) else { return };
        if let Some(oldest) = queue.waiting.front().and_then(|id| self.requests.get(id)) {
            queue.next_dispatch_r = queue.next_dispatch_r.max(oldest.arrival_r);
        }
    }

    fn drop_if_unused(&mut self, at: u32) {
        if self
            .queues
            .get(&at)
            .is_some_and(|q| !q.is_active() && q.seats_in_use == 0)
        {
            self.queues.remove(&at);
        }
    }

    fn update_metrics(&mut self, now_ns: u64) {
        let demand = (self.seats_in_use + self.seats_waiting + self.seats_held_back) as f64;
        // A client gets half of a level, so the level needs twice the seats that would satisfy it.
        let factor = if self.seats_held_back > 0 { 2.0 } else { 1.0 };
        self.demand.set(now_ns, factor * demand);
        self.timed_demand.set(now_ns, demand);
        self.timed_seats.set(now_ns, self.seats_in_use as f64);
        self.timed_waiting.set(now_ns, self.waiting as f64);
        self.timed_executing.set(now_ns, self.executing as f64);
    }

    /// Drops the gauges of deleted FlowSchemas.
    pub(crate) fn retain_schemas(&mut self, keep: impl Fn(&str) -> bool) {
        self.schemas
            .retain(|name, gauges| keep(name) || *gauges != SchemaGauges::default());
        self.gauges.no_accommodation.retain(|name, _| keep(name));
    }
}
