//! Key rotation state, as recorded in the chain. The keys themselves never enter the log.
//!
//! After a request, the leader takes a rotation through three phases: the new keys are *added* (accepted everywhere),
//! then *switched* to (used for signing and encryption), and finally the old keys are *dropped*.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::chain::{AccessChange, Block, Event};
use crate::id::Hash32;

/// The cluster keys that a rotation replaces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KeyKinds {
    /// The cluster CA and the front-proxy CA.
    pub ca: bool,
    /// The key that signs service account tokens.
    pub service_account: bool,
    /// The key that encrypts stored objects.
    pub encryption: bool,
}

impl std::fmt::Display for KeyKinds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kinds = [
            self.ca.then_some("ca"),
            self.service_account.then_some("service-account"),
            self.encryption.then_some("encryption"),
        ];
        f.write_str(&kinds.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

/// One step of a rotation. Append-only: the position of a variant is its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Step {
    /// A rotation was requested.
    Request {
        /// The keys to replace.
        keys: KeyKinds,
        /// Grace period in seconds. The leader waits this long before the switch, and again before the drop.
        grace_s: u32,
    },
    /// The remaining grace periods were skipped.
    Finish,
    /// New keys with this hash were generated. A second `Add` replaces keys that were lost with their leader.
    Add(Hash32),
    /// The keys with this hash are now in use.
    Switch(Hash32),
    /// The keys older than those with this hash are no longer accepted.
    Drop(Hash32),
}

/// Phase of a key rotation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// There are no new keys yet.
    Requested,
    /// Old and new keys are accepted; the old ones are used.
    Added,
    /// Old and new keys are accepted; the new ones are used.
    Switched,
    /// Only one set of keys is accepted.
    #[default]
    Dropped,
}

/// A version of the cluster's keys. The default is the founder's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KeyVersion {
    /// Number of times that keys were added.
    pub generation: u32,
    /// Phase of the latest keys.
    pub phase: Phase,
    /// Hash of the latest keys.
    pub id: Hash32,
}

impl KeyVersion {
    /// Returns whether this is `other` or a later version. After a recovery, one generation can have two ids.
    pub fn reaches(&self, other: &Self) -> bool {
        self.generation > other.generation
            || (self.generation == other.generation && self.id == other.id && self.phase >= other.phase)
    }
}

/// The latest rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// The keys being replaced.
    pub keys: KeyKinds,
    /// The current phase.
    pub phase: Phase,
    /// Start of the current phase, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Grace period in seconds.
    pub grace_s: u32,
}

/// Key rotation state, derived from the chain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rotations {
    /// The latest rotation, even if it has finished.
    pub latest: Option<Rotation>,
    /// The version that every member should have.
    pub version: KeyVersion,
    /// The version at the end of the last completed rotation.
    pub settled: KeyVersion,
    /// Certificates issued before the block with this index belong to a dropped CA.
    pub ca_since: u64,
    /// Index of the block that last dropped an encryption key; 0 if none did.
    pub encryption_since: u64,
    ids: Vec<Hash32>,
    switched_at: u64,
}

