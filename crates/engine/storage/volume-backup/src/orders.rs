//! The leader's orders to a member for the schedule in the settings, and the member's receipts.
//!
//! An order grants nothing: the member carries it out with its own settings, or through the relay. It does not wait for
//! the member's task, so that a long backup delays no restore.

use engenho_volume_api::backups::LastBackup;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::ClaimName;

/// Key of the Node annotation. Its value is [`Duties`] as JSON.
pub(crate) const ANNOTATION: &str = "engenho.io/backup-duties";
/// Delay of a volume's first backup, unless the interval is shorter.
pub(crate) const FIRST_DELAY_MS: u64 = 300_000;
/// Delay after a failed backup, unless the interval is shorter.
const RETRY_MS: u64 = 900_000;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Duties {
    pub order: Option<Order>,
    /// The PersistentVolumes of which the member has a copy, but makes no scheduled backups.
    pub excluded: Vec<String>,
    /// The repository of the rounds, once the leader has opened it.
    pub destination: Option<Destination>,
    /// End of the member's latest check, also if that failed.
    pub checked_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Destination {
    /// The value of the setting.
    pub location: String,
    pub id: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    /// Its start in Unix milliseconds, which also tells it from the member's earlier orders.
    pub id: u64,
    pub chore: Chore,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Chore {
    Backup {
        claim: ClaimName,
        /// Name of the PersistentVolume.
        volume: String,
        /// The first start of the round, or 0 outside one.
        round: u64,
    },
    /// With the part of the data that was read last.
    Check(u32),
    Prune,
}

/// The result of a member's latest order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Receipt {
    pub id: u64,
    pub backup: Option<LastBackup>,
    /// The start of a backup that the member has made under a leader of 0.4.0, and that makes this one needless.
    pub covered_ms: Option<u64>,
    pub error: Option<String>,
}

impl Duties {
    /// Reads a Node's annotation. An invalid one is empty.
    pub(crate) fn of(node: &Node) -> Option<Self> {
        Some(serde_json::from_str(node.annotations().get(ANNOTATION)?).unwrap_or_default())
    }
}

/// The latest scheduled backup of a volume, with the time from which the next is counted.
#[derive(Clone, Copy)]
pub(crate) enum Latest {
    None(u64),
    Failed(u64),
    Saved(u64),
}

impl Latest {
    pub(crate) fn is_due(self, interval_ms: u64, now_ms: u64) -> bool {
        let (from_ms, delay_ms) = match self {
            Self::None(from_ms) => (from_ms, FIRST_DELAY_MS),
            Self::Failed(from_ms) => (from_ms, RETRY_MS),
            Self::Saved(from_ms) => (from_ms, interval_ms),
        };
        // A time far in the future means that the clock was set back.
        now_ms.abs_diff(from_ms) >= delay_ms.min(interval_ms)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn annotation_is_read_in_full() {
        let fixture = include_str!("../fixtures/duties-1.json");
        let mut node = Node::default();
        node.annotations_mut().insert(ANNOTATION.into(), fixture.into());
        assert_eq!(json!(Duties::of(&node)), fixture.parse::<Value>().unwrap());
    }

    #[test]
    fn volume_is_due_after_its_delay_or_a_clock_step() {
        const HOUR_MS: u64 = 3_600_000;
        for (latest, due_ms) in [
            (Latest::None(0), 300_000),
            (Latest::Failed(0), 900_000),
            (Latest::Saved(0), HOUR_MS),
        ] {
            assert!(!latest.is_due(HOUR_MS, due_ms - 1) && latest.is_due(HOUR_MS, due_ms));
        }
        assert!(Latest::Saved(u64::MAX).is_due(HOUR_MS, 0));
    }
}
