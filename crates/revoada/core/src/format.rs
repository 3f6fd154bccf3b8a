//! Cluster format levels. A level defines the commands, blocks and fields that members may write.
//!
//! The level is recorded in the chain and only increases. A member never writes data of a higher level than the
//! cluster's, so every binary that supports that level can run beside it or replace it.

use std::fmt;

use serde::{Deserialize, Serialize};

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

/// First level with the second formats of volumes, and with join secrets.
pub const STORAGE: u32 = 6;

/// First level with release keys, which every binary of this level enforces.
pub const RELEASE_KEYS: u32 = 6;

/// First level at which every leader continues a VolumeSwitch, snapshots are repaired, and nodes fence their own pods.
pub const CUSTODY: u32 = 7;

/// The level that a command raises a cluster to as a side effect. Only an operator's explicit request goes higher, so
/// that the previous release can still replace this one.
pub const IMPLICIT_MAX: u32 = RECEIPTS;

/// The levels that this build reads and writes.
pub const SUPPORTED: Levels = Levels {
    min: FIRST,
    max: CUSTODY,
};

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
