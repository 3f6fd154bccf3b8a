//! The formation: the target number of voters and standbys.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// Policy for spreading replicas over failure domains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "lowercase")]
pub enum Spread {
    /// Zones are ignored.
    None,
    /// Replicas are spread over zones as evenly as possible.
    #[default]
    Zone,
}

/// Target number of voters and standbys. `None` derives the number from the cluster size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
pub struct Formation {
    /// Number of voters: odd, 1 to 7.
    pub voters: Option<u8>,
    /// Number of standbys: 0 to 7.
    pub standbys: Option<u8>,
    /// Spread over failure domains.
    pub spread: Spread,
}
