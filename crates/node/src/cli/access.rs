//! Arguments of `ticket`, `kubeconfig` and `class`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::OutputFlag;
use super::values::Seconds;

/// Arguments of `ticket`.
#[derive(Debug, Args)]
pub struct TicketArgs {
    /// Lifetime of the ticket, such as 30m or 7d
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    pub expires: Seconds,
    /// Number of machines that can join with the ticket (1 to 5000)
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=5000))]
    pub uses: u32,
    /// Admit only witnesses, which vote but serve no API and run no pods
    #[arg(long)]
    pub witness: bool,
    /// Admit only members of the class node, which run pods but never hold a replica or the cluster's keys
    #[arg(long, conflicts_with = "witness")]
    pub node: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<CredentialCommand>,
    /// Dial the new machine at this address, because it cannot reach any member; the default port is 7443
    #[arg(long, value_name = "HOST[:PORT]")]
    pub dial: Option<String>,
}

/// Arguments of `kubeconfig`.
#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// API server URL to write into the kubeconfig [default: that of --api-vip, or else this member's]
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// Point the kubeconfig at `engenho forward` on this local address, and add a context for each control member
    #[arg(long, value_name = "ADDR:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:6445", value_parser = loopback, conflicts_with = "server")]
    pub forwarded: Option<std::net::SocketAddr>,
    /// User name in the client certificate [default: the cluster administrator]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Group in the client certificate; repeatable, requires --user; write a comma in a name as `\,`
    #[arg(long, value_name = "GROUP", value_delimiter = ',', requires = "user")]
    pub group: Vec<String>,
    /// Write the kubeconfig to this file, with mode 0600, instead of standard output
    #[arg(long, value_name = "FILE", conflicts_with = "merge")]
    pub out: Option<PathBuf>,
    /// Merge into $KUBECONFIG or ~/.kube/config, and switch to the new context
    #[arg(long)]
    pub merge: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<CredentialCommand>,
}

/// Members' certificates are valid for these two local addresses only.
fn loopback(text: &str) -> Result<std::net::SocketAddr, String> {
    let is_local = |address: &std::net::SocketAddr| {
        ["127.0.0.1", "::1"].contains(&address.ip().to_string().as_str()) && address.port() != 0
    };
    text.parse()
        .ok()
        .filter(is_local)
        .ok_or_else(|| "expected 127.0.0.1:PORT or [::1]:PORT".to_owned())
}

/// Subcommands of `ticket` and `kubeconfig`.
#[derive(Debug, Subcommand)]
pub enum CredentialCommand {
    /// List those that were issued and have not expired
    #[command(after_help = "Examples:\n  engenho ticket list\n  engenho kubeconfig list -o json")]
    List(OutputFlag),
    /// Revoke one by its ID, on all members
    #[command(after_help = "Examples:\n  engenho ticket revoke 3f9a1c07be\n  engenho kubeconfig revoke 5d02e7aa41")]
    Revoke {
        /// ID shown by `list`, or the serial number of a kubeconfig's certificate
        #[arg(value_name = "ID")]
        id: String,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// Arguments of `class`.
#[derive(Debug, Args)]
pub struct ClassArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// New class
    #[arg(value_name = "CLASS", value_enum)]
    pub class: NewClass,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// The classes that a member can be given after it has joined.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum NewClass {
    /// Can hold a replica and the cluster's keys, and administer the cluster
    Control,
    /// Only runs pods
    Node,
}
