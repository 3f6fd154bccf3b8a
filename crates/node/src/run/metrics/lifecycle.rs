//! Metrics of the format level, alarms, snapshots and task panics.

use std::collections::BTreeMap;

use engenho_backup::LastSnapshot;
use prometheus::proto::MetricType;
use revoada::{Alarm, Status};

use super::Families;

/// The kinds of alarms that `engenho status` adds to those of the distribution layer.
const SNAPSHOT_FAILED: &str = "SnapshotFailed";
const WITNESS_REFUSED: &str = "WitnessRefused";

/// `others` are the alarms of the chain's outside witnesses, of the cluster's settings and of volume backups.
pub(super) fn collect(out: &mut Families, status: &Status, snapshot: &LastSnapshot, others: &[Alarm]) {
    out.gauge(
        "engenho_format_level",
        "Data format level of the cluster.",
        status.format_level as f64,
    );
    out.labelled(
        "engenho_alarms",
        "Number of active alarms, by kind, as shown by `engenho status`.",
        MetricType::GAUGE,
        "kind",
        count_alarms(status.alarms.iter().chain(others), snapshot),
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

/// Returns the number of alarms by kind. A known kind has an entry even while its count is zero.
fn count_alarms<'a>(alarms: impl Iterator<Item = &'a Alarm>, snapshot: &LastSnapshot) -> BTreeMap<&'a str, f64> {
    let mut counts: BTreeMap<&'a str, f64> = BTreeMap::new();
    for kind in Alarm::kinds()
        .chain([WITNESS_REFUSED, crate::settings::ALARM])
        .chain(engenho_volume_backup::cluster::ALARM_KINDS)
    {
        counts.insert(kind, 0.0);
    }
    counts.insert(SNAPSHOT_FAILED, f64::from(snapshot.error.is_some()));
    for alarm in alarms {
        *counts.entry(alarm.kind.as_str()).or_default() += 1.0;
    }
    counts
}

pub(super) fn collect_task_panics(out: &mut Families) {
    let counts = foundation::task::panic_counts();
    out.labelled(
        "engenho_task_panics_total",
        "Number of panics in supervised tasks, by task.",
        MetricType::COUNTER,
        "task",
        counts.into_iter().map(|(task, count)| (task, count as f64)),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_alarm_kinds_have_a_series_without_an_alarm() {
        let counts = count_alarms(std::iter::empty(), &LastSnapshot::default());
        for kind in Alarm::kinds().chain(["SnapshotFailed", "WitnessRefused"]) {
            assert_eq!(counts.get(kind), Some(&0.0), "{kind}");
        }
    }

    #[test]
    fn alarms_of_every_kind_are_counted() {
        let kinds = ["DiskFull", "WitnessRefused", "WitnessRefused", "Unlisted"];
        let alarms = kinds.map(|kind| Alarm::new(kind, String::new()));
        let snapshot = LastSnapshot {
            last: None,
            error: Some("no space".to_owned()),
        };
        let mut counts = count_alarms(alarms.iter(), &snapshot);
        counts.retain(|_, count| *count > 0.0);
        let expected = [
            ("DiskFull", 1.0),
            ("SnapshotFailed", 1.0),
            ("Unlisted", 1.0),
            ("WitnessRefused", 2.0),
        ];
        assert_eq!(counts, BTreeMap::from(expected));
    }
}
