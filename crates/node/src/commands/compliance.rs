//! `engenho compliance scan`.

use engenho_admin::chain::ScanCompliance;
use engenho_admin::{Client, Target};
use engenho_kensa::{Outcome, Report};
use serde_json::json;

use super::print_json;
use crate::cli::{ComplianceCommand, ReportFormat};
use crate::output::{CommandError, clean, plural, print};

/// Runs a scan and prints its report.
pub(crate) async fn compliance(
    ComplianceCommand::Scan { output, strict }: ComplianceCommand,
    target: &Target,
) -> Result<(), CommandError> {
    let report = Client::open(target).await?.call(&ScanCompliance).await?;
    match output {
        ReportFormat::Json => print_json(&json!(report))?,
        ReportFormat::Oscal => print_json(&report.to_oscal())?,
        _ => print(&text(&report, output == ReportFormat::Wide))?,
    }
    match report.summary.get(&Outcome::Fail) {
        Some(count @ 1..) if strict => Err(CommandError::failed(
            format!("{} failed", plural(*count, "control")),
            "apply the remedies in the report",
        )),
        _ => Ok(()),
    }
}

fn text(report: &Report, is_wide: bool) -> String {
    let row = |id: &str, result: &str, text: &str| clean(&format!("{id:16}{result:16}{text}"));
    let mut lines = vec![row("CONTROL", "RESULT", "DESCRIPTION")];
    for control in &report.controls {
        lines.push(row(&control.id, control.status.as_str(), &control.title));
        if is_wide || control.status == Outcome::Fail {
            lines.extend(control.evidence.iter().map(|seen| row("", "", &format!("- {seen}"))));
            if matches!(control.status, Outcome::Fail | Outcome::Manual) {
                lines.push(row("", "", &format!("Remedy: {}", control.remedy)));
            }
        }
    }
    let totals: Vec<String> = report
        .summary
        .iter()
        .map(|(outcome, count)| format!("{count} {}", outcome.as_str()))
        .collect();
    format!(
        "{}\n\n{}: {}",
        lines.join("\n"),
        clean(&report.benchmark),
        totals.join(", ")
    )
}
