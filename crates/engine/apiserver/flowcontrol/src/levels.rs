//! The APF controller: classifies requests into priority levels, and adjusts borrowing between the levels.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::allocate::{AllocationInput, allocate};
use crate::classify::RequestDigest;
use crate::config::{
    CATCH_ALL, Discipline, EXEMPT, FlowSchema, NamedObject, PriorityLevel, mandatory_level, mandatory_schema,
};
use crate::demand::{IntegratorResults, TimingHistogram, TimingKind};
use crate::queues::{Admission, Arrival, Finished, QueueSet, Rejection, RequestInfo};
use crate::work::WorkEstimate;

/// Interval between borrowing adjustments, in nanoseconds.
pub const ADJUSTMENT_PERIOD_NS: u64 = 10_000_000_000;

/// Smoothing coefficient of seat demand per adjustment. It gives a half-life of five minutes.
const SMOOTHING: f64 = 0.977;
/// Maximum fraction of a level's seats that one request may occupy.
const REQUEST_SEATS_FRACTION_MAX: f64 = 0.15;
/// Maximum number of missed adjustments applied after a pause. Older demand has no weight left.
const MISSED_ADJUSTMENTS_MAX: u64 = 2_000;

/// The result of classifying a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Classification {
    /// Name of the FlowSchema.
    pub schema: Arc<str>,
    /// UID of the FlowSchema, empty if it is synthesized.
    pub schema_uid: Arc<str>,
    /// Name of the priority level.
    pub level: Arc<str>,
    /// UID of the priority level, empty if it is synthesized.
    pub level_uid: Arc<str>,
    /// True if the level is exempt.
    pub exempt: bool,
    /// Maximum seats per request, or 0 if the level sets no maximum.
    pub seats_max: u64,
    /// The flow distinguisher.
    pub distinguisher: String,
    hash: u64,
}

/// The outcome of starting a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartOutcome {
    /// The request with this ID is dispatched.
    Executing(u64),
    /// The request with this ID is queued. The second field is the length of its queue.
    Waiting(u64, usize),
    /// The request is rejected.
    Rejected(Rejection),
}

/// A level's seat demand and target at the last adjustment.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct DemandStats {
    /// Maximum seat demand.
    pub high_watermark: u64,
    /// Time-weighted mean of seat demand.
    pub average: f64,
    /// Standard deviation of seat demand.
    pub deviation: f64,
    /// Mean plus standard deviation, smoothed over several periods.
    pub smoothed: f64,
    /// The target number of seats.
    pub target: f64,
}

/// The state of one priority level.
#[derive(Debug)]
pub struct Level {
    /// The level's configuration.
    pub config: PriorityLevel,
    pub(crate) queues: QueueSet,
    /// True if the level was deleted, and is removed when its last request finishes.
    pub quiescing: bool,
    /// The nominal concurrency limit.
    pub nominal: u64,
    /// Minimum seats: the nominal limit less the lendable seats.
    pub lower: u64,
    /// Maximum seats, including borrowed ones.
    pub upper: u64,
    /// The current concurrency limit.
    pub current: u64,
    /// Maximum seats per request, or 0 for no maximum.
    pub seats_max: u64,
    /// Seat demand at the last adjustment.
    pub adjusted: DemandStats,
}

impl Level {
    fn new(now_ns: u64, config: PriorityLevel) -> Self {
        Self {
            queues: QueueSet::new(now_ns, config.discipline),
            config,
            quiescing: false,
            nominal: 0,
            lower: 0,
            upper: 0,
            current: 0,
            seats_max: 0,
            adjusted: DemandStats::default(),
        }
    }

    /// Returns the fair queuing gauges.
    pub fn gauges(&self) -> &crate::queues::Gauges {
        &self.queues.gauges
    }

    /// Returns the gauges of each FlowSchema.
    pub fn schemas(&self) -> impl Iterator<Item = (&str, crate::queues::SchemaGauges)> {
        self.queues.schemas.iter().map(|(name, gauges)| (&**name, *gauges))
    }

