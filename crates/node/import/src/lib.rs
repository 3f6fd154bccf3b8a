//! Import from another cluster, and export to manifests.
//!
//! This crate connects the rules of `engenho-import-plan`, the member's API in `engenho-import-target` and the local
//! volumes of `engenho-import-volumes`. It reaches the source's API only through a [`Reader`], which cannot write.
//!
//! An import reads the source twice: [`Import::prepare`] makes the report, and [`Import::copy`] writes the objects. All
//! state is in the target, so a run that resumes is just another pass.
//!
//! [`CarriedImages`] brings the images along, and [`Verification`] compares the behaviour of both clusters.

mod destination;
mod export;
mod finish;
mod images;
mod import;
mod inputs;
mod inventory;
mod meter;
mod reader;
mod stopped;
mod switch;
mod verify;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use destination::{Destination, LocalMember};
pub use engenho_import_plan::{Finding, Report};
pub use engenho_import_volumes::{Outcome, Pass, PlacementFlags, Progress, Stage, TransferFlags};
pub use export::export;
pub use finish::Finish;
pub use images::{CarriedImages, ImageOptions, ImageOutcome};
pub use import::{Copied, Import};
pub use inputs::{ImportOptions, time_zone};
pub use reader::{List, Reader};
pub use switch::{Answer, GatewaySwitch};
pub use verify::{Comparison, Difference, RecordOptions, Verdict, Verification, VerifyOptions};

/// Returns a finding on some objects, or `None` if there are none.
fn finding(
    severity: engenho_import_plan::Severity,
    code: &'static str,
    problem: &str,
    remedy: &str,
    objects: impl IntoIterator<Item = String>,
) -> Option<Finding> {
    let mut report = Report::default();
    for object in objects {
        report.add_for(Finding::new(severity, code, problem, remedy), &object);
    }
    report.findings().next().cloned()
}
