//! A member's findings about itself, from its own measurements.

use std::collections::BTreeMap;

use super::latch::Latch;
use super::{Cause, FaultyPath, Finding, PATHS_MAX, PathFault, Report};
use crate::id::MemberId;

/// One observation accounts for at most this time. A suspended or starved process has observed nothing meanwhile.
const STEP_MS_MAX: u64 = 1_000;

/// A disk has stalled once a write is this old, and its device has finished no other write for as long.
const DISK_STALL_MS: u64 = 7_000;
/// The same age while the device does finish other writes. It is then saturated, as an SD card is by an image pull.
const BUSY_DISK_STALL_MS: u64 = 60_000;
/// Time for which a disk must fail writes. It spans two probes.
const DISK_ERROR_MS: u64 = 3_000;
const DISK_RECOVERY_MS: u64 = 10_000;

/// A replica has stalled once it has been behind for this long without applying an entry.
const REPLICA_STALL_MS: u64 = 5_000;
const REPLICA_RECOVERY_MS: u64 = 1_000;
/// A stalled replica has recovered only within this many entries of the others.
const REPLICA_LAG_MAX: u64 = 100;

/// Time for which most paths must be faulty. Gossip finds a dead peer sooner, whose path then no longer counts.
const NETWORK_FAULT_MS: u64 = 4_000;
const NETWORK_RECOVERY_MS: u64 = 10_000;

const RUNTIME_ERROR_MS: u64 = 15_000;

/// Measurements of the disk that holds the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskEvidence {
    /// Set while the WAL has an unfinished write. The value changes whenever one finishes.
    pub log_write: Option<u64>,
    /// The same for the disk probe.
    pub probe_write: Option<u64>,
    /// A counter of the writes that the device has finished for any process, if it is known.
    pub device_writes: Option<u64>,
    /// The error of the latest probe. A full disk is no error.
    pub error: Option<String>,
    /// True if the member is about to exit, and so cannot wait for a second probe.
    pub is_final: bool,
}

/// The progress of an open replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplicaEvidence {
    /// Index of its last applied entry.
    pub applied: u64,
    /// The highest such index of a live control member in the same epoch.
    pub cluster_applied: u64,
}

/// The measured path to one live member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathEvidence {
    /// True if the peer is a control member. Any other could drop probes on purpose.
    pub is_trusted: bool,
    /// `None` if the path works.
    pub fault: Option<FaultyPath>,
}

impl PathEvidence {
    /// Creates the evidence of one path.
    pub const fn new(is_trusted: bool, fault: Option<FaultyPath>) -> Self {
        Self { is_trusted, fault }
    }
}

/// All that a member has measured about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The disk.
    pub disk: DiskEvidence,
    /// The replica, if one is open.
    pub replica: Option<ReplicaEvidence>,
    /// The measured paths to live members.
    pub paths: BTreeMap<MemberId, PathEvidence>,
    /// The reason why no container can start.
    pub runtime_error: Option<String>,
}

/// The time for which a value has been set and unchanged.
#[derive(Debug, Clone, Default)]
struct Age(Option<u64>, u64);

impl Age {
    fn observe(&mut self, value: Option<u64>, elapsed_ms: u64) -> u64 {
        let is_unchanged = std::mem::replace(&mut self.0, value) == value && value.is_some();
        self.1 = if is_unchanged { self.1 + elapsed_ms } else { 0 };
        self.1
    }
}

/// Turns a member's evidence into its report, with hysteresis.
#[derive(Debug, Clone)]
pub struct Monitor {
    log_write: Age,
    probe_write: Age,
    device_writes: Age,
    applied: Age,
    error_ms: u64,
    disk: Latch,
    replica: Latch,
    network: Latch,
    runtime: Latch,
}

impl Default for Monitor {
    fn default() -> Self {
        Self {
            log_write: Age::default(),
            probe_write: Age::default(),
            device_writes: Age::default(),
            applied: Age::default(),
            error_ms: 0,
            disk: Latch::new(0, DISK_RECOVERY_MS),
            replica: Latch::new(0, REPLICA_RECOVERY_MS),
            network: Latch::new(NETWORK_FAULT_MS, NETWORK_RECOVERY_MS),
            runtime: Latch::new(RUNTIME_ERROR_MS, 0),
        }
    }
}

