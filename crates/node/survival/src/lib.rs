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
//! | [`guard`] | Whether a machine may restart, be drained or be removed |

mod addresses;
mod data;
pub mod guard;
mod machine;
mod pod;
mod predict;
mod problems;
mod quorum;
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

/// The codes of the findings that [`risks`] and [`Workloads::findings`] return.
#[rustfmt::skip]
const CODES: [&str; 30] = [
    "ClaimLost", "ClaimPending", "ContainerNotStarted", "CrashLoop", "FailoverUnknown", "ImagePullFailed", "JobFailed",
    "LastCopy", "MoreRisks", "MoreWorkloadProblems", "NoFailover", "NoLoadBalancerAddress", "NoOtherHolder",
    "NoRoomForFailover", "NotReplaced", "PlacementRules", "PodFailed", "PodNotReady", "PodOnDeadMachine",
    "PodsNotCreated", "QuorumAtRisk", "ReplicasOnOneMachine", "RolloutStalled", "SingleCopy", "SoleImage", "SoleRelay",
    "SoleSnapshot", "SurvivalUnchecked", "Unschedulable", "WorkloadsUnchecked",
];

/// Returns whether a finding comes from this crate.
pub fn is_own(finding: &foundation::finding::Finding) -> bool {
    CODES.contains(&&*finding.code)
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
