//! Arguments of `import` and `export`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use engenho_import::{PlacementFlags, TransferFlags};

use super::OutputFlag;
use super::values::Seconds;

/// Arguments of `import`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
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
    /// Send no request to the source's sites and load balancers, so that `import verify` cannot compare their answers
    #[arg(long)]
    pub no_probes: bool,
    /// Record the source's behaviour afresh, even where it is worse than in an earlier pass
    #[arg(long)]
    pub replace_record: bool,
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
pub enum ImportCommand {
    /// Copy the last changes of this machine's imported volumes, once the source's workloads have stopped
    #[command(after_help = "Examples:\n  \
        engenho import volumes --volumes-from ssh:root@\n  \
        engenho import volumes --move  # after the finish, and before you uninstall the source")]
    Volumes(ImportVolumesArgs),
    /// Copy the images that workloads need from the source's containerd on this machine
    #[command(after_help = "Examples:\n  \
        engenho import images         # on each machine that ran the source, which may be running or stopped\n  \
        engenho import images --pull  # on one member, while the source's registry and DNS still answer\n\n\
        Members share the images, and any pod can use them, even those that needed a pull secret.")]
    Images(ImportImagesArgs),
    /// End the import and start its workloads
    #[command(
        after_help = "Examples:\n  engenho import finish\n\nStop the source's workloads first, or they run twice."
    )]
    Finish(ImportFinishArgs),
    /// Compare sites, load balancers and workloads with the record of the source
    #[command(after_help = "Examples:\n  engenho import verify --wait 10m\n\n\
        The exit code is 1 if anything differs, or could not be checked before the move or now.")]
    Verify(ImportVerifyArgs),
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
pub struct ImportGatewayArgs {
    /// Only print what would change for each Ingress and route
    #[arg(long, conflicts_with_all = ["undo", "yes"])]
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
pub struct ImportUninstallSourceArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Arguments of `import volumes`.
#[derive(Debug, Args)]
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
pub struct ImportFinishArgs {
    /// Finish although objects or the data of volumes are missing
    #[arg(long)]
    pub force: bool,
    /// Deployment, StatefulSet or DaemonSet to start without the admission webhooks that are not ready; repeatable
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub without_webhooks: Vec<String>,
    /// Do not check whether the source's sites and load balancers still answer
    #[arg(long)]
    pub no_probes: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import images`.
#[derive(Debug, Args)]
pub struct ImportImagesArgs {
    /// Root directory of containerd [default: those of k3s, RKE2, k0s, MicroK8s and containerd itself]
    #[arg(long, value_name = "DIR")]
    pub containerd_root: Option<PathBuf>,
    /// Also copy the images that no workload names
    #[arg(long)]
    pub all: bool,
    /// Pull the needed images that cannot be copied and that no member has
    #[arg(long)]
    pub pull: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import verify`.
#[derive(Debug, Args)]
pub struct ImportVerifyArgs {
    /// Repeat the comparison for up to this time, while waiting can improve it
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<Seconds>,
    /// Compare only addresses and workloads, and send no request to sites and load balancers
    #[arg(long)]
    pub no_probes: bool,
    /// Confirm that no pod of the source runs, so that answers at its addresses are this cluster's
    #[arg(long)]
    pub source_stopped: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// New or empty directory for the manifests
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    #[command(flatten)]
    pub output: OutputFlag,
}
