//! API Priority and Fairness metrics (`apiserver_flowcontrol_*`).

use std::time::Duration;

use engenho_flowcontrol::{Classification, Levels, Rejection};
use prometheus::proto::MetricFamily;
use prometheus::{HistogramVec, IntCounterVec};

use super::{Family, Kind, RegistryBuilder};

const DURATIONS: &[f64] = &[0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];

/// APF counters and histograms. The gauges are computed from the priority levels at scrape time.
#[derive(Clone)]
pub(crate) struct FlowMetrics {
    rejected: IntCounterVec,
    dispatched: IntCounterVec,
    waits: HistogramVec,
    executions: HistogramVec,
    lengths: HistogramVec,
    seats: HistogramVec,
    watch_counts: HistogramVec,
}

impl FlowMetrics {
    pub(crate) fn new(builder: &RegistryBuilder) -> Self {
        let labels = ["priority_level", "flow_schema"];
        let with = |label| [labels[0], labels[1], label];
        Self {
            rejected: builder.counters(
                "apiserver_flowcontrol_rejected_requests_total",
                "Number of requests rejected by APF",
                &with("reason"),
            ),
            dispatched: builder.counters(
                "apiserver_flowcontrol_dispatched_requests_total",
                "Number of requests dispatched by APF",
                &labels,
            ),
            waits: builder.histograms(
                "apiserver_flowcontrol_request_wait_duration_seconds",
                "Time that requests waited in an APF queue in seconds",
                &with("execute"),
                DURATIONS,
            ),
            executions: builder.histograms(
                "apiserver_flowcontrol_request_execution_seconds",
                "Execution time of requests in seconds (initial stage only for watches)",
                &with("type"),
                DURATIONS,
            ),
            lengths: builder.histograms(
                "apiserver_flowcontrol_request_queue_length_after_enqueue",
                "Length of an APF queue after a request was added to it",
                &labels,
                &[0.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1000.0],
            ),
            seats: builder.histograms(
                "apiserver_flowcontrol_work_estimated_seats",
                "Estimated number of APF seats per request",
                &labels,
                &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 100.0],
            ),
            watch_counts: builder.histograms(
                "apiserver_flowcontrol_watch_count_samples",
                "Number of watches that a mutating request affects",
                &labels,
                &[0.0, 1.0, 10.0, 100.0, 1000.0, 10_000.0],
            ),
        }
    }

    pub(crate) fn rejected(&self, at: &Classification, why: Rejection) {
        self.rejected
            .with_label_values(&[&*at.level, &*at.schema, why.as_str()])
            .inc();
    }

    pub(crate) fn dispatched(&self, at: &Classification) {
        self.dispatched.with_label_values(&[&*at.level, &*at.schema]).inc();
    }

    pub(crate) fn waited(&self, at: &Classification, executed: bool, took: Duration) {
        let executed = if executed { "true" } else { "false" };
        let waits = self.waits.with_label_values(&[&*at.level, &*at.schema, executed]);
        waits.observe(took.as_secs_f64());
    }

    pub(crate) fn executed(&self, at: &Classification, watch: bool, took: Duration) {
        let kind = if watch { "watch" } else { "regular" };
        let executions = self.executions.with_label_values(&[&*at.level, &*at.schema, kind]);
        executions.observe(took.as_secs_f64());
    }

    pub(crate) fn queued(&self, at: &Classification, length: usize) {
        self.lengths
            .with_label_values(&[&*at.level, &*at.schema])
            .observe(length as f64);
    }

    pub(crate) fn estimated(&self, at: &Classification, seats: u64, watches: Option<u64>) {
        self.seats
            .with_label_values(&[&*at.level, &*at.schema])
            .observe(seats as f64);
        if let Some(watches) = watches {
            let counts = self.watch_counts.with_label_values(&[&*at.level, &*at.schema]);
            counts.observe(watches as f64);
        }
    }
}

