//! Member roles: worker, standby, voter and witness.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// A member's role in consensus. Independent of whether the member runs pods.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Has no replica. The member's API endpoint forwards requests to a replica.
    Worker,
    /// Raft learner: a hot replica, and the first choice for promotion.
    Standby,
    /// Votes in Raft, and stores the log and the state.
    Voter,
    /// Votes, but serves no API and runs no pods.
    Witness,
}

impl Role {
    /// Returns the lower-case name used in JSON, logs and tables.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Worker => "worker",
            Role::Standby => "standby",
            Role::Voter => "voter",
            Role::Witness => "witness",
        }
    }

    /// Returns true for voters and witnesses.
    pub const fn votes(self) -> bool {
        matches!(self, Role::Voter | Role::Witness)
    }

    /// Returns true if the role keeps a copy of the log and the state.
    pub const fn is_replica(self) -> bool {
        !matches!(self, Role::Worker)
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}
