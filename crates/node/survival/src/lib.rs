//! The survival model: what stops, what is lost and what comes back if a machine dies now.
//!
//! The caller keeps a [`State`] up to date from the store, and describes the members as [`Machine`]s. Everything else is a
//! pure function of those two. Whatever the model cannot decide is unknown, and never counts as surviving.
//!
//! | Module | Decides |
//! |---|---|
//! | `predict` | The [`Report`], from `quorum`, `data`, `workloads` and `addresses` |
//! | `risks` | The findings that follow from a report |
//! | `problems` | What is wrong with workloads now |
//! | [`reboot`] | The findings that a planned reboot explains |
//! | [`guard`] | Whether a machine may restart, be drained or be removed |

mod addresses;
mod data;
pub mod guard;
mod machine;
mod pod;
mod predict;
mod problems;
mod quorum;
pub mod reboot;
mod report;
mod risks;
mod state;
mod symptom;
#[cfg(test)]
mod tests;
mod trial;
mod workloads;

pub use addresses::ADDRESS_LEASES;
pub use data::LocalVolume;
pub use machine::{Machine, Presence, SoleRelay, Traffic};
pub use predict::predict;
pub use problems::{NamespaceRow, Problem, Workloads, workloads};
pub use report::{Cause, Effect, Loss, Outcome, Quorum, Report, Verdict};
pub use risks::{risks, unchecked_workloads};
pub use state::{Controller, State};

/// The codes of the findings that [`risks`] and [`unchecked_workloads`] return.
#[rustfmt::skip]
const RISK_CODES: [&str; 16] = [
    "FailoverUnknown", "LastCopy", "MoreRisks", "NoFailover", "NoOtherHolder", "NoRoomForFailover", "NotReplaced",
    "PlacementRules", "QuorumAtRisk", "ReplicasOnOneMachine", "SingleCopy", "SoleImage", "SoleRelay", "SoleSnapshot",
    "SurvivalUnchecked", "WorkloadsUnchecked",
];

/// The codes of the findings that [`Workloads::findings`] returns.
#[rustfmt::skip]
const PROBLEM_CODES: [&str; 14] = [
    "ClaimLost", "ClaimPending", "ContainerNotStarted", "CrashLoop", "ImagePullFailed", "JobFailed",
    "MoreWorkloadProblems", "NoLoadBalancerAddress", "PodFailed", "PodNotReady", "PodOnDeadMachine", "PodsNotCreated",
    "RolloutStalled", "Unschedulable",
];

/// Returns whether a finding comes from this crate.
pub fn is_own(finding: &foundation::finding::Finding) -> bool {
    RISK_CODES.contains(&&*finding.code) || is_workload_problem(finding)
}

/// Returns whether a finding is a problem of a workload, which its objects' own status and Events also show.
pub fn is_workload_problem(finding: &foundation::finding::Finding) -> bool {
    PROBLEM_CODES.contains(&&*finding.code)
}

/// Number of names in one message.
const NAMED_MAX: usize = 3;

/// Joins the first names, and counts the rest: `a, b, c and 2 more`.
fn listed(names: &[impl AsRef<str>], conjunction: &str) -> String {
    let mut words = Vec::from_iter(names.iter().take(NAMED_MAX).map(|name| name.as_ref().to_owned()));
    words.extend((names.len() > NAMED_MAX).then(|| format!("{} more", names.len() - NAMED_MAX)));
    match words.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} {conjunction} {last}", rest.join(", ")),
        _ => words.concat(),
    }
}

/// Turns the subject `KIND/NAME` into the words `KIND NAME`.
fn title(subject: &str) -> String {
    subject.replacen('/', " ", 1)
}
