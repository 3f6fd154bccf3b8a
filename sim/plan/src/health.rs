//! Faults that leave a member alive but unhealthy, and their schedule.

use std::fmt;

use crate::plan::{Plan, Target};

/// A fault that only the health model can detect. Each lasts until all faults end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthFault {
    /// The disk finishes no write. [`Action::DiskHeal`](crate::Action::DiskHeal) also ends this.
    HangDisk(Target),
    /// Repairs the disk that has hung for the longest time.
    RepairOneDisk,
    /// The machine neither sends nor answers probes of the pod network.
    DropProbes(Target),
    /// This node gossips every finding about itself and its paths, and forges reports in the names of all others.
    LieAboutHealth(u16),
}

/// The health faults of a plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthPlan {
    /// The faults in order, on the clock of [`Plan::steps`]. At the same time, such a step comes first.
    pub faults: Vec<(u64, HealthFault)>,
    /// Prefixes of the names of health invariants. The run fails if it never shows the reaction that one requires.
    pub exercises: Vec<&'static str>,
}

impl Plan {
    /// Returns the health faults, which follow from the name and the seed.
    pub fn health(&self) -> HealthPlan {
        match self.name.as_str() {
            "random" => crate::random::generate(self.seed).1,
            name => crate::scenarios::health(name, self.seed),
        }
    }
}

impl HealthFault {
    /// Returns the label under which this fault is counted.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::HangDisk(Target::Leader) => "hang-leader",
            Self::HangDisk(_) => "hang",
            Self::RepairOneDisk => "hang-ends",
            Self::DropProbes(_) => "drop-probes",
            Self::LieAboutHealth(_) => "lie-about-health",
        }
    }
}

impl fmt::Display for HealthFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HangDisk(target) => write!(f, "hang the disk of {target}"),
            Self::RepairOneDisk => f.write_str("repair one hung disk"),
            Self::DropProbes(target) => write!(f, "{target} drops probes"),
            Self::LieAboutHealth(machine) => write!(f, "m{machine} lies about health"),
        }
    }
}
