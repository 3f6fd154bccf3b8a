//! The release keys and approved upgrades that a chain's blocks add up to.

use super::{Approval, ReleaseError, ReleaseKey, ReleaseRecord};
use crate::chain::{Block, Event, UpgradeStep};
use crate::id::{Hash32, MemberId};
use crate::state::Rollout;

/// An upgrade that began with an approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovedUpgrade {
    /// Index of the block that began the upgrade.
    pub block: u64,
    /// The approval. A manifest's signer was a release key when it was recorded.
    pub approval: Approval,
    /// The members that have reported a verified binary, each with its hash.
    pub verified: Vec<(MemberId, Hash32)>,
}

/// The release keys and approved upgrades of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleaseHistory {
    keys: Vec<ReleaseKey>,
    upgrades: Vec<ApprovedUpgrade>,
}

/// Returns the end of the reason with which a member reports that it has verified its binary.
pub fn verified_reason(signer: ReleaseKey) -> String {
    format!(", verified as signed by {signer}")
}

impl ReleaseHistory {
    /// Reads a chain's blocks, from the first one.
    pub fn of(blocks: &[Block]) -> Self {
        let (mut history, mut pending, mut begun) = (Self::default(), Vec::new(), 0);
        for block in blocks {
            match ReleaseRecord::of(&block.event) {
                Some(ReleaseRecord::Keys { added, removed }) => history.keys = history.keys_after(&added, &removed),
                Some(ReleaseRecord::Upgrade { builds, approval }) if history.trusts(&approval) => {
                    pending.push((builds, approval));
                }
                _ => {}
            }
            let Event::Upgrade { step } = &block.event else {
                continue;
            };
            match step {
                UpgradeStep::Begin { builds, .. } => {
                    begun = block.index;
                    let hashes = Vec::from_iter(builds.iter().map(|build| build.hash));
                    let found = pending.drain(..).rfind(|(approved, _)| *approved == hashes);
                    history.upgrades.extend(found.map(|(_, approval)| ApprovedUpgrade {
                        block: begun,
                        approval,
                        verified: Vec::new(),
                    }));
                }
                UpgradeStep::Done { member, hash } => {
                    if let Some(upgrade) = history.upgrades.last_mut().filter(|upgrade| upgrade.block == begun)
                        && let Some(signed) = upgrade.approval.signed()
                        && block.reason.ends_with(&verified_reason(signed.signer()))
                    {
                        upgrade.verified.push((*member, *hash));
                    }
                }
                UpgradeStep::Restart { .. } | UpgradeStep::End { .. } => {}
            }
        }
        history
    }

    /// Returns the current keys, oldest first.
    pub fn keys(&self) -> &[ReleaseKey] {
        &self.keys
    }

    /// Returns the approved upgrades, oldest first.
    pub fn upgrades(&self) -> &[ApprovedUpgrade] {
        &self.upgrades
    }

    /// Returns the keys that a change would leave.
    pub fn keys_after(&self, added: &[ReleaseKey], removed: &[ReleaseKey]) -> Vec<ReleaseKey> {
        let mut keys = Vec::new();
        for key in self.keys.iter().chain(added) {
            if !removed.contains(key) && !keys.contains(key) {
                keys.push(*key);
            }
        }
        keys
    }

    /// Returns whether an approval needs no key, or has a current one.
    pub fn trusts(&self, approval: &Approval) -> bool {
        approval
            .signed()
            .is_none_or(|signed| self.keys.contains(&signed.signer()))
    }

    /// Returns the approval of the upgrade that began in `block`.
    pub fn approval(&self, block: u64) -> Option<&Approval> {
        let upgrade = self.upgrades.iter().rfind(|upgrade| upgrade.block == block);
        upgrade.map(|upgrade| &upgrade.approval)
    }

    /// Checks that a rollout may go on under the current keys. Returns `None` if it needs no approval.
    pub fn check(&self, rollout: &Rollout) -> Result<Option<&Approval>, ReleaseError> {
        let approval = self.approval(rollout.block);
        match approval {
            None if !self.keys.is_empty() => Err(ReleaseError::Unsigned),
            // Removing the last key must not let its release through.
            Some(Approval::Signed(signed)) if !self.keys.contains(&signed.signer()) => {
                Err(ReleaseError::KeyRemoved { key: signed.signer() })
            }
            Some(Approval::Signed(signed)) => signed.manifest().check_version(&rollout.version).map(|()| approval),
            _ => Ok(approval),
        }
    }
}
