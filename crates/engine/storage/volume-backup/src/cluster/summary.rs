//! The leader's record of what no PersistentVolume's ledger can hold. It is an annotation of the namespace `kube-system`,
//! and exists only while the cluster has schedules, ledgers or objects of `backup.engenho.io`.

use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::ledger::Ledger;

pub(super) const NAMESPACE: &str = "kube-system";
/// Key of the annotation. Its value is a [`Summary`] as JSON.
pub(super) const ANNOTATION: &str = "engenho.io/backup-summary";
/// Length of each list, which keeps the annotation below 192 KiB.
pub(super) const ENTRIES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Summary {
    /// The longest interval that the members' own schedules have, or have left in a ledger; or 0.
    pub interval_seconds: u64,
    /// The scheduled claims that have lost their PersistentVolume, in the order of their deadlines.
    pub lost: Vec<Lost>,
    /// The number of further such claims.
    pub more_lost: usize,
    /// The claims whose latest backup is a failed Backup object, the most recent first.
    pub failed: Vec<Failure>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Lost {
    /// Name of the PersistentVolume that the claim had.
    pub volume: String,
    pub ledger: Ledger,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Failure {
    /// The claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// Name of its PersistentVolume.
    pub volume: String,
    pub node: String,
    /// End of the attempt, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub error: String,
}

impl Summary {
    /// Reads the annotation. An invalid one is empty.
    pub(crate) fn of(namespace: &Namespace) -> Option<Self> {
        let text = namespace.annotations().get(ANNOTATION)?;
        Some(serde_json::from_str(text).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn annotation_is_read_in_full() {
        let fixture = include_str!("../../fixtures/summary-1.json");
        let mut namespace = Namespace::default();
        assert_eq!(Summary::of(&namespace), None);
        namespace.annotations_mut().insert(ANNOTATION.into(), fixture.into());
        assert_eq!(json!(Summary::of(&namespace)), fixture.parse::<Value>().unwrap());
    }
}
