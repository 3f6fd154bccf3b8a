//! The rules of an import or export, and their report. This crate does no I/O.
//!
//! A [`Survey`] first collects the facts that relate objects to each other. A [`Plan`] or an [`Export`] then decides on
//! each object alone, so objects can be streamed in any order. A [`Report`] counts the decisions.
//!
//! | part | path |
//! |---|---|
//! | the resources to read, and their versions | `resources.rs` |
//! | objects that every Kubernetes cluster makes for itself | `generated.rs` |
//! | each distribution's own components | `distribution.rs` |
//! | their flags and configuration files | `settings/` |
//! | changes and findings of an import, by subject | `import/` |
//! | the later change to the built-in gateway | `switch/` |
//! | manifests for upstream Kubernetes | `export.rs` |
//! | the rules that a restore shares | `restore.rs` |

mod decision;
mod distribution;
mod dns;
mod export;
mod facts;
mod generated;
mod import;
mod object;
mod originals;
mod report;
mod resources;
mod restore;
mod settings;
mod software;
mod summary;
mod survey;
mod switch;
mod table;
mod version_range;

pub use decision::{Decision, Reason, Rule};
pub use distribution::Distribution;
pub use dns::DnsCheck;
pub use export::Export;
pub use facts::{AnnotationCheck, FlagAdvice, Inputs, Resource, Source, Target};
pub use import::Plan;
pub use originals::{ORIGINALS, rewrite_immutable};
pub use report::{Counts, Finding, Report, Severity};
pub use restore::{RESUME_HINT, RestoreRules, SUSPENDED_BY_RESTORE, hold_job};
pub use summary::Summary;
pub use survey::{Read, Survey};
pub use switch::{Inventory, Site, Switch, Write};
