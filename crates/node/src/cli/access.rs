//! Arguments of `ticket`, `kubeconfig` and `class`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::OutputFlag;
use super::values::Seconds;

/// `ticket`.
#[derive(Debug, Args)]
pub struct TicketArgs {
    /// How long it is valid
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    pub expires: Seconds,
    /// How many members it admits
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=5000))]
    pub uses: u32,
    /// Admit witnesses only
    #[arg(long)]
    pub witness: bool,
    /// Admit nodes only: machines that run pods, and never hold a replica or a key of the cluster
    #[arg(long, conflicts_with = "witness")]
    pub node: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<CredentialCommand>,
}

/// `kubeconfig`.
#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// URL of the API [default: that of the answering member]
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// User it is for [default: the cluster administrator]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Group of that user; repeatable
    #[arg(long, value_name = "GROUP", value_delimiter = ',', requires = "user")]
    pub group: Vec<String>,
    /// Write it to a file only its owner can read
    #[arg(long, value_name = "FILE", conflicts_with = "merge")]
    pub out: Option<PathBuf>,
    /// Merge it into $KUBECONFIG, or ~/.kube/config, and make it current
    #[arg(long)]
    pub merge: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<CredentialCommand>,
}

/// Subcommands of `ticket` and `kubeconfig`.
#[derive(Debug, Subcommand)]
pub enum CredentialCommand {
    /// List those that have not expired
    #[command(after_help = "Examples:\n  engenho ticket list\n  engenho kubeconfig list -o json")]
    List(OutputFlag),
    /// Revoke one on every member
    #[command(after_help = "Examples:\n  engenho ticket revoke 3f9a1c07be\n  engenho kubeconfig revoke 5d02e7aa41")]
    Revoke {
        /// Its id, as `list` shows it; for a kubeconfig also its certificate's serial number
        #[arg(value_name = "ID")]
        id: String,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// `class`.
#[derive(Debug, Args)]
pub struct ClassArgs {
    /// Name, id or the beginning of an id
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Its new class
    #[arg(value_name = "CLASS", value_enum)]
    pub class: NewClass,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// The classes that a member can be given after it has joined.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum NewClass {
    /// May hold a replica and the cluster's keys, and administer the cluster
    Control,
    /// Only runs pods
    Node,
}
