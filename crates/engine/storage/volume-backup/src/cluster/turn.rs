//! The leader's record of a claim's latest backup by the schedule in the settings, as an annotation of the PersistentVolume.

use engenho_volume_api::backups::LastBackup;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::view::Bound;

/// Key of the annotation. Its value is a [`Turn`] as JSON.
pub(super) const ANNOTATION: &str = "engenho.io/backup-turn";
/// Attempts for a claim in one round. The second outlasts the restart of a relay.
pub(super) const ATTEMPTS_MAX: u32 = 2;

/// Manual backups do not count, because they may go to another repository.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Turn {
    pub claim_uid: String,
    /// The repository's address.
    pub location: String,
    pub node: String,
    /// The first start of the latest round in which the claim had a turn, or 0.
    pub round: u64,
    /// The number of its turns in that round.
    pub attempts: u32,
    pub started_ms: u64,
    pub ended_ms: u64,
    /// The last backup in that repository. With an error, it is that of an earlier turn.
    pub backup: Option<LastBackup>,
    pub error: Option<String>,
}

impl Turn {
    /// Reads the annotation, unless it is that of an earlier claim.
    pub(super) fn of(bound: &Bound<'_>) -> Option<Self> {
        let turn: Self = serde_json::from_str(bound.volume.annotations().get(ANNOTATION)?).ok()?;
        (bound.claim.metadata.uid.as_ref() == Some(&turn.claim_uid)).then_some(turn)
    }

    /// Returns whether a round makes no further attempt for the claim.
    pub(super) fn has_settled(&self, round: u64) -> bool {
        self.round == round && (self.error.is_none() || self.attempts >= ATTEMPTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn annotation_is_read_in_full() {
        let fixture: Value = include_str!("../../fixtures/turn-1.json").parse().unwrap();
        assert_eq!(json!(Turn::deserialize(&fixture).unwrap()), fixture);
    }
}