    /// Returns the timing histograms of seat demand, seats in use, waiting requests and executing requests.
    pub fn timed(&self) -> [&TimingHistogram; 4] {
        let queues = &self.queues;
        [
            &queues.timed_demand,
            &queues.timed_seats,
            &queues.timed_waiting,
            &queues.timed_executing,
        ]
    }

    /// Returns the level's minimum allocation at the next adjustment.
    fn least(&self) -> u64 {
        let wanted = self.adjusted.high_watermark;
        match self.config.discipline {
            Discipline::Exempt => self.lower.max(wanted),
            Discipline::Reject | Discipline::Queue(_) => self.lower.max(self.nominal.min(wanted)),
        }
    }

    fn observe(&mut self, seen: IntegratorResults, periods: u64) {
        let stats = &mut self.adjusted;
        stats.high_watermark = seen.max.round() as u64;
        if seen.seconds <= 0.0 {
            return;
        }
        stats.average = seen.average;
        stats.deviation = seen.deviation;
        let envelope = seen.average + seen.deviation;
        let keep = SMOOTHING.powf(periods.max(1) as f64);
        stats.smoothed = envelope.max(keep * stats.smoothed + (1.0 - keep) * envelope);
    }
}

/// The priority levels and FlowSchemas of an API server.
#[derive(Debug)]
pub struct Levels {
    /// The server's total concurrency limit.
    total: u64,
    schemas: Vec<Schema>,
    levels: BTreeMap<Arc<str>, Level>,
    /// The most recently configured levels.
    configured: Vec<PriorityLevel>,
    nominal_sum: u64,
    adjusted_ns: u64,
    fair_fraction: f64,
    next_id: u64,
    /// Histograms of read-only and mutating requests, in the order of [`Levels::read_write`].
    read_write: [TimingHistogram; 4],
}

#[derive(Debug)]
struct Schema {
    config: FlowSchema,
    name: Arc<str>,
    uid: Arc<str>,
    level: Arc<str>,
}

impl Levels {
    /// Creates a controller with only the mandatory levels, and a total concurrency limit of `total`.
    pub fn new(now_ns: u64, total: u64) -> Self {
        let timed = || TimingHistogram::new(TimingKind::ReadWrite, now_ns);
        let mut levels = Self {
            total,
            schemas: Vec::new(),
            levels: BTreeMap::new(),
            configured: Vec::new(),
            nominal_sum: 0,
            adjusted_ns: now_ns,
            fair_fraction: 0.0,
            next_id: 0,
            read_write: [timed(), timed(), timed(), timed()],
        };
        levels.configure(now_ns, Vec::new(), Vec::new());
        levels
    }