impl Rotations {
    /// Replays the rotation steps in `blocks`.
    pub fn of<'a>(blocks: impl IntoIterator<Item = &'a Block>) -> Self {
        let mut rotations = Self::default();
        for block in blocks {
            if let Event::Access {
                change: AccessChange::KeyRotation { step },
                ..
            } = block.event
            {
                rotations.apply(step, block.index, block.proposed_ms);
            }
        }
        rotations
    }

    /// Returns the rotation in progress, if any.
    pub fn under_way(&self) -> Option<Rotation> {
        self.latest.filter(|rotation| rotation.phase != Phase::Dropped)
    }

    /// Returns whether the chain records this key version.
    pub fn records(&self, version: &KeyVersion) -> bool {
        let index = (version.generation as usize).checked_sub(1);
        index.is_none_or(|index| self.ids.get(index) == Some(&version.id))
    }

    /// Returns whether a member at `version` has every key that stored objects may be encrypted with.
    pub fn is_readable_at(&self, version: &KeyVersion) -> bool {
        let in_use = match self.version.phase {
            Phase::Added => self.settled,
            _ => self.version,
        };
        let phase = Phase::Added;
        version.reaches(&KeyVersion { phase, ..in_use })
    }

    /// Applies a step recorded in block `index`. Returns false, and changes nothing, if the step is out of order.
    pub fn apply(&mut self, step: Step, index: u64, at_ms: u64) -> bool {
        let (mut rotation, phase) = match (step, self.under_way()) {
            (Step::Request { keys, grace_s }, None) if keys != KeyKinds::default() => {
                self.latest = Some(Rotation {
                    keys,
                    phase: Phase::Requested,
                    since_ms: at_ms,
                    grace_s,
                });
                return true;
            }
            (Step::Finish, Some(rotation)) => {
                self.latest = Some(Rotation { grace_s: 0, ..rotation });
                return true;
            }
            (Step::Add(id), Some(rotation)) if rotation.phase <= Phase::Added => {
                self.ids.push(id);
                (self.version.generation, self.version.id) = (self.ids.len() as u32, id);
                (rotation, Phase::Added)
            }
            (Step::Switch(id), Some(rotation)) if rotation.phase == Phase::Added && id == self.version.id => {
                self.switched_at = index;
                (rotation, Phase::Switched)
            }
            (Step::Drop(id), Some(rotation)) if rotation.phase == Phase::Switched && id == self.version.id => {
                (rotation, Phase::Dropped)
            }
            _ => return false,
        };
        (rotation.phase, rotation.since_ms, self.version.phase) = (phase, at_ms, phase);
        self.latest = Some(rotation);
        if phase == Phase::Dropped {
            self.settled = self.version;
            if rotation.keys.ca {
                self.ca_since = self.switched_at;
            }
            if rotation.keys.encryption {
                self.encryption_since = index;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Hash32 = Hash32([1; 32]);
    const B: Hash32 = Hash32([2; 32]);

    fn request(ca: bool) -> Step {
        let keys = KeyKinds {
            ca,
            ..KeyKinds::default()
        };
        Step::Request { keys, grace_s: 60 }
    }

    #[test]
    fn out_of_order_rotation_steps_are_rejected() {
        let mut rotations = Rotations::default();
        let script = [
            (Step::Add(A), false),
            (Step::Finish, false),
            (request(false), false),
            (request(true), true),
            (request(true), false),
            (Step::Switch(Hash32::default()), false),
            (Step::Add(A), true),
            (Step::Drop(A), false),
            (Step::Add(B), true),
            (Step::Switch(A), false),
            (Step::Switch(B), true),
            (Step::Add(A), false),
            (Step::Finish, true),
            (Step::Drop(B), true),
            (Step::Drop(B), false),
        ];
        for (index, (step, is_taken)) in (0..).zip(script) {
            let before = rotations.clone();
            assert_eq!(rotations.apply(step, index, index), is_taken, "{index}: {step:?}");
            assert_eq!(rotations != before, is_taken, "{index}: {step:?}");
        }
        assert_eq!((rotations.settled.generation, rotations.settled.id), (2, B));
        assert_eq!((rotations.under_way(), rotations.ca_since), (None, 10));
    }

    #[test]
    fn new_keys_are_required_after_the_switch() {
        let (mut rotations, founder) = (Rotations::default(), KeyVersion::default());
        rotations.apply(request(true), 1, 0);
        rotations.apply(Step::Add(A), 2, 0);
        let added = rotations.version;
        assert!(rotations.is_readable_at(&founder));
        rotations.apply(Step::Switch(A), 3, 0);
        assert!(!rotations.is_readable_at(&founder) && rotations.is_readable_at(&added));
        let forked = KeyVersion { id: B, ..added };
        assert!(!rotations.is_readable_at(&forked) && !rotations.records(&forked));
    }
}
