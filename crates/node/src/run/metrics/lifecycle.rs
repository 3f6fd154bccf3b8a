//! Metrics of the format level, findings, snapshots and task panics.

use std::collections::BTreeMap;

use engenho_admin::findings::is_alarm;
use engenho_backup::LastSnapshot;
use foundation::finding::Finding;
use prometheus::proto::MetricType;
use revoada::Status;
use revoada_core::health::Cause;

use super::Families;

/// The alarms that have a series in `engenho_alarms` while they are not raised, besides the causes of ill health.
const ALWAYS_EXPORTED: [&str; 14] = [
    "BackupCheckFailed",
    "BackupDamaged",
    "BackupOverdue",
    "ChainForked",
    "DiskFull",
    "MemberHalted",
    "MostMembersUnhealthy",
    "PathFaulty",
    "RecoveryRefused",
    "ReplicaRebuilding",
    "SettingsDiffer",
    "SnapshotFailed",
    "StateMismatch",
    "WitnessRefused",
];

pub(super) fn collect(out: &mut Families, status: &Status, snapshot: &LastSnapshot, findings: &[Finding]) {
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
        count_alarms(findings),
    );
    out.labelled(
        "engenho_findings",
        "Number of findings that need a person, by code, as shown by `engenho status`.",
        MetricType::GAUGE,
        "code",
        count(findings.iter().filter(|finding| finding.needs_person())),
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

fn count<'a>(findings: impl Iterator<Item = &'a Finding>) -> BTreeMap<&'a str, f64> {
    let mut counts: BTreeMap<&str, f64> = BTreeMap::new();
    for finding in findings {
        *counts.entry(&finding.code).or_default() += 1.0;
    }
    counts
}

fn count_alarms(findings: &[Finding]) -> BTreeMap<&str, f64> {
    let mut counts = count(findings.iter().filter(|finding| is_alarm(finding)));
    for code in Cause::ALL.iter().map(|cause| cause.name()).chain(ALWAYS_EXPORTED) {
        counts.entry(code).or_default();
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
    fn alarms_are_counted_by_code_and_known_ones_start_at_zero() {
        let codes = ["DiskFull", "WitnessRefused", "WitnessRefused", "Unlisted", "MemberDead"];
        let mut findings = codes.map(|code| Finding::alarm(code, "", "")).to_vec();
        findings.push(Finding::warning("DiskLow", "", ""));
        let mut counts = count_alarms(&findings);
        assert_eq!([counts["SnapshotFailed"], counts["DiskStalled"]], [0.0, 0.0]);
        counts.retain(|_, count| *count > 0.0);
        let expected = [("DiskFull", 1.0), ("Unlisted", 1.0), ("WitnessRefused", 2.0)];
        assert_eq!(counts, BTreeMap::from(expected));
    }
}