    /// Iterates over the levels in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Level)> {
        self.levels.iter().map(|(name, level)| (&**name, level))
    }

    /// Returns true if the level exists.
    pub fn has(&self, level: &str) -> bool {
        self.levels.contains_key(level)
    }

    /// Returns the multiple of their targets that the levels were allocated at the last adjustment.
    pub fn fair_fraction(&self) -> f64 {
        self.fair_fraction
    }

    /// Returns the server-wide timing histograms, in this order: waiting read-only, waiting mutating, executing
    /// read-only, executing mutating.
    pub fn read_write(&self) -> &[TimingHistogram; 4] {
        &self.read_write
    }

    /// Returns the numbers of waiting read-only and mutating requests.
    pub fn waiting(&self) -> (u64, u64) {
        let (mut all, mut mutating) = (0, 0);
        for level in self.levels.values() {
            all += level.queues.waiting;
            mutating += level.queues.mutating.0;
        }
        (all - mutating, mutating)
    }

    /// Returns the numbers of executing read-only and mutating requests.
    pub fn executing(&self) -> (u64, u64) {
        let (mut all, mut mutating) = (0, 0);
        for level in self.levels.values() {
            all += level.queues.executing;
            mutating += level.queues.mutating.1;
        }
        (all - mutating, mutating)
    }

    /// Applies a new configuration. Dangling schemas match nothing, deleted levels remain until their last request
    /// finishes, and missing mandatory objects are synthesized.
    pub fn configure(&mut self, now_ns: u64, levels: Vec<PriorityLevel>, schemas: Vec<FlowSchema>) {
        self.configured.clone_from(&levels);
        let mut mandatory = Vec::new();
        for name in [EXEMPT, CATCH_ALL] {
            if !levels.iter().any(|level| level.name() == name)
                && let Some(level) = synthesize(name, mandatory_level(name)).and_then(|o| PriorityLevel::parse(&o))
            {
                mandatory.push(level);
            }
        }
        let mut desired: BTreeMap<Arc<str>, PriorityLevel> = BTreeMap::new();
        for level in levels.into_iter().chain(mandatory) {
            desired.insert(level.name().into(), level);
        }
        self.take_schemas(schemas, &desired);
        self.levels.retain(|name, level| {
            level.quiescing = !desired.contains_key(name);
            !level.quiescing || !level.queues.is_idle()
        });
        for (name, config) in desired {
            match self.levels.get_mut(&name) {
                Some(level) => {
                    if level.config.discipline != config.discipline {
                        level.queues.configure(now_ns, config.discipline);
                    }
                    level.config = config;
                }
                None => drop(self.levels.insert(name, Level::new(now_ns, config))),
            }
        }
        let names: Vec<Arc<str>> = self.schemas.iter().map(|schema| schema.name.clone()).collect();
        for level in self.levels.values_mut() {
            level
                .queues
                .retain_schemas(|name| names.iter().any(|one| **one == *name));
        }
        self.update_nominal_limits(now_ns);
    }

    fn take_schemas(&mut self, mut schemas: Vec<FlowSchema>, levels: &BTreeMap<Arc<str>, PriorityLevel>) {
        schemas.retain(|schema| levels.contains_key(schema.level()));
        schemas.sort_by(|a, b| a.rank().cmp(&b.rank()));
        let synthesized = |name: &str| {
            let missing = !schemas.iter().any(|schema| schema.name() == name);
            let object = missing.then(|| synthesize(name, mandatory_schema(name))).flatten()?;
            FlowSchema::parse(&object)
        };
        let (first, last) = (synthesized(EXEMPT), synthesized(CATCH_ALL));
        let all = first.into_iter().chain(schemas).chain(last);
        self.schemas = all
            .map(|config| Schema {
                name: config.name().into(),
                uid: config.uid().into(),
                level: config.level().into(),
                config,
            })
            .collect();
    }

    /// Computes the nominal limits from the shares, then adjusts borrowing.
    fn update_nominal_limits(&mut self, now_ns: u64) {
        let shares: u64 = self.levels.values().map(|level| u64::from(level.config.shares)).sum();
        let (mut executing, mut waiting) = (0, 0_u64);
        for level in self.levels.values_mut() {
            let config = &level.config;
            let percent = |of: u64, percent: u32| (of as f64 * f64::from(percent) / 100.0).round() as u64;
            let nominal = (self.total * u64::from(config.shares)).div_ceil(shares.max(1));
            let lendable = percent(nominal, config.lendable_percent);
            let borrowed = match (config.discipline, config.borrowing_limit_percent) {
                (Discipline::Reject | Discipline::Queue(_), Some(limit)) => percent(nominal, limit),
                _ => self.total,
            };
            let is_new = level.upper == 0 && level.current == 0;
            (level.nominal, level.lower, level.upper) = (nominal, nominal - lendable, nominal + borrowed);
            executing += nominal;
            if let Discipline::Queue(queuing) = config.discipline {
                waiting += u64::from(queuing.queues) * u64::from(queuing.queue_length_limit);
                let part = (nominal as f64 * REQUEST_SEATS_FRACTION_MAX).ceil() as u64;
                level.seats_max = part.min(nominal / u64::from(queuing.hand_size)).max(1);
            } else {
                level.seats_max = 0;
            }
            if is_new {
                level.current = nominal - lendable / 2;
            }
        }
        self.nominal_sum = executing;
        for (timed, limit) in self.read_write.iter_mut().zip([waiting, waiting, executing, executing]) {
            timed.set_denominator(now_ns, limit as f64);
        }
        self.adjust_borrowing(now_ns, 1);
    }

    /// Returns the time of the next borrowing adjustment.
    pub fn adjusts_at_ns(&self) -> u64 {
        self.adjusted_ns.saturating_add(ADJUSTMENT_PERIOD_NS)
    }

    /// Adjusts borrowing if an adjustment is due.
    pub fn adjust(&mut self, now_ns: u64) {
        if now_ns >= self.adjusts_at_ns() {
            let periods = (now_ns - self.adjusted_ns) / ADJUSTMENT_PERIOD_NS;
            self.adjusted_ns = now_ns;
            self.adjust_borrowing(now_ns, periods.min(MISSED_ADJUSTMENTS_MAX));
        }
    }

    /// Reallocates all seats by recent demand, within each level's bounds.
    fn adjust_borrowing(&mut self, now_ns: u64, periods: u64) {
        let mut remaining = self.nominal_sum as f64;
        let (mut lower_sum, mut least_sum) = (0.0, 0.0);
        let mut claims = Vec::with_capacity(self.levels.len());
        for level in self.levels.values_mut() {
            level.queues.advance(now_ns);
            let seen = level.queues.demand.take(now_ns);
            level.observe(seen, periods);
            let least = level.least();
            level.adjusted.target = (least as f64).max(level.adjusted.smoothed);
            if level.config.discipline == Discipline::Exempt {
                remaining -= least as f64;
                continue;
            }
            lower_sum += level.lower as f64;
            least_sum += least as f64;
            claims.push(AllocationInput {
                target: level.adjusted.target,
                lower: least as f64,
                upper: level.upper as f64,
            });
        }
        // Exempt levels get their full demand. Only the remainder is allocated.
        let divided = (remaining > least_sum)
            .then(|| allocate(self.nominal_sum as f64, &claims))
            .flatten();
        self.fair_fraction = divided.as_ref().map_or(0.0, |(_, fair)| *fair);
        let mut parts = divided.into_iter().flat_map(|(parts, _)| parts);
        let default_denominator = (self.total / 10).max(1);
        for level in self.levels.values_mut() {
            let (least, lower) = (level.least(), level.lower);
            let current = if level.config.discipline == Discipline::Exempt {
                least
            } else if remaining <= lower_sum {
                lower
            } else if remaining <= least_sum {
                let part = (remaining - lower_sum) / (least_sum - lower_sum);
                lower + ((least - lower) as f64 * part).round() as u64
            } else {
                parts.next().map_or(level.current, |part| part.round() as u64)
            };
            level.current = current;
            let denominator = if current > 0 { current } else { default_denominator };
            level.queues.set_limit(now_ns, current, denominator);
        }
    }

    /// Returns the FlowSchema and priority level of a request.
    pub fn classify(&self, digest: &RequestDigest<'_>) -> Classification {
        let found = self.schemas.iter().find(|schema| schema.config.matches(digest));
        self.classified(found.or_else(|| self.schema(CATCH_ALL)), digest)
    }

    /// Classifies a request as exempt, regardless of its user.
    pub fn classify_exempt(&self, digest: &RequestDigest<'_>) -> Classification {
        self.classified(self.schema(EXEMPT), digest)
    }

    fn schema(&self, name: &str) -> Option<&Schema> {
        self.schemas.iter().find(|schema| &*schema.name == name)
    }

    fn classified(&self, schema: Option<&Schema>, digest: &RequestDigest<'_>) -> Classification {
        // The mandatory schemas and levels always exist, so the lookups below succeed.
        let level_name = schema.map_or_else(|| CATCH_ALL.into(), |schema| schema.level.clone());
        let level = self.levels.get(&level_name);
        let queued = level.is_some_and(|l| matches!(l.config.discipline, Discipline::Queue(q) if q.queues > 1));
        let distinguisher = match schema {
            Some(schema) if queued => schema.config.distinguisher(digest),
            _ => "",
        };
        Classification {
            // The hash only chooses among queues.
            hash: schema
                .filter(|_| queued)
                .map_or(0, |schema| schema.config.flow_hash(distinguisher)),
            distinguisher: distinguisher.to_owned(),
            schema: schema.map_or_else(|| CATCH_ALL.into(), |schema| schema.name.clone()),
            schema_uid: schema.map_or_else(|| "".into(), |schema| schema.uid.clone()),
            level_uid: level.map_or_else(|| "".into(), |level| level.config.uid().into()),
            exempt: level.is_none_or(|level| level.config.discipline == Discipline::Exempt),
            seats_max: level.map_or(0, |level| level.seats_max),
            level: level_name,
        }
    }

    /// Starts a request, which is dispatched, queued or rejected.
    pub fn start(
        &mut self,
        now_ns: u64,
        classified: &Classification,
        digest: &RequestDigest<'_>,
        estimate: WorkEstimate,
    ) -> StartOutcome {
        self.adjust(now_ns);
        let id = self.next_id;
        self.next_id += 1;
        let api_version = match digest.group {
            "" => digest.version.to_owned(),
            group => format!("{group}/{}", digest.version),
        };
        let arrival = Arrival {
            id,
            schema: classified.schema.clone(),
            hash: classified.hash,
            estimate,
            mutating: !matches!(digest.verb, "get" | "list" | "watch" | "proxy"),
            info: RequestInfo {
                distinguisher: classified.distinguisher.clone(),
                user: digest.user.into(),
                verb: digest.verb.into(),
                path: digest.path.into(),
                namespace: digest.namespace.into(),
                name: digest.name.into(),
                api_version,
                resource: digest.resource.into(),
                subresource: digest.subresource.into(),
            },
        };
        let Some(level) = self.levels.get_mut(&classified.level) else {
            // The level was removed after the request was classified.
            return StartOutcome::Rejected(Rejection::ConcurrencyLimit);
        };
        let admission = level.queues.start(now_ns, arrival);
        self.update_metrics(now_ns);
        match admission {
            Admission::Executing => StartOutcome::Executing(id),
            Admission::Waiting(length) => StartOutcome::Waiting(id, length),
            Admission::Rejected(why) => StartOutcome::Rejected(why),
        }
    }

    /// Counts `seats` more as a level's demand, for a request that waits for its client's limit before it can
    /// [start](Self::start). A negative number ends that.
    pub fn hold_back(&mut self, now_ns: u64, level: &str, seats: i64) {
        self.adjust(now_ns);
        if let Some(level) = self.levels.get_mut(level) {
            level.queues.hold_back(now_ns, seats);
        }
    }

    /// Removes a request from its queue. Returns true if it was still waiting.
    pub fn cancel(&mut self, now_ns: u64, level: &str, id: u64) -> bool {
        let cancelled = self.levels.get_mut(level).is_some_and(|l| l.queues.cancel(now_ns, id));
        self.update_metrics(now_ns);
        self.reap(now_ns, level);
        cancelled
    }

    /// Finishes an executing request.
    pub fn finish(&mut self, now_ns: u64, level: &str, id: u64) -> Option<Finished> {
        let finished = self.levels.get_mut(level)?.queues.finish(now_ns, id);
        self.update_metrics(now_ns);
        self.reap(now_ns, level);
        finished
    }

    /// Advances the time: releases seats whose additional latency has passed, and adjusts borrowing if that is due.
    pub fn advance(&mut self, now_ns: u64) {
        self.adjust(now_ns);
        for level in self.levels.values_mut() {
            level.queues.advance(now_ns);
        }
        self.update_metrics(now_ns);
    }

    /// Returns the next time at which lingering seats are released in a level that has waiting requests.
    pub fn releases_at_ns(&self) -> Option<u64> {
        let waited_for = self.levels.values().filter(|level| level.queues.waiting > 0);
        waited_for.filter_map(|level| level.queues.next_release_ns()).min()
    }

    /// Returns the IDs of the queued requests dispatched since the last call.
    pub fn take_ready(&mut self) -> Vec<u64> {
        self.levels
            .values_mut()
            .flat_map(|level| level.queues.take_ready())
            .collect()
    }

    fn reap(&mut self, now_ns: u64, level: &str) {
        let over = |level: &Level| level.quiescing && level.queues.is_idle();
        if self.levels.get(level).is_some_and(over) {
            self.levels.remove(level);
            self.update_nominal_limits(now_ns);
        }
    }

    fn update_metrics(&mut self, now_ns: u64) {
        let mut all = [0_u64; 4];
        for level in self.levels.values() {
            let queues = &level.queues;
            all[0] += queues.waiting - queues.mutating.0;
            all[1] += queues.mutating.0;
            all[2] += queues.executing - queues.mutating.1;
            all[3] += queues.mutating.1;
        }
        for (timed, count) in self.read_write.iter_mut().zip(all) {
            timed.set(now_ns, count as f64);
        }
    }
}

