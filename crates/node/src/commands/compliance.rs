//! `engenho compliance scan`.

use clap::{Subcommand, ValueEnum};
use engenho_admin::chain::ScanCompliance;
use engenho_admin::{Client, Target};
use engenho_kensa::{Outcome, Report};
use serde_json::json;

use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on, print_json};
use crate::output::{CommandError, clean, plural, print};

/// Check the cluster against the CIS Kubernetes Benchmark and the Pod Security Standards
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  engenho compliance scan")]
pub enum ComplianceCommand {
    /// Assess every control on all members, and print the results with evidence and remedies
    #[command(after_help = "Examples:\n  \
        engenho compliance scan\n  \
        engenho compliance scan -o oscal > assessment-results.json\n  \
        engenho compliance scan --strict --kubeconfig auditor.kubeconfig")]
    Scan {
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
        output: ReportFormat,

        /// Exit with code 1 if a control fails
        #[arg(long)]
        strict: bool,
    },
}

impl Run for ComplianceCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(LOG_HINT).wide()
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(compliance(self, &cx.target))
    }
}

/// Format of a compliance report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReportFormat {
    /// One line for each control, and the details of failures
    #[value(alias = "text")]
    Table,
    /// The details of every control
    Wide,
    /// JSON
    Json,
    /// OSCAL assessment results in JSON
    Oscal,
}

/// Runs a scan and prints its report.
async fn compliance(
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
