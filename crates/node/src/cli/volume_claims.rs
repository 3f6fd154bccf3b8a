//! Arguments of `engenho volume deleted`, `undelete`, `erase` and `revert`.

use clap::Subcommand;
use engenho_volume_backup::ClaimName;

use super::OutputFlag;

/// Subcommands of `volume` for deleted claims and snapshots.
#[derive(Debug, Clone, Subcommand)]
pub enum ClaimCommand {
    /// List the deleted claims whose data is still kept
    #[command(after_help = "Examples:\n  engenho volume deleted\n  engenho volume deleted -o json")]
    Deleted(OutputFlag),
    /// Bring a deleted claim back, with its data and snapshots
    #[command(after_help = "Examples:\n  \
        engenho volume undelete shop/data\n  \
        engenho volume undelete shop/data --yes --delete-pods\n  \
        engenho volume undelete shop/data --to rescue/data")]
    Undelete {
        /// Deleted claim as NAMESPACE/NAME, or name of the volume as printed by `engenho volume deleted`
        volume: String,
        /// Claim that gets the data; it and its namespace are created if they do not exist [default: the deleted one]
        #[arg(long, value_name = "NAMESPACE/CLAIM")]
        to: Option<ClaimName>,
        /// Delete the pods of a claim that is replaced
        #[arg(long)]
        delete_pods: bool,
        /// Replace a claim of that name without confirmation; its data is kept in turn
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Erase the kept data of a deleted claim now
    #[command(after_help = "Examples:\n  engenho volume erase shop/data")]
    Erase {
        /// Deleted claim as NAMESPACE/NAME, or name of the volume as printed by `engenho volume deleted`
        volume: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Revert a claim to one of its snapshots
    #[command(after_help = "Examples:\n  engenho volume revert shop/data monday")]
    Revert {
        /// Claim to revert; no pod may use it
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: ClaimName,
        /// Name of a VolumeSnapshot of the claim
        snapshot: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}