impl Monitor {
    /// Records the evidence at `elapsed_ms` after the previous call, and returns the member's report.
    pub fn observe(&mut self, evidence: &Evidence, elapsed_ms: u64) -> Report {
        let elapsed_ms = elapsed_ms.min(STEP_MS_MAX);
        let disk = self.disk_fault(&evidence.disk, elapsed_ms);
        self.disk.observe(disk, elapsed_ms);
        let replica = self.replica_fault(evidence.replica, elapsed_ms);
        self.replica.observe(replica, elapsed_ms);
        // A flapping path has a history already, and the member sees its peers only briefly.
        let is_flapping = is_at_fault(&evidence.paths, |fault| fault == PathFault::Flapping);
        let lasted_ms = if is_flapping { NETWORK_FAULT_MS } else { elapsed_ms };
        self.network.observe(network_fault(&evidence.paths), lasted_ms);
        let runtime = evidence.runtime_error.as_deref();
        let runtime = runtime.map(|error| Finding::new(Cause::RuntimeFailed, error));
        self.runtime.observe(runtime, elapsed_ms);

        let mut paths = BTreeMap::new();
        for is_trusted in [true, false] {
            for (peer, path) in evidence.paths.iter().filter(|(_, path)| path.is_trusted == is_trusted) {
                paths.extend(path.fault.filter(|_| paths.len() < PATHS_MAX).map(|it| (*peer, it)));
            }
        }
        let latches = [&self.disk, &self.replica, &self.network, &self.runtime];
        let findings = latches.into_iter().filter_map(Latch::finding).cloned().collect();
        Report { findings, paths }
    }

    /// Returns the age of the WAL's oldest unfinished write, or 0 if there is none.
    pub fn log_write_age_ms(&self) -> u64 {
        self.log_write.1
    }

    fn disk_fault(&mut self, disk: &DiskEvidence, elapsed_ms: u64) -> Option<Finding> {
        let log_ms = self.log_write.observe(disk.log_write, elapsed_ms);
        let age_ms = log_ms.max(self.probe_write.observe(disk.probe_write, elapsed_ms));
        let idle_ms = self.device_writes.observe(disk.device_writes, elapsed_ms);
        self.error_ms = disk.error.as_ref().map_or(0, |_| self.error_ms + elapsed_ms);
        let is_busy = disk.device_writes.is_some() && idle_ms < DISK_STALL_MS;
        // Once it has stalled, only the end of the write shows a recovery.
        let has_stalled = self.disk.finding().is_some_and(|finding| !finding.is_recovering);
        if age_ms >= BUSY_DISK_STALL_MS || (age_ms >= DISK_STALL_MS && (!is_busy || has_stalled)) {
            return Some(Finding::new(Cause::DiskStalled, ""));
        }
        let error = disk
            .error
            .as_deref()
            .filter(|_| disk.is_final || self.error_ms >= DISK_ERROR_MS)?;
        Some(Finding::new(Cause::DiskFailed, error))
    }

    fn replica_fault(&mut self, replica: Option<ReplicaEvidence>, elapsed_ms: u64) -> Option<Finding> {
        let lag = replica.map_or(0, |it| it.cluster_applied.saturating_sub(it.applied));
        let behind_at = replica.filter(|_| lag > 0).map(|it| it.applied);
        let is_stalled = self.applied.observe(behind_at, elapsed_ms) >= REPLICA_STALL_MS;
        let is_catching_up = self.replica.finding().is_some() && lag > REPLICA_LAG_MAX;
        (is_stalled || is_catching_up).then(|| Finding::new(Cause::ReplicaStalled, ""))
    }
}

/// Blames this member if most of its paths have such a fault, and also most of those to control members. Other members
/// can therefore acquit it, but not condemn it. A single faulty path does not show which end is at fault.
fn is_at_fault(paths: &BTreeMap<MemberId, PathEvidence>, counts: fn(PathFault) -> bool) -> bool {
    let is_mostly_faulty = |only_trusted: bool| {
        #[cfg(feature = "mutations")]
        let only_trusted = only_trusted && !sim_mutation::is("blame-by-nodes");
        let all = paths.values().filter(|path| path.is_trusted || !only_trusted);
        let faulty = all.clone().filter(|path| path.fault.is_some_and(|it| counts(it.fault)));
        faulty.count() * 2 > all.count()
    };
    paths.len() >= 2 && is_mostly_faulty(false) && is_mostly_faulty(true)
}

fn network_fault(paths: &BTreeMap<MemberId, PathEvidence>) -> Option<Finding> {
    let mut faults = paths.values().filter_map(|path| path.fault);
    let is_lossy = faults.any(|it| it.fault == PathFault::Lossy);
    // A single flapping path may be its other end's fault.
    let cause = match (is_at_fault(paths, |fault| fault == PathFault::Flapping), is_lossy) {
        (true, _) => Cause::NetworkFlapping,
        (false, true) => Cause::NetworkLossy,
        (false, false) => Cause::NetworkBlocked,
    };
    is_at_fault(paths, |_| true).then(|| Finding::new(cause, ""))
}
