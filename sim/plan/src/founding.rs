//! Scripts in which machines form a cluster from a join secret. Such a run has no clients, and ends with its script.

use crate::plan::{DiskFate, Plan};

/// Number of machines in the list of peers. They have the lowest numbers, and the others only join.
pub const LISTED: u16 = 3;

/// One step of a script. All machines are off at its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FoundingStep {
    /// Lets this many milliseconds pass.
    Pause(u64),
    /// Starts a machine that is down.
    Boot(u16),
    /// Kills a machine's process.
    Crash(u16, DiskFate),
    /// Kills a machine's process, and starts it with an empty disk and a new key.
    Reinstall(u16),
    /// Replaces the partitions of the network. No groups heal it.
    Partition(Vec<Vec<u16>>),
    /// Waits until a machine has decided to create the cluster.
    AwaitFounder,
    /// Waits until these machines are members.
    AwaitMembers(Vec<u16>),
    /// Waits until the cluster has reached its formation.
    AwaitFormation,
}

impl Plan {
    /// Returns the script of a run with a join secret, which follows from the name and the seed.
    pub fn founding(&self) -> Option<Vec<FoundingStep>> {
        crate::scenarios::founding(&self.name, self.seed)
    }
}