fn synthesize(name: &str, spec: Option<Value>) -> Option<Value> {
    Some(json!({"metadata": {"name": name}, "spec": spec?}))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(name: &str, shares: u32, lendable: u32, response: Value) -> PriorityLevel {
        let limited = json!({
            "nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response,
        });
        PriorityLevel::parse(&json!({
            "metadata": {"name": name, "uid": format!("uid-{name}")},
            "spec": {"type": "Limited", "limited": limited},
        }))
        .expect("a level")
    }

    fn queue() -> Value {
        json!({"type": "Queue", "queuing": {"queues": 8, "handSize": 2, "queueLengthLimit": 90}})
    }

    fn schema(name: &str, level: &str, precedence: u32, user: &str) -> FlowSchema {
        FlowSchema::parse(&json!({
            "metadata": {"name": name, "uid": format!("uid-{name}")},
            "spec": {
                "priorityLevelConfiguration": {"name": level},
                "matchingPrecedence": precedence,
                "distinguisherMethod": {"type": "ByUser"},
                "rules": [{
                    "subjects": [{"kind": "User", "user": {"name": user}}],
                    "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
                }],
            },
        }))
        .expect("a schema")
    }

    fn digest(user: &str) -> RequestDigest<'_> {
        RequestDigest {
            user,
            verb: "get",
            path: "/x",
            ..RequestDigest::default()
        }
    }

    #[test]
    fn lowest_precedence_wins_and_dangling_schemas_are_ignored() {
        let mut levels = Levels::new(0, 100);
        assert_eq!(&*levels.classify(&digest("a")).level, CATCH_ALL);
        let schemas = vec![
            schema("late", "l", 500, "*"),
            schema("early", "l", 400, "a"),
            schema("also", "l", 400, "a"),
            schema("dangling", "none", 1, "a"),
        ];
        levels.configure(0, vec![level("l", 10, 0, queue())], schemas);
        let found = levels.classify(&digest("a"));
        assert_eq!(
            (&*found.schema, &*found.schema_uid, &*found.level_uid),
            ("also", "uid-also", "uid-l")
        );
        assert_eq!(found.distinguisher, "a");
        assert_eq!(&*levels.classify(&digest("b")).schema, "late");
        let masters = ["system:masters".to_owned()];
        let found = levels.classify(&RequestDigest {
            groups: &masters,
            ..digest("m")
        });
        assert_eq!((&*found.schema, found.exempt), (EXEMPT, true));
    }

    #[test]
    fn seats_are_divided_by_shares() {
        let mut levels = Levels::new(0, 600);
        let all = vec![level("a", 40, 50, queue()), level("b", 15, 0, queue())];
        levels.configure(0, all, Vec::new());
        let of = |name: &str| {
            levels
                .iter()
                .find(|(n, _)| *n == name)
                .map(|(_, l)| (l.nominal, l.lower, l.upper))
        };
        // Shares are 40 + 15 + 5 of catch-all + 0 of exempt.
        assert_eq!(of("a"), Some((400, 200, 1000)));
        assert_eq!(of("b"), Some((150, 150, 750)));
        assert_eq!(of(CATCH_ALL), Some((50, 50, 650)));
        assert_eq!(of(EXEMPT), Some((0, 0, 600)));
    }

    #[test]
    fn idle_level_lends_seats_and_reclaims_them() {
        let mut levels = Levels::new(0, 100);
        let all = vec![level("a", 45, 80, queue()), level("b", 50, 80, queue())];
        levels.configure(0, all, vec![schema("s", "a", 1, "*")]);
        let found = levels.classify(&digest("u"));
        let mut now = 0;
        for _ in 0..100 {
            levels.start(now, &found, &digest("u"), WorkEstimate::ONE);
        }
        for _ in 0..3 {
            now += ADJUSTMENT_PERIOD_NS;
            levels.advance(now);
        }
        let current =
            |levels: &Levels, name: &str| levels.iter().find(|(n, _)| *n == name).map_or(0, |(_, l)| l.current);
        assert!(current(&levels, "a") > 60, "{}", current(&levels, "a"));
        assert!(current(&levels, "b") < 30, "{}", current(&levels, "b"));
        // The level reclaims its seats at the first adjustment after its demand returns.
        levels.configure(now, levels.configured.clone(), vec![schema("s", "b", 1, "*")]);
        let found = levels.classify(&digest("u"));
        for _ in 0..60 {
            levels.start(now, &found, &digest("u"), WorkEstimate::ONE);
        }
        levels.advance(now + ADJUSTMENT_PERIOD_NS);
        assert!(current(&levels, "b") >= 40, "{}", current(&levels, "b"));
    }

    #[test]
    fn requests_that_wait_for_their_client_reclaim_seats() {
        let mut levels = Levels::new(0, 100);
        let all = vec![level("a", 45, 90, queue()), level("b", 50, 0, queue())];
        levels.configure(0, all, vec![schema("s", "a", 1, "*")]);
        let current = |levels: &Levels| levels.iter().find(|(name, _)| *name == "a").unwrap().1.current;
        levels.advance(ADJUSTMENT_PERIOD_NS);
        assert!(current(&levels) < 20, "{}", current(&levels));
        levels.hold_back(ADJUSTMENT_PERIOD_NS, "a", 20);
        levels.advance(2 * ADJUSTMENT_PERIOD_NS);
        assert!(current(&levels) >= 40, "{}", current(&levels));
        levels.hold_back(2 * ADJUSTMENT_PERIOD_NS, "a", -20);
        levels.advance(3 * ADJUSTMENT_PERIOD_NS);
        levels.advance(1_000 * ADJUSTMENT_PERIOD_NS);
        assert!(current(&levels) < 20, "{}", current(&levels));
    }

    #[test]
    fn deleted_level_remains_until_its_requests_finish() {
        let mut levels = Levels::new(0, 10);
        levels.configure(0, vec![level("l", 10, 0, queue())], vec![schema("s", "l", 1, "*")]);
        let found = levels.classify(&digest("u"));
        let StartOutcome::Executing(id) = levels.start(0, &found, &digest("u"), WorkEstimate::ONE) else {
            panic!("a seat is free");
        };
        levels.configure(5, Vec::new(), Vec::new());
        assert!(levels.iter().any(|(name, level)| name == "l" && level.quiescing));
        assert_eq!(&*levels.classify(&digest("u")).level, CATCH_ALL);
        assert!(levels.finish(9, "l", id).is_some());
        assert!(!levels.has("l"));
        assert_eq!(levels.finish(9, "l", id), None);
    }

    #[test]
    fn level_without_queues_rejects_over_its_limit() {
        let mut levels = Levels::new(0, 2);
        levels.configure(
            0,
            vec![level("l", 95, 0, json!({"type": "Reject"}))],
            vec![schema("s", "l", 1, "*")],
        );
        let found = levels.classify(&digest("u"));
        let mut start = || levels.start(0, &found, &digest("u"), WorkEstimate::ONE);
        assert!(matches!(start(), StartOutcome::Executing(_)));
        assert!(matches!(start(), StartOutcome::Executing(_)));
        assert_eq!(start(), StartOutcome::Rejected(Rejection::ConcurrencyLimit));
    }
}
