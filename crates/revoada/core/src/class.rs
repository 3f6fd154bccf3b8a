//! Member classes: how far the cluster trusts a member.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// What a member may do, whatever its current [`crate::Role`]. The first two variants have the bytes of the flag `witness`
/// that level 1 stores in their place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// May hold a replica and the cluster's keys, and administer the cluster.
    #[default]
    Control,
    /// Votes in Raft, and administers nothing.
    Witness,
    /// Runs pods. Never holds a replica or a key of the cluster. From format level 3 on.
    Node,
}

impl Class {
    /// All classes.
    pub const ALL: [Class; 3] = [Class::Control, Class::Witness, Class::Node];

    /// Returns the class of a member or ticket that is no node.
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
