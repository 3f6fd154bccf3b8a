//! Cluster format levels. A level defines the commands, blocks and fields that members may write.
//!
//! The level is recorded in the chain and only increases. A member never writes data of a higher level than the
//! cluster's, so every binary that supports that level can run beside it or replace it.
//!
//! Members run at [`BASE`] or above. Data of a lower level still opens, and the members then raise the level themselves.
//! Meanwhile only the features of [`BASE`] and those that need new blocks wait.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::chain::{Block, Event};

/// Level of a cluster whose chain records none: the formats of engenho 0.1.0.
pub const FIRST: u32 = 1;

/// First level with blocks for levels and upgrades.
pub const UPGRADE_BLOCKS: u32 = 2;
/// First level with the class `node`, blocks for tickets, certificates and holds, and witnesses that never lead.
pub const CLASSES: u32 = 3;

/// First level with blocks for receipts. Every member enforces image policies and resolves secret references.
pub const RECEIPTS: u32 = 4;

/// First level with blocks for the application's version and settings.
pub const APPLICATION: u32 = 5;

/// First level with the second formats of volumes, with stored settings and with join secrets.
pub const STORAGE: u32 = 6;

/// First level with release keys, which every binary of this level enforces.
pub const RELEASE_KEYS: u32 = 6;

/// First level at which every leader continues a VolumeSwitch, snapshots are repaired, and nodes fence their own pods.
pub const CUSTODY: u32 = 7;

/// The level of the oldest release that this build runs beside.
pub const BASE: u32 = STORAGE;

/// The major and minor version of that release.
const BASE_RELEASE: (u64, u64) = (0, 4);

/// The remedy in every refusal of an older release.
pub const UPGRADE_PATHS: &str = "stop all members, replace every binary and start them again, or upgrade one \
    member at a time to engenho 0.4.0 first";

/// The levels that this build reads and writes.
pub const SUPPORTED: Levels = Levels {
    min: FIRST,
    max: CUSTODY,
};

/// Returns the level that a chain with these blocks has.
pub fn level_of(blocks: &[Block]) -> u32 {
    let level = |block: &Block| match block.event {
        Event::Level { level } => Some(level),
        _ => None,
    };
    blocks.iter().rev().find_map(level).unwrap_or(FIRST)
}

/// Returns whether a chain of this level has blocks for access changes, and restricts witnesses.
pub const fn records_access(level: u32) -> bool {
    level >= CLASSES
}

/// The gate of the features that wait while the data of an older release has not reached [`BASE`].
pub const fn has_base(level: u32) -> bool {
    level >= BASE
}

/// The gate of the features that wait for `engenho upgrade finalize`, because 0.4.0 lacks them.
pub const fn has_custody(level: u32) -> bool {
    level >= CUSTODY
}

/// Returns whether a version such as `0.3.0` precedes the release of [`BASE`]. False for any other text.
pub fn is_older_release(version: &str) -> bool {
    let mut numbers = version.split('.').map(|number| number.parse::<u64>().ok());
    let release = numbers.next().flatten().zip(numbers.next().flatten());
    release.is_some_and(|release| release < BASE_RELEASE)
}

/// An inclusive range of levels. The default is assumed for a member that announces none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    /// Lowest level.
    pub min: u32,
    /// Highest level.
    pub max: u32,
}

impl Default for Levels {
    fn default() -> Self {
        Self { min: FIRST, max: FIRST }
    }
}

impl Levels {
    /// Returns whether `level` is in the range.
    pub const fn contains(self, level: u32) -> bool {
        self.min <= level && level <= self.max
    }

    /// Returns whether a member has announced a release without [`CUSTODY`]. False until it has announced any.
    pub fn predates_custody(self) -> bool {
        self != Self::default() && !has_custody(self.max)
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "level {}", self.min)
        } else {
            write!(f, "levels {} to {}", self.min, self.max)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_base_are_older() {
        for older in ["0.1.0", "0.2.0", "0.3.0", "0.3.9-rc.1"] {
            assert!(is_older_release(older), "{older}");
        }
        for other in ["0.4.0", "0.10.0", "1.0.0", "", "0", "v", "0.x"] {
            assert!(!is_older_release(other), "{other}");
        }
    }
}
