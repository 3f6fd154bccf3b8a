//! Metrics of the format level, alarms and snapshots.

use engenho_backup::LastSnapshot;
use prometheus::proto::MetricType;
use revoada::Status;

use super::Families;

pub(super) fn collect(out: &mut Families, status: &Status, snapshot: &LastSnapshot) {
    out.gauge(
        "engenho_format_level",
        "Data format level of the cluster.",
        status.format_level as f64,
    );
    // Each kind has a series even while its count is zero.
    let alarms = revoada::Alarm::KINDS.map(|kind| {
        let count = status.alarms.iter().filter(|alarm| alarm.kind == kind).count();
        (kind, count as f64)
    });
    out.labelled(
        "engenho_alarms",
        "Number of active alarms, by kind, as shown by `engenho status`.",
        MetricType::GAUGE,
        "kind",
        alarms,
    );
    out.gauge(
        "engenho_snapshot_last_success_timestamp_seconds",
        "Unix time of this member's last successful snapshot, or 0 if there is none.",
        snapshot.last.as_ref().map_or(0, |saved| saved.created_ms / 1_000) as f64,
    );
    out.gauge(
        "engenho_snapshot_failed",
        "1 if this member's latest automatic snapshot failed, otherwise 0.",
        f64::from(snapshot.error.is_some()),
    );
}
