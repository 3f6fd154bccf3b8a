//! Metrics of the controllers and the scheduler, which run on the leader. They use upstream's names where those exist.

use engenho_control::{ControllerHealth, Controllers, Scheduler};
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};

use super::Families;

type Value = fn(&ControllerHealth) -> Option<u64>;

/// Name, help, type and value of the families that have one series per controller.
const FAMILIES: [(&str, &str, MetricType, Value); 6] = [
    (
        "workqueue_depth",
        "Current depth of the controller's work queue.",
        GAUGE,
        |health| Some(health.queue?.ready as u64),
    ),
    (
        "workqueue_adds_total",
        "Number of keys added to the controller's work queue.",
        COUNTER,
        |health| Some(health.queue?.added),
    ),
    (
        "workqueue_retries_total",
        "Number of keys requeued after a failed reconcile.",
        COUNTER,
        |health| Some(health.queue?.retried),
    ),
    (
        "engenho_controller_passes_total",
        "Number of successful reconciles.",
        COUNTER,
        |health| Some(health.succeeded),
    ),
    (
        "engenho_controller_failures_in_row",
        "Number of failed reconciles since the last successful one.",
        GAUGE,
        |health| Some(u64::from(health.failures_in_row)),
    ),
    (
        "engenho_controller_stuck_keys",
        "Number of objects whose reconcile has failed repeatedly.",
        GAUGE,
        |health| Some(health.stuck.len() as u64),
    ),
];

pub(super) fn collect_controllers(out: &mut Families, controllers: &Controllers) {
    let all = controllers.health();
    for (name, help, kind, value) in FAMILIES {
        let series = all
            .iter()
            .filter_map(|health| Some((health.name, value(health)? as f64)));
        out.labelled(name, help, kind, "name", series);
    }
}

pub(super) fn collect_scheduler(out: &mut Families, scheduler: &Scheduler) {
    let stats = scheduler.stats();
    let waiting = stats.waiting;
    out.labelled(
        "scheduler_pending_pods",
        "Number of pending pods, by scheduling queue.",
        GAUGE,
        "queue",
        [
            ("active", waiting.active as f64),
            ("backoff", waiting.backoff as f64),
            ("unschedulable", waiting.unschedulable as f64),
            ("gated", waiting.gated as f64),
        ],
    );
    out.labelled(
        "scheduler_schedule_attempts_total",
        "Number of attempts to schedule a pod, by result.",
        COUNTER,
        "result",
        [
            ("scheduled", stats.placed as f64),
            ("unschedulable", stats.refused as f64),
        ],
    );
}
