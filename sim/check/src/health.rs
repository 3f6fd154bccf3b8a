//! Invariants of the health model, one per file: it reacts to a hung disk in time, and harms no healthy member
//! (docs/FAILOVER.md).
//!
//! They compare the members' verdicts with the true state of each machine, which the runner samples at fixed intervals.
//! Deadlines apply only in *calm* periods, in which no further fault or operator action interferes.

pub mod condemnation;
pub mod freshness;
pub mod handover;
pub mod replacement;
pub mod shared_faults;

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::Role;
use revoada_core::chain::Event;
use revoada_core::health::{Cause, Verdicts};

use crate::Violation;
use crate::history::History;
use crate::record::{Record, Timestamp};

/// Interval between samples, in milliseconds.
pub const SAMPLE_MS: u64 = 250;

/// Time for which slow disks or links can leave the election timeout extended, in milliseconds.
const EXTENDED_MS: u64 = 45_000;

/// The true state of a disk. A slow disk works.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskState {
    /// It finishes writes.
    #[default]
    Working,
    /// It finishes no write.
    Hung,
    /// It fails writes with an I/O error.
    Failing,
    /// It has no space.
    Full,
}

/// One machine at one time.
#[derive(Debug, Clone, Default)]
pub struct MachineSample {
    /// True while its process runs.
    pub is_running: bool,
    /// True if it is neither a witness nor a node.
    pub is_control: bool,
    /// Its disk.
    pub disk: DiskState,
    /// True while it drops probes of the pod network.
    pub drops_probes: bool,
    /// True once it gossips false health reports.
    pub lies: bool,
    /// Its role in the newest view, or `None` if it is no member.
    pub role: Option<Role>,
    /// True if an operator restricts its role.
    pub is_held: bool,
    /// True while its role changes.
    pub is_in_transition: bool,
    /// True while its replica is lost or being rebuilt.
    pub is_rebuilding: bool,
    /// True if it acts as the leader.
    pub leads: bool,
    /// Index of its last applied entry, if it has a replica.
    pub applied: Option<u64>,
    /// True if it serves API requests from its own replica.
    pub serves_locally: bool,
    /// Its verdicts on all members.
    pub verdicts: Arc<Verdicts>,
}

impl MachineSample {
    fn is_hung(&self) -> bool {
        self.is_running && self.role.is_some() && self.disk == DiskState::Hung
    }

    fn is_working(&self) -> bool {
        self.is_running && self.disk == DiskState::Working && !self.is_rebuilding
    }
}

/// All machines at one time.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// Time of the observation.
    pub at: Timestamp,
    /// True if some machines may be unable to reach each other.
    pub is_partitioned: bool,
    /// True while a fault slows down a disk or the network.
    pub is_slow: bool,
    /// The machines, by number.
    pub machines: Vec<MachineSample>,
}

impl Sample {
    /// Returns whether the predicate holds for most of the members that `counts` selects.
    fn most(&self, counts: impl Fn(&MachineSample) -> bool, holds: impl Fn(&MachineSample) -> bool) -> bool {
        let members = self.machines.iter().filter(|it| it.role.is_some() && counts(it));
        members.clone().filter(|it| holds(it)).count() * 2 > members.count()
    }

    /// Returns whether the working voters can elect a leader and commit, also under a configuration in flight.
    fn has_working_quorum(&self) -> bool {
        let may_lead = |it: &MachineSample| it.role == Some(Role::Voter) && it.is_working() && !it.is_held;
        let votes = |it: &MachineSample| it.role.is_some_and(Role::votes);
        self.most(votes, |it| it.is_working() && !it.is_in_transition)
            && self.machines.iter().any(may_lead)
            && self.machines.iter().all(|it| !it.is_in_transition || it.is_working())
    }

    fn has_working_leader(&self) -> bool {
        self.has_working_quorum() && self.machines.iter().any(|it| it.leads && it.is_working())
    }

    fn applied(&self) -> Option<u64> {
        let running = self.machines.iter().filter(|it| it.is_running);
        running.filter_map(|it| it.applied).max()
    }
}

/// A block that takes a role from a machine.
struct RoleLoss<'a> {
    at: Timestamp,
    machine: usize,
    reason: &'a str,
}

