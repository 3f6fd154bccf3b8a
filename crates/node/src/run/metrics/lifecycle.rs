//! Metrics of the format level, alarms and snapshots.

use std::fmt::Write;

use engenho_backup::LastSnapshot;
use revoada::Status;

use super::gauge;

pub(super) fn render(out: &mut String, status: &Status, snapshot: &LastSnapshot) {
    gauge(
        out,
        "engenho_format_level",
        "Format level of the cluster.",
        status.format_level,
    );
    let _ = writeln!(
        out,
        "# HELP engenho_alarms Alarms that `engenho status` shows.\n# TYPE engenho_alarms gauge"
    );
    // Each kind has a series also while it is zero.
    for kind in revoada::Alarm::KINDS {
        let count = status.alarms.iter().filter(|alarm| alarm.kind == kind).count();
        let _ = writeln!(out, "engenho_alarms{{kind=\"{kind}\"}} {count}");
    }
    gauge(
        out,
        "engenho_snapshot_last_success_timestamp_seconds",
        "When this member last saved a snapshot; 0 if never.",
        snapshot.last.as_ref().map_or(0, |saved| saved.created_ms / 1_000),
    );
    gauge(
        out,
        "engenho_snapshot_failed",
        "Whether this member's latest automatic snapshot failed.",
        u8::from(snapshot.error.is_some()),
    );
}
