//! Arguments of the subcommands of `engenho volume` that act on the whole cluster.

use clap::Subcommand;

use super::OutputFlag;

/// Subcommands of `volume` for the replicas of sized and replicated volumes.
#[derive(Debug, Subcommand)]
pub enum ReplicaCommand {
    /// Show the cluster's sized and replicated volumes, or the copies of one
    #[command(after_help = "Examples:\n  engenho volume status\n  engenho volume status shop/data")]
    Status {
        /// Claim as NAMESPACE/NAME, or name of the volume
        volume: Option<String>,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Verify all copies of a volume and its snapshots, and repair damage from a good copy
    #[command(after_help = "Examples:\n  engenho volume scrub shop/data")]
    Scrub {
        /// Claim as NAMESPACE/NAME, or name of the volume
        volume: String,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Move the replicas of replicated volumes away from a member
    #[command(after_help = "Examples:\n  engenho volume evacuate n2")]
    Evacuate {
        /// Member name, ID or ID prefix
        member: String,
        /// Keep the replicas that have not moved yet
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Continue an unavailable or diverged volume from one copy, and overwrite the others
    #[command(after_help = "Examples:\n  engenho volume recover shop/data --from n2")]
    Recover {
        /// Claim as NAMESPACE/NAME, or name of the volume
        volume: String,
        /// Node whose copy is kept
        #[arg(long, value_name = "NODE")]
        from: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}
