//! Invariants of the full-member simulation, one per file.

pub mod acknowledged;
pub mod availability;
pub mod certificates;
pub mod chain;
pub mod confidentiality;
pub mod damper;
pub mod election_safety;
pub mod expelled;
pub mod fences;
pub mod integrity;
pub mod leader_completeness;
pub mod leases;
pub mod levels;
pub mod linearizability;
pub mod lists;
pub mod liveness;
pub mod log_matching;
pub mod monotonic;
pub mod one_transition;
pub mod progress;
pub mod quorum;
pub mod revisions;
pub mod split_brain;
pub mod state_machine;
pub mod supervision;
pub mod versions;
pub mod voters;
pub mod watch;
pub mod workloads;

use std::fmt;

use crate::history::History;
use crate::record::{Record, Timestamp};

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant, one of [`NAMES`].
    pub invariant: &'static str,
    /// Description of the counterexample.
    pub message: String,
    /// Time of the violating observation, if it has one.
    pub at: Option<Timestamp>,
}

impl Violation {
    fn new(invariant: &'static str, at: Timestamp, message: impl Into<String>) -> Self {
        Self {
            invariant,
            message: message.into(),
            at: Some(at),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            Some(at) => write!(f, "{} at {at}: {}", self.invariant, self.message),
            None => write!(f, "{}: {}", self.invariant, self.message),
        }
    }
}

type Check = fn(&History<'_>) -> Result<(), Violation>;

/// All checks. Those closest to a root cause come first.
const ALL: [Check; 29] = [
    integrity::check,
    confidentiality::check,
    availability::check,
    election_safety::check,
    log_matching::check,
    leader_completeness::check,
    state_machine::check,
    monotonic::check,
    revisions::check,
    levels::check,
    quorum::check,
    fences::check,
    split_brain::check,
    chain::check,
    one_transition::check,
    voters::check,
    damper::check,
    expelled::check,
    acknowledged::check,
    linearizability::check,
    lists::check,
    watch::check,
    leases::check,
    certificates::check,
    workloads::check,
    supervision::check,
    progress::check,
    liveness::check,
    versions::check,
];

/// The names of all invariants, in the order in which they are checked.
pub const NAMES: &[&str] = &[
    integrity::NAME,
    confidentiality::NAME,
    availability::NAME,
    election_safety::NAME,
    log_matching::NAME,
    leader_completeness::NAME,
    state_machine::NAME,
    monotonic::NAME,
    revisions::NAME,
    levels::NAME,
    quorum::NAME,
    fences::NAME,
    split_brain::NAME,
    chain::NAME,
    one_transition::NAME,
    voters::NAME,
    damper::NAME,
    expelled::NAME,
    acknowledged::NAME,
    linearizability::NAME,
    lists::NAME,
    watch::NAME,
    leases::NAME,
    certificates::NAME,
    workloads::NAME,
    supervision::NAME,
    progress::NAME,
    liveness::NAME,
    versions::NAME,
];

/// Returns the first violation of each violated invariant, in the order of [`NAMES`].
pub fn check_all(record: &Record) -> Vec<Violation> {
    let history = History::new(record);
    ALL.iter().filter_map(|check| check(&history).err()).collect()
}
