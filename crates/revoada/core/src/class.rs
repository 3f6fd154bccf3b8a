//! Member classes (control, witness, node): the trust level of a member.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// The permissions of a member, independent of its current [`crate::Role`]. The first two variants encode to the same
/// bytes as the `witness` flag that format level 1 stores in their place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// May hold a replica and the cluster's keys, and administer the cluster.
    #[default]
    Control,
    /// Votes in Raft, but cannot administer the cluster.
    Witness,
    /// Runs pods. Never holds a replica or a cluster key. Requires format level 3.
    Node,
}

impl Class {
    /// All classes.
    pub const ALL: [Class; 3] = [Class::Control, Class::Witness, Class::Node];

    /// Converts the `witness` flag of a control or witness member or ticket to its class.
    pub const fn of_flag(witness: bool) -> Self {
        if witness { Class::Witness } else { Class::Control }
    }
}

impl std::fmt::Display for Class {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Class::Control => "control",
            Class::Witness => "witness",
            Class::Node => "node",
        })
    }
}
