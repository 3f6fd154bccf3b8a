//! Metrics of volume backups.

use engenho_volume_api::backups::VolumeBackup;
use engenho_volume_backup::cluster::{Ledger, Report};
use prometheus::proto::MetricType;

use super::families::{Families, labels, sample};

/// Collects what the cluster expects of each scheduled claim. Every replica has these series.
pub(super) fn collect_deadlines(out: &mut Families, report: &Report) {
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&Ledger) -> f64| {
        let series = report.claims.iter().map(|(_, ledger)| {
            let (namespace, claim) = ledger.claim.split_once('/').unwrap_or_default();
            let mut metric = sample(MetricType::GAUGE, value(ledger));
            metric.set_label(labels(&[("namespace", namespace), ("persistentvolumeclaim", claim)]));
            metric
        });
        out.push(name, help, MetricType::GAUGE, series.collect());
    };
    gauge(
        "engenho_volume_backup_overdue",
        "1 if a claim's scheduled backup has not arrived in time, for any reason, otherwise 0.",
        &|ledger| f64::from(report.is_overdue(ledger)),
    );
    gauge(
        "engenho_volume_backup_last_verified_timestamp_seconds",
        "Unix time at which a backup of a scheduled claim was last read back whole, or 0 if none was.",
        &|ledger| ledger.verified.as_ref().map_or(0, |verified| verified.time_ms / 1_000) as f64,
    );
}

pub(super) fn collect(out: &mut Families, records: &[VolumeBackup]) {
    let mut gauge = |name: &str, help: &str, value: fn(&VolumeBackup) -> f64| {
        let series = records.iter().map(|record| {
            let (namespace, claim) = record.claim.split_once('/').unwrap_or_default();
            let mut metric = sample(MetricType::GAUGE, value(record));
            metric.set_label(labels(&[("namespace", namespace), ("persistentvolumeclaim", claim)]));
            metric
        });
        out.push(name, help, MetricType::GAUGE, series.collect());
    };
    gauge(
        "engenho_volume_backup_last_success_timestamp_seconds",
        "Unix time of a claim's last successful backup, or 0 if there is none.",
        |record| record.last.as_ref().map_or(0, |last| last.time_ms / 1_000) as f64,
    );
    gauge(
        "engenho_volume_backup_failed",
        "1 if a claim's latest backup failed, otherwise 0.",
        |record| f64::from(record.error.is_some()),
    );
    gauge(
        "engenho_volume_backup_interval_seconds",
        "Interval of a claim's scheduled backups, or 0 if it has none.",
        |record| record.interval_seconds as f64,
    );
    gauge(
        "engenho_volume_backup_size_bytes",
        "Total size of the files in a claim's last backup.",
        |record| record.last.as_ref().map_or(0, |last| last.bytes) as f64,
    );
    gauge(
        "engenho_volume_backup_duration_seconds",
        "Duration of a claim's last successful backup, without its hooks.",
        |record| record.last.as_ref().map_or(0, |last| last.duration_ms) as f64 / 1_000.0,
    );
}
