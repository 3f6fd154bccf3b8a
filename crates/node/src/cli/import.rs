//! Arguments of `import` and `export`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use engenho_import::{PlacementFlags, TransferFlags};

use super::OutputFlag;

/// Arguments of `import`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
#[non_exhaustive]
pub struct ImportArgs {
    /// Kubeconfig of the cluster to copy, with the permission to read all objects
    #[arg(long, value_name = "KUBECONFIG", required = true)]
    pub from: Option<PathBuf>,
    /// Context in --from [default: its current context]
    #[arg(long, value_name = "NAME")]
    pub from_context: Option<String>,
    /// Only print the report; needs no engenho cluster
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub placement: PlacementFlags,
    #[command(flatten)]
    pub transfer: TransferFlags,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<ImportCommand>,
}

/// Subcommands of `import`.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum ImportCommand {
    /// Copy the last changes of this machine's imported volumes, once the source's workloads have stopped
    #[command(after_help = "Examples:\n  \
        engenho import volumes --volumes-from ssh:root@\n  \
        engenho import volumes --move  # after the finish, and before you uninstall the source")]
    Volumes(ImportVolumesArgs),
    /// End the import and start its workloads
    #[command(
        after_help = "Examples:\n  engenho import finish\n\nStop the source's workloads first, or they run twice."
    )]
    Finish(ImportFinishArgs),
    /// Uninstall k3s, RKE2, MicroK8s, k0s or kubeadm's node from this machine, and keep the volumes
    #[command(after_help = "Examples:\n  engenho import uninstall-source\n\n\
        This machine's member and its pods stop while the source's uninstaller runs.")]
    UninstallSource(ImportUninstallSourceArgs),
    /// Replace the cluster's Traefik or ingress-nginx with the built-in gateway
    #[command(after_help = "Examples:\n  engenho import gateway --dry-run\n  engenho import gateway --undo")]
    Gateway(ImportGatewayArgs),
}

/// Arguments of `import gateway`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct ImportGatewayArgs {
    /// Only print what would change for each Ingress and route
    #[arg(long, conflicts_with = "undo")]
    pub dry_run: bool,
    /// Go back to the earlier ingress controller
    #[arg(long)]
    pub undo: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import uninstall-source`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct ImportUninstallSourceArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Arguments of `import volumes`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct ImportVolumesArgs {
    /// Volumes to work on [default: all]
    #[arg(value_name = "VOLUME|NAMESPACE/CLAIM")]
    pub names: Vec<String>,
    /// Kubeconfig of the source, to read volumes through its pods
    #[arg(long, value_name = "KUBECONFIG")]
    pub from: Option<PathBuf>,
    /// Context in --from [default: its current context]
    #[arg(long, value_name = "NAME")]
    pub from_context: Option<String>,
    /// Move adopted volumes out of the source's directories, which its uninstaller deletes
    #[arg(long = "move")]
    pub moves: bool,
    #[command(flatten)]
    pub transfer: TransferFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import finish`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct ImportFinishArgs {
    /// Finish although objects or the data of volumes are missing
    #[arg(long)]
    pub force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `export`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct ExportArgs {
    /// New or empty directory for the manifests
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    #[command(flatten)]
    pub output: OutputFlag,
}
