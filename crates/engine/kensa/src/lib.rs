//! kensa: the compliance scan. It judges facts about a cluster against the CIS Kubernetes Benchmark and the Pod Security
//! Standards, and does no I/O.
//!
//! `controls.yaml` lists the controls. `checks` decides the automated ones, and `objects` collects evidence for them.

mod checks;
mod facts;
mod objects;
mod oscal;
mod report;
#[cfg(test)]
mod tests;

pub use facts::{ApiFacts, AuditFacts, Facts, FileFacts, FileRole, KubeletFacts, MemberFacts, Probe};
pub use objects::{Findings, PREFIXES};
pub use report::{Control, Outcome, Report};
