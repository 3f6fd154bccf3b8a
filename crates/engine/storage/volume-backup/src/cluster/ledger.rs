//! The leader's record of a claim's scheduled backups. It is an annotation of the PersistentVolume, which the claim's
//! users cannot write, and which outlives both the leader and the nodes that made the backups.

use engenho_volume_api::backups::{BackupVerification, LastBackup};
use foundation::human::{duration, rfc3339};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::orders::FIRST_DELAY_MS;

/// Key of the annotation. Its value is a [`Ledger`] as JSON.
pub(super) const ANNOTATION: &str = "engenho.io/backup-status";
pub(super) const GRACE_MS_MIN: u64 = 60_000;
const HOUR_MS: u64 = 3_600_000;

/// The deadline and state of a claim's scheduled backups. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Ledger {
    /// The claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// UID of the claim.
    pub claim_uid: String,
    /// Name of the BackupSchedule; empty for the schedule in the settings.
    pub schedule: String,
    /// Interval of that schedule.
    pub interval_seconds: u64,
    /// Time since which backups are expected.
    pub since_ms: u64,
    /// Time after which the next backup is overdue.
    pub deadline_ms: u64,
    /// The node that made the last backup, or is to make the first.
    pub node: String,
    /// The last backup.
    pub last: Option<LastBackup>,
    /// True if a check has found that backup damaged.
    pub is_damaged: bool,
    /// The last time that a backup was read back.
    pub verified: Option<BackupVerification>,
    /// While a backup is overdue or has failed, the likely cause.
    pub cause: String,
    /// Time of the latest warning Event, while there is something to warn of.
    pub warned_ms: u64,
}

impl Ledger {
    /// Reads the annotation, unless it is that of an earlier claim.
    pub(super) fn of(volume: &PersistentVolume) -> Option<Self> {
        let ledger: Self = serde_json::from_str(volume.annotations().get(ANNOTATION)?).ok()?;
        let owner = volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_ref()?;
        (ledger.claim_uid == *owner).then_some(ledger)
    }

    /// Reads the annotation, unless the volume's claim has been deleted.
    pub(super) fn current(volume: &PersistentVolume) -> Option<Self> {
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        Self::of(volume).filter(|_| !matches!(phase, Some("Released" | "Failed")))
    }

    /// Returns a sentence on an overdue backup, without its cause.
    pub(super) fn describe_delay(&self) -> String {
        let interval = duration(self.interval_seconds.saturating_mul(1_000));
        let since = self.last.as_ref().map_or(self.since_ms, |last| last.time_ms);
        format!(
            "claim {} has had no backup since {}, although one is due every {interval}",
            self.claim,
            rfc3339(since)
        )
    }
}

/// Returns the time after which a backup is overdue. The grace period covers retries, the queue and the transfer.
pub(super) fn deadline_ms(interval_ms: u64, since_ms: u64, last: Option<&LastBackup>) -> u64 {
    let first_ms = since_ms.saturating_add(interval_ms.min(FIRST_DELAY_MS));
    let due_ms = last.map_or(first_ms, |last| last.time_ms.saturating_add(interval_ms).max(first_ms));
    let grace_ms = (interval_ms / 4).max(HOUR_MS).min(interval_ms).max(GRACE_MS_MIN);
    // The time of a backup is that of its start.
    let transfer_ms = last.map_or(0, |last| last.duration_ms.min(interval_ms));
    due_ms.saturating_add(grace_ms).saturating_add(transfer_ms)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn annotation_is_read_in_full_by_its_own_claim() {
        let fixture = include_str!("../../fixtures/ledger-1.json");
        let of = |uid: &str| {
            let volume =
                json!({"metadata": {"annotations": {ANNOTATION: fixture}}, "spec": {"claimRef": {"uid": uid}}});
            Ledger::of(&serde_json::from_value(volume).unwrap())
        };
        assert_eq!(json!(of("u")), fixture.parse::<Value>().unwrap());
        assert_eq!(of("other"), None);
    }

    #[test]
    fn grace_period_grows_with_the_interval() {
        let last = LastBackup::default();
        for (interval_s, expected_s) in [(8, 68), (3_600, 7_200), (86_400, 108_000)] {
            assert_eq!(deadline_ms(interval_s * 1_000, 0, Some(&last)), expected_s * 1_000);
        }
        assert_eq!(deadline_ms(24 * HOUR_MS, 0, None), FIRST_DELAY_MS + 6 * HOUR_MS);
    }
}
