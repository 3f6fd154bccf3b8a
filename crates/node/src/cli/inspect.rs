//! Arguments of `ui` and `compliance`.

use std::net::SocketAddr;

use clap::{Args, Subcommand, ValueEnum};

use super::values;

/// Arguments of `ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Loopback address to serve the console on; port 0 picks a free one
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,

    /// Print the URL without opening a browser
    #[arg(long)]
    pub no_open: bool,
}

/// Subcommands of `compliance`.
#[derive(Debug, Subcommand)]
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