/// Returns the APF gauges and utilisation histograms as of `now_ns`.
pub(crate) fn families(levels: &Levels, now_ns: u64) -> Vec<MetricFamily> {
    let gauge = |name: &str, help: &str| Family::new(Kind::Gauge, name, help);
    let histogram = |name: &str, help: &str| Family::new(Kind::Histogram, name, help);
    let mut of_schema = [
        gauge(
            "apiserver_flowcontrol_current_inqueue_requests",
            "Number of requests in APF queues",
        ),
        gauge(
            "apiserver_flowcontrol_current_inqueue_seats",
            "Number of seats needed by the requests in APF queues",
        ),
        gauge(
            "apiserver_flowcontrol_current_executing_requests",
            "Number of executing requests (initial stage only for watches)",
        ),
        gauge(
            "apiserver_flowcontrol_current_executing_seats",
            "Number of APF seats in use",
        ),
    ];
    let mut of_level = [
        gauge(
            "apiserver_flowcontrol_nominal_limit_seats",
            "Nominal number of seats of the priority level",
        ),
        gauge(
            "apiserver_flowcontrol_lower_limit_seats",
            "Minimum number of seats of the priority level, after lending",
        ),
        gauge(
            "apiserver_flowcontrol_upper_limit_seats",
            "Maximum number of seats of the priority level, after borrowing",
        ),
        gauge(
            "apiserver_flowcontrol_current_limit_seats",
            "Current number of seats of the priority level",
        ),
        gauge(
            "apiserver_flowcontrol_demand_seats_high_watermark",
            "Peak seat demand of the priority level in the last adjustment period",
        ),
        gauge(
            "apiserver_flowcontrol_demand_seats_average",
            "Average seat demand of the priority level in the last adjustment period",
        ),
        gauge(
            "apiserver_flowcontrol_demand_seats_stdev",
            "Standard deviation of the priority level's seat demand in the last adjustment period",
        ),
        gauge(
            "apiserver_flowcontrol_demand_seats_smoothed",
            "Seat demand of the priority level, smoothed over several adjustment periods",
        ),
        gauge(
            "apiserver_flowcontrol_target_seats",
            "Target number of seats of the priority level at the last adjustment",
        ),
        gauge(
            "apiserver_flowcontrol_current_r",
            "Current virtual time R of fair queuing",
        ),
        gauge(
            "apiserver_flowcontrol_dispatch_r",
            "Virtual time R of fair queuing at the last dispatch",
        ),
        gauge(
            "apiserver_flowcontrol_latest_s",
            "Virtual start time S of the last dispatched request",
        ),
    ];
    let mut bounds = gauge(
        "apiserver_flowcontrol_next_s_bounds",
        "Minimum and maximum over the queues of the next request's virtual start time S",
    );
    let mut discounted = gauge(
        "apiserver_flowcontrol_next_discounted_s_bounds",
        "Minimum and maximum over the queues of the next request's virtual start time S, minus work in progress",
    );
    let mut narrow = Family::new(
        Kind::Counter,
        "apiserver_flowcontrol_request_dispatch_no_accommodation_total",
        "Number of times that the next request could not be dispatched for lack of seats",
    );
    let mut demand = histogram(
        "apiserver_flowcontrol_demand_seats",
        "Seat demand as a fraction of the priority level's limit, sampled every nanosecond",
    );
    let mut seats = histogram(
        "apiserver_flowcontrol_priority_level_seat_utilization",
        "Seats in use as a fraction of the priority level's limit, sampled every nanosecond",
    );
    let mut requests = histogram(
        "apiserver_flowcontrol_priority_level_request_utilization",
        "Waiting or executing requests as a fraction of the priority level's limit, sampled every nanosecond",
    );
    let mut kinds = histogram(
        "apiserver_flowcontrol_read_vs_write_current_requests",
        "Read-only or mutating requests as a fraction of the limit, sampled every nanosecond",
    );
    for (name, level) in levels.iter() {
        let label = ("priority_level", name);
        for (schema, gauges) in level.schemas() {
            let labels = [label, ("flow_schema", schema)];
            let values = [
                gauges.waiting,
                gauges.seats_waiting,
                gauges.executing,
                gauges.seats_in_use,
            ];
            for (family, value) in of_schema.iter_mut().zip(values) {
                family.value(&labels, value as f64);
            }
        }
        let (adjusted, gauges) = (&level.adjusted, level.gauges());
        let values = [
            level.nominal as f64,
            level.lower as f64,
            level.upper as f64,
            level.current as f64,
            adjusted.high_watermark as f64,
            adjusted.average,
            adjusted.deviation,
            adjusted.smoothed,
            adjusted.target,
            gauges.current_r,
            gauges.dispatch_r,
            gauges.latest_s,
        ];
        for (family, value) in of_level.iter_mut().zip(values) {
            family.value(&[label], value);
        }
        for (family, (least, most)) in [
            (&mut bounds, gauges.next_s),
            (&mut discounted, gauges.next_discounted_s),
        ] {
            family.value(&[("bound", "min"), label], least);
            family.value(&[("bound", "max"), label], most);
        }
        for (schema, count) in &gauges.no_accommodation {
            narrow.value(&[("flow_schema", schema), label], *count as f64);
        }
        let [timed_demand, timed_seats, waiting, executing] = level.timed().map(|timed| timed.at(now_ns));
        demand.ratio(&[label], &timed_demand);
        seats.ratio(&[("phase", "executing"), label], &timed_seats);
        requests.ratio(&[("phase", "waiting"), label], &waiting);
        requests.ratio(&[("phase", "executing"), label], &executing);
    }
    let phases = [
        ("waiting", "readOnly"),
        ("waiting", "mutating"),
        ("executing", "readOnly"),
        ("executing", "mutating"),
    ];
    for ((phase, kind), timed) in phases.into_iter().zip(levels.read_write()) {
        kinds.ratio(&[("phase", phase), ("request_kind", kind)], &timed.at(now_ns));
    }
    let mut fair = gauge(
        "apiserver_flowcontrol_seat_fair_frac",
        "Fair fraction of their target seats that the priority levels get",
    );
    fair.value(&[], levels.fair_fraction());
    let mut current = [
        gauge(
            "apiserver_current_inflight_requests",
            "Number of executing requests, by request kind",
        ),
        gauge(
            "apiserver_current_inqueue_requests",
            "Number of queued requests, by request kind",
        ),
    ];
    for (family, (reading, mutating)) in current.iter_mut().zip([levels.executing(), levels.waiting()]) {
        family.value(&[("request_kind", "mutating")], mutating as f64);
        family.value(&[("request_kind", "readOnly")], reading as f64);
    }
    let all = of_schema.into_iter().chain(of_level).chain(current);
    let rest = [bounds, discounted, narrow, demand, seats, requests, kinds, fair];
    all.chain(rest).filter_map(Family::done).collect()
}
