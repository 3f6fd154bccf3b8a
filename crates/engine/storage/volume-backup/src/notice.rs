//! The Node annotation in which a member tells the others of its repository, its orphans and its verified backups.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::orders::Receipt;
use crate::orphans::Orphan;

/// Key of the annotation. Its value is a [`Notice`] as JSON. Older releases neither write nor read it.
pub(crate) const ANNOTATION: &str = "engenho.io/volume-backup-state";
/// Limits of the lists, which keep the annotation below 100 KiB.
pub(crate) const ORPHANS_MAX: usize = 64;
pub(crate) const VERIFIED_MAX: usize = 128;
pub(crate) const DAMAGED_MAX: usize = 128;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Notice {
    /// The repository of the member's schedule, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Identity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub orphans: Vec<Orphan>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub verified: Vec<Verification>,
    /// The interval of the member's schedule, or 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub interval_seconds: u64,
    /// `None` if the member makes no checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// Damage to the repository of the schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// IDs of the backups that this member has found damaged, in any repository.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<String>,
    /// `None` if the member has no schedule, or runs 0.4.0 and schedules itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub orders: Option<OrderState>,
}

/// The leader's knowledge of a member that takes its [orders](crate::orders).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct OrderState {
    pub receipt: Option<Receipt>,
    /// The member's value of the setting `backup`.
    pub destination: Option<String>,
    /// `None` if the member makes no checks.
    pub check_interval_ms: Option<u64>,
    /// The earliest time of a prune, if the member's retention has left unused data.
    pub prune_ms: Option<u64>,
}

/// A member's last scheduled check of its repository.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Check {
    /// End of the last one that finished, or 0.
    pub time_ms: u64,
    /// The part of the data that it read.
    pub part: u32,
    /// The reason why a later one did not finish.
    pub error: Option<String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Notice {
    /// Reads a Node's annotation. A missing or invalid one is empty.
    pub(crate) fn of(node: &Node) -> Self {
        let text = node.annotations().get(ANNOTATION);
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// Returns the value of the annotation, or `None` if there is nothing to tell.
    pub(crate) fn encode(&self) -> Option<String> {
        serde_json::to_string(self).ok().filter(|_| *self != Self::default())
    }
}

/// The last time that all data of a claim's backup was read back and found intact.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verification {
    /// The claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// ID of the backup.
    pub backup: String,
    /// End of the verification, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn annotation_is_read_in_full() {
        let mut node = Node::default();
        assert_eq!(Notice::of(&node).encode(), None);
        for fixture in [
            include_str!("../fixtures/notice-1.json"),
            include_str!("../fixtures/notice-1-checks.json"),
            include_str!("../fixtures/notice-1-orders.json"),
        ] {
            node.annotations_mut().insert(ANNOTATION.into(), fixture.into());
            let encoded = Notice::of(&node).encode().unwrap();
            assert_eq!(encoded.parse::<Value>().unwrap(), fixture.parse::<Value>().unwrap());
        }
    }
}