impl RoleLoss<'_> {
    fn cause(&self) -> Option<Cause> {
        let mut causes = Cause::ALL.iter().copied();
        causes.find(|cause| self.reason.ends_with(cause.predicate()))
    }
}

/// The input of the checks.
struct Run<'a> {
    history: &'a History<'a>,
    samples: &'a [Sample],
    role_losses: Vec<RoleLoss<'a>>,
    /// For each sample, whether the time since the previous one was calm.
    is_calm: Vec<bool>,
}

impl<'a> Run<'a> {
    fn new(history: &'a History<'a>, samples: &'a [Sample]) -> Self {
        let record = history.record;
        let faults = record.faults.iter().filter(|fault| fault.kind != "expect-write");
        let events = Vec::from_iter(faults.map(|it| it.at).chain(record.power.iter().map(|it| it.at)));
        let (mut before, mut slow_ms) = (Timestamp::default(), None);
        let is_calm = samples.iter().map(|sample| {
            let since = std::mem::replace(&mut before, sample.at);
            slow_ms = sample.is_slow.then_some(sample.at.at_ms).or(slow_ms);
            !sample.is_partitioned
                && slow_ms.is_none_or(|slow_ms| sample.at.at_ms > slow_ms + EXTENDED_MS)
                && !events.iter().any(|at| (since..sample.at).contains(at))
        });
        Self {
            history,
            samples,
            role_losses: role_losses(history),
            is_calm: is_calm.collect(),
        }
    }

    /// Returns every calm period of this length.
    fn calm_periods(&self, ms: u64) -> impl Iterator<Item = &'a [Sample]> {
        let count = samples_in(ms) + 1;
        let periods = self.samples.windows(count).zip(self.is_calm.windows(count));
        periods.filter_map(|(period, is_calm)| is_calm[1..].iter().all(|it| *it).then_some(period))
    }
}

const fn samples_in(ms: u64) -> usize {
    (ms / SAMPLE_MS) as usize
}

/// Returns the first machine for which `holds` is true throughout a period.
fn throughout(period: &[Sample], holds: impl Fn(&MachineSample) -> bool) -> Option<usize> {
    (0..period[0].machines.len()).find(|machine| period.iter().all(|sample| holds(&sample.machines[*machine])))
}

fn role_losses<'a>(history: &History<'a>) -> Vec<RoleLoss<'a>> {
    let (mut seen, mut losses) = (BTreeSet::new(), Vec::new());
    for view in &history.record.views {
        for block in view.state.blocks() {
            if let Event::Transition {
                member,
                from,
                to,
                replaces,
            } = &block.event
                && let Some(leaving) = replaces.or((to < from).then_some(*member))
                && let Some(machine) = history.machines.get(&leaving)
                && seen.insert((block.epoch, block.index))
            {
                losses.push(RoleLoss {
                    at: view.at,
                    machine: usize::from(*machine),
                    reason: &block.reason,
                });
            }
        }
    }
    losses
}

fn violation<T>(invariant: &'static str, at: Timestamp, message: String) -> Result<T, Violation> {
    let at = Some(at);
    Err(Violation { invariant, message, at })
}

/// A check. Its result says whether the run showed the reaction that the invariant requires.
type Check = fn(&Run<'_>) -> Result<bool, Violation>;

const ALL: [Check; 5] = [
    condemnation::check,
    shared_faults::check,
    handover::check,
    replacement::check,
    freshness::check,
];

/// The names of the health invariants, in the order in which they are checked.
pub const NAMES: &[&str] = &[
    condemnation::NAME,
    shared_faults::NAME,
    handover::NAME,
    replacement::NAME,
    freshness::NAME,
];

/// Returns the first violation of each health invariant. One whose name starts with an entry of `exercises` is also
/// violated if the run never shows the reaction that it requires.
pub fn check_all(record: &Record, samples: &[Sample], exercises: &[&str]) -> Vec<Violation> {
    let history = History::new(record);
    let run = Run::new(&history, samples);
    let results = ALL.iter().zip(NAMES).map(|(check, name)| match check(&run) {
        Ok(false) if exercises.iter().any(|prefix| name.starts_with(prefix)) => {
            violation(name, record.faults_end, "the run did not show this".to_owned())
        }
        result => result,
    });
    results.filter_map(Result::err).collect()
}

#[cfg(test)]
mod tests;
