//! Command-line definition: commands, flags and help texts.
//!
//! A flag's value comes from the command line, else the environment (`ENGENHO_` and the flag's name), else the
//! configuration file, else the default. The doc comments of flags and commands are the `--help` text, from which
//! docs/reference is generated.

mod access;
mod caixa;
mod chain;
mod cluster_flags;
mod command_line;
pub(crate) mod component_flags;
mod config_file;
mod config_task;
mod data_flags;
pub(crate) mod dev_task;
mod effective;
mod envtest;
mod help;
mod host;
pub(crate) mod ignored;
mod import;
mod inspect;
mod install_flags;
pub(crate) mod join_secret;
pub(crate) mod k3s;
mod keys;
mod kind;
mod lifecycle;
mod node_flags;
mod otlp_flags;
mod parse;
mod precedence;
mod release;
mod scope;
mod setting_class;
mod traffic_flags;
pub mod values;
mod volume;
mod volume_backup;
mod volume_claims;
mod volume_replicas;
mod volume_task;

use std::path::PathBuf;

pub use access::{ClassArgs, CredentialCommand, KubeconfigArgs, NewClass, TicketArgs};
pub use caixa::CaixaCommand;
pub use chain::{BundleFlag, ChainCommand, ChainExportArgs, ChainLogArgs, ChainShowArgs, ChainVerifyArgs};
use clap::{Arg, ArgAction, Args, Subcommand, ValueEnum};
use clap_complete::Shell;
pub use command_line::Cli;
pub(crate) use config_task::{ChangeFlags, ConfigTask};
pub use data_flags::registries;
pub use effective::{ConfigKey, EffectiveConfig, Origin, member_keys};
pub(crate) use envtest::EnvtestArgs;
pub use host::{ConfigCommand, DevArgs, DoctorArgs, Init, InstallArgs, ResetArgs, SupportBundleArgs, UninstallArgs};
pub use import::{
    ExportArgs, ImportArgs, ImportCommand, ImportFinishArgs, ImportGatewayArgs, ImportImagesArgs,
    ImportUninstallSourceArgs, ImportVerifyArgs, ImportVolumesArgs,
};
pub use inspect::{ComplianceCommand, ReportFormat, UiArgs};
pub use keys::{KeyKind, KeysCommand, RotateArgs};
pub use lifecycle::{SnapshotCommand, SnapshotFileArgs, UpgradeArgs, UpgradeCommand};
pub use node_flags::{Component, FakeFlags, LogFlags, LogFormat, NodeFlags, hostname_label};
pub(crate) use node_flags::{FREE_TEXTS, kubelet_config};
pub use otlp_flags::{OtlpFlags, SAMPLE_RATIO_KEY};
pub(crate) use parse::unread_file_warning;
pub use parse::{CONFIG_FILE, ParseError, command, parse, variable};
pub(crate) use release::ReleaseKeysTask;
pub(crate) use scope::Scope;
pub use setting_class::SettingClass;
use values::ReplicaCount;
pub use volume::VolumeCommand;
pub(crate) use volume_backup::backup_check_interval;
pub use volume_backup::{RepositoryFlags, VolumeBackupArgs, VolumeBackupsArgs, VolumeForgetArgs, VolumeRestoreArgs};
pub(crate) use volume_claims::ClaimTask;
pub use volume_replicas::ReplicaCommand;
pub(crate) use volume_task::VolumeTask;

/// Global flags.
#[derive(Debug, Clone, Args)]
pub struct Common {
    /// Data directory, which holds this member's key, Raft log and store
    #[arg(long, global = true, value_name = "DIR", default_value_os_t = default_data_dir())]
    pub data_dir: PathBuf,

    /// Configuration file in TOML [default: /etc/engenho/config.toml, if run as root without --data-dir]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Send the command to the cluster in this kubeconfig, under RBAC, instead of to the local member
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,

    /// Context in --kubeconfig, or else in $KUBECONFIG or ~/.kube/config
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    #[value(alias = "text")]
    Table,
    /// Human-readable text with additional columns
    Wide,
    /// JSON
    Json,
}

/// The `--output` flag.
#[derive(Debug, Clone, Args)]
pub struct OutputFlag {
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
    pub output: Output,
}

/// Top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a member in the foreground, creating a new cluster on first start
    #[command(after_help = "Examples:\n  \
        engenho up\n  \
        engenho up --advertise 203.0.113.7 --zone rack-1\n  \
        engenho up --data-dir /tmp/a --api 127.0.0.1:16443 --mesh 127.0.0.1:17443 --metrics off\n\n\
        If the data directory already belongs to a cluster, the member resumes there. SIGTERM stops it gracefully.\n\
        The administrator's kubeconfig is written to DATA_DIR/admin.kubeconfig.")]
    #[command(args = join_secret::flags())]
    Up(UpArgs),
    /// Run a member in the foreground, joining an existing cluster with a ticket
    #[command(after_help = "Examples:\n  \
        engenho join engenho1...\n  \
        engenho join engenho1... --zone rack-2\n  \
        engenho join engenho1... --witness         # add a third vote to a two-machine cluster\n  \
        ssh first engenho ticket | engenho join -  # keep the ticket out of the process list")]
    Join(JoinArgs),
    /// Install and start a member as a systemd or OpenRC service
    #[command(after_help = "Examples:\n  \
        engenho install                               # create a cluster\n  \
        engenho install --tls-san k8s.example.org     # add a name to the API server certificate\n  \
        ssh first engenho ticket | engenho install -  # join a cluster\n  \
        engenho install --zone rack-2 --dry-run       # show what would change\n  \
        engenho install - --wait 10m -o json <ticket  # wait for a cluster that is not up yet\n\n\
        Flags are saved in /etc/engenho/config.toml. Run the command again to change them; pods keep running.\n\
        An identical run changes and restarts nothing.")]
    #[command(args = install_flags::flags())]
    #[command(args = join_secret::flags())]
    Install(InstallArgs),
    /// Stop the service, remove its pods, and delete the installed files
    #[command(after_help = "Examples:\n  \
        engenho uninstall               # keep the data, so that `engenho install` restores the member\n  \
        engenho uninstall --data --yes  # also delete the data\n\n\
        To remove the member from a cluster that has other members, run `engenho leave` first.")]
    #[command(arg = force("With --data, continue"))]
    Uninstall(UninstallArgs),
    /// Show or change the cluster's settings, and show or validate this machine's configuration
    #[command(after_help = "Examples:\n  \
        engenho config get\n  \
        engenho config set audit-policy ./audit.yaml\n  \
        engenho config show\n  \
        engenho config check /etc/engenho/config.toml")]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Collect logs, status and network settings for a bug report
    #[command(after_help = "Examples:\n  \
        engenho support-bundle --out bundle.tar.gz\n\n\
        The archive contains no keys, tokens or Secrets. It does contain hostnames, object names and IP addresses.")]
    SupportBundle(SupportBundleArgs),
    /// Generate man pages
    #[command(hide = true, after_help = "Examples:\n  engenho man /usr/local/share/man/man1")]
    Man {
        /// Existing directory to write the pages to
        dir: PathBuf,
    },
    /// Create, list or revoke tickets, the tokens with which machines join
    #[command(after_help = "Examples:\n  \
        engenho ticket                        # admit one control member within 24 hours\n  \
        engenho ticket --expires 1h --uses 5  # admit five within an hour\n  \
        engenho ticket --node                 # admit a machine that only runs pods\n  \
        engenho ticket --witness              # admit a machine that only votes\n  \
        engenho ticket --dial 203.0.113.7     # admit a public machine to a cluster behind NAT\n\n\
        Pass the ticket to `engenho install` or `engenho join` on the new machine. Keep it secret: without --node or\n\
        --witness, it grants full control of the cluster.")]
    #[command(arg = access::dial_flag())]
    Ticket(TicketArgs),
    /// Show the cluster's members, roles, leader and health
    #[command(after_help = "Examples:\n  \
        engenho status\n  \
        engenho status --watch\n  \
        engenho status --ready    # for a health check\n  \
        engenho status -o json | jq -r .leader")]
    #[command(arg = ready())]
    Status(StatusArgs),
    /// Open the web console
    #[command(after_help = "Examples:\n  \
        engenho ui --kubeconfig ana.kubeconfig\n  \
        engenho ui --listen 127.0.0.1:8001 --no-open\n\n\
        The console only reads. Without --kubeconfig, it uses the local member's admin.kubeconfig, or else kubectl's.")]
    Ui(UiArgs),

    /// Check the cluster against the CIS Kubernetes Benchmark and the Pod Security Standards
    #[command(after_help = "Examples:\n  engenho compliance scan")]
    Compliance {
        #[command(subcommand)]
        command: ComplianceCommand,
    },

    /// Convert caixa's descriptions of services and applications
    #[command(after_help = "Examples:\n  engenho caixa convert caixa.lisp")]
    Caixa {
        #[command(subcommand)]
        command: CaixaCommand,
    },

    /// Explain the scheduler's decision for a pod
    #[command(after_help = "Examples:\n  \
        engenho explain pod web-0\n  \
        engenho explain pod shop/web-0 -o json\n\n\
        A pod that is already bound to a node is evaluated as if it were unscheduled.")]
    Explain {
        #[command(subcommand)]
        command: ExplainCommand,
    },
    /// Manage container images on this member
    #[command(after_help = "Examples:\n  \
        engenho image import app.tar\n  \
        engenho image pull docker.io/library/nginx:1.29\n  \
        engenho image list")]
    Image {
        #[command(subcommand)]
        command: ImageCommand,
    },
    /// List, back up, restore, move and repair volumes
    #[command(after_help = "Examples:\n  engenho volume list")]
    Volume {
        #[command(subcommand)]
        command: VolumeCommand,
    },
    /// List or download the engenho binaries that members run
    #[command(after_help = "Examples:\n  engenho binary list")]
    Binary {
        #[command(subcommand)]
        command: BinaryCommand,
    },
    /// Show or set the desired number of voters and standbys
    #[command(after_help = "Examples:\n  \
        engenho formation get\n  \
        engenho formation set --voters 3 --standbys 2 --spread zone")]
    Formation {
        #[command(subcommand)]
        command: FormationCommand,
    },
    /// Make a member a voter when possible, in place of another
    #[command(after_help = "Examples:\n  \
        engenho promote n4\n\n\
        The preference lasts until `engenho release n4`.")]
    Promote(MemberArgs),
    /// Demote a voter to standby, or a standby to worker
    #[command(after_help = "Examples:\n  \
        engenho demote n2\n\n\
        The demotion lasts until `engenho release n2`.")]
    Demote(MemberArgs),
    /// Remove a member's voter or standby role; does not evict pods (`kubectl drain` does)
    #[command(after_help = "Examples:\n  \
        engenho drain n2                      # move the replica to another member\n  \
        kubectl drain n2 --ignore-daemonsets  # evict the pods\n\n\
        The member becomes a worker until `engenho release n2`. This command does not evict pods or cordon the Node.\n\
        Before maintenance, run `kubectl drain` as well.")]
    #[command(arg = force("Drain"))]
    Drain(MemberArgs),
    /// Undo promote, demote or drain, so that the cluster chooses the member's role again
    #[command(after_help = "Examples:\n  engenho release n2")]
    Release(MemberArgs),
    /// Change a member's class to control or node
    #[command(after_help = "Examples:\n  \
        engenho class n2 control                   # allow n2 to hold a replica\n  \
        engenho drain n3 && engenho class n3 node  # restrict n3 to running pods")]
    Class(ClassArgs),
    /// Show or finish a key rotation, or print the snapshot passphrase
    #[command(after_help = "Examples:\n  engenho keys status\n  engenho keys finish")]
    Keys {
        #[command(subcommand)]
        command: KeysCommand,
    },
    /// Rotate the CA, the service account key or the encryption key without downtime
    #[command(after_help = "Examples:\n  \
        engenho rotate all            # rotate all three keys\n  \
        engenho rotate ca --grace 2d  # give clients more time\n  \
        engenho rotate all --now      # respond to stolen keys\n\n\
        `engenho keys status` shows the progress.")]
    Rotate(RotateArgs),
    /// Remove this member from the cluster and stop it
    #[command(after_help = "Examples:\n  \
        engenho leave\n\n\
        To rejoin, run `engenho reset --archive` and use a new ticket.")]
    #[command(arg = force("Leave even if the cluster needs the member as a relay or for an imported image, and"))]
    Leave(LeaveArgs),
    /// Remove a lost or stolen member, and revoke the credentials on its disk
    #[command(after_help = "Examples:\n  \
        engenho expel n3 --reason 'disk stolen'\n  \
        engenho expel n3 --disk-is-safe  # it has failed, or is being reinstalled\n\n\
        This revokes the tickets and join secrets that the machine may have. For a control member it also rotates\n\
        the cluster's keys, which ends every kubeconfig.")]
    #[command(arg = force("Expel even if the cluster needs the member as a relay or for an imported image, and"))]
    Expel(ExpelArgs),
    /// Inspect, verify or export the chain, the signed history of membership and role changes
    #[command(after_help = "Examples:\n  \
        engenho chain log\n  \
        engenho chain show 7\n  \
        engenho chain export --out chain.json\n  \
        engenho chain verify --bundle chain.json --cluster 3f2a...")]
    Chain {
        #[command(subcommand)]
        command: ChainCommand,
    },
    /// Verify API server audit logs
    #[command(after_help = "Examples:\n  \
        engenho audit verify /var/lib/engenho/audit/*.log")]
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
    /// Create, list or revoke kubeconfigs
    #[command(after_help = "Examples:\n  \
        engenho kubeconfig --merge\n  \
        engenho kubeconfig --out admin.kubeconfig --server https://api.example.org:6443\n  \
        engenho kubeconfig --user ana --group developers --out ana.kubeconfig\n\n\
        A kubeconfig expires after the member's --certificate-lifetime (30 days by default).")]
    Kubeconfig(KubeconfigArgs),
    /// Forward local connections to a healthy member, so that kubectl survives the loss of any one
    #[command(after_help = "Examples:\n  \
        engenho kubeconfig --forwarded --out admin.kubeconfig    (on a member)\n  \
        engenho forward --kubeconfig admin.kubeconfig            (where kubectl runs)\n\n\
        Use it on networks where --api-vip cannot work. It needs no root, and runs until it is stopped.")]
    Forward,
    /// Force a new quorum from this member's replica after a permanent loss of quorum
    #[command(after_help = "Examples:\n  \
        engenho recover\n  \
        engenho recover --yes\n\n\
        Members that are unreachable now are fenced permanently, and need `engenho reset --archive` to rejoin.\n\
        Make sure that they are down and not only partitioned: voters that still have a quorum reject the recovery.")]
    Recover(RecoverArgs),
    /// Back up and restore the cluster
    #[command(after_help = "Examples:\n  \
        engenho snapshot save cluster.snapshot --passphrase-file /root/passphrase\n  \
        engenho snapshot list\n  \
        engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase")]
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Copy a k3s, kubeadm, k0s, MicroK8s or Talos cluster into this new cluster
    #[command(after_help = "Examples:\n  \
        engenho import --from k3s.yaml --dry-run  # see what would be copied, and what will not work\n  \
        engenho import --from k3s.yaml            # copy; repeat it to resume, or to copy changes\n  \
        engenho import images                     # copy the images, on each machine that ran the source\n  \
        engenho import finish                     # start the workloads, once the source's have stopped\n  \
        engenho import verify --wait 10m          # compare sites and workloads with the source's\n\n\
        The source is never changed. --kubeconfig and --context select the target.")]
    Import(ImportArgs),
    /// Write the cluster's objects as manifests for any Kubernetes cluster
    #[command(after_help = "Examples:\n  \
        engenho export --out manifests\n\n\
        The files contain all Secrets, unencrypted. They do not contain the data of volumes.")]
    Export(ExportArgs),
    /// Upgrade all members to a new binary, one at a time
    #[command(after_help = "Examples:\n  \
        engenho upgrade ./engenho-new\n  \
        engenho upgrade ./engenho-amd64 ./engenho-arm64 --yes\n  \
        engenho upgrade ./engenho-new --manifest ./release/MANIFEST\n  \
        engenho upgrade kubernetes 1.36 --dry-run\n  \
        engenho upgrade status\n\n\
        The upgrade continues if this command is interrupted.")]
    Upgrade(UpgradeArgs),
    /// Check this host's prerequisites
    #[command(after_help = "Examples:\n  \
        engenho doctor\n  \
        engenho doctor --runtime cri:/run/containerd/containerd.sock\n  \
        engenho doctor --api 0.0.0.0:16443 --data-dir /srv/engenho -o json\n\n\
        The checks change nothing. The exit code is 1 if a problem would prevent a member from running.")]
    Doctor(DoctorArgs),
    /// Remove all pods from this host, with their images, mounts, network and nftables rules
    #[command(after_help = "Examples:\n  \
        engenho reset               # the member can be started again afterwards\n  \
        engenho reset --archive     # prepare the machine to join with a new ticket\n  \
        engenho reset --data --yes  # also delete the member's key and Raft log\n\n\
        Stop the member first. Volumes and mounted file systems are kept, and so are the images if one was imported.")]
    #[command(arg = force("Remove imported images too; with --data or --archive, continue"))]
    Reset(ResetArgs),
    /// Run a disposable multi-member cluster on this machine, for development
    #[command(after_help = "Examples:\n  \
        engenho dev\n  \
        sudo engenho dev --demo\n  \
        engenho dev --nodes 5 --base-port 26443\n  \
        engenho dev --dir ./cluster\n  \
        sudo engenho dev create ci\n\n\
        Without a subcommand, the cluster runs in the foreground. Ctrl-C stops all members and removes their pods, network\n\
        and temporary data. `create` starts a named cluster in the background. Running pods requires root.")]
    #[command(arg = host::demo_flag())]
    Dev(DevArgs),
    /// Print a shell completion script
    #[command(
        after_help = "Examples:\n  engenho completion bash > /etc/bash_completion.d/engenho\n  source <(engenho completion zsh)"
    )]
    Completion(CompletionArgs),
    /// Print the engenho and Kubernetes versions
    #[command(after_help = "Examples:\n  engenho version -o json")]
    Version(VersionArgs),
}

/// Subcommands of `explain`.
#[derive(Debug, Subcommand)]
pub enum ExplainCommand {
    /// Show each node's score for a pod, or the scheduler plugin that rejects the node
    #[command(after_help = "Examples:\n  \
        engenho explain pod web-0\n  \
        engenho explain pod shop/web-0 -o wide")]
    Pod(ExplainPodArgs),
}

/// Arguments of `explain pod`.
#[derive(Debug, Args)]
pub struct ExplainPodArgs {
    /// Pod to explain; the namespace defaults to `default`
    #[arg(value_name = "NAMESPACE/NAME")]
    pub pod: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Subcommands of `binary`.
#[derive(Debug, Subcommand)]
pub enum BinaryCommand {
    /// List the version, platform and BLAKE3 hash of each member's binary
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho binary list\n  engenho binary list -o json"
    )]
    List(OutputFlag),
    /// Download another member's binary into the data directory and print its path, without installing or running it
    #[command(
        after_help = "Examples:\n  engenho binary fetch 99d93d1924dd9c388d2ea629404bae4c1a36ef1b7da47dd2560a6c38c6694ed4"
    )]
    Fetch {
        /// Full BLAKE3 hash of the binary, as printed by `engenho binary list` or b3sum
        hash: revoada_core::Hash32,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// Subcommands of `image`.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Import images and their signatures from a `docker save` archive or an OCI image layout, or a .wasm, .wat or .tlisp program
    #[command(after_help = "Examples:\n  \
        engenho image import app.tar\n  \
        docker save app:1 | engenho image import -\n  \
        engenho image import app.wasm --tag localhost/app:1\n  \
        engenho image import ./oci-layout tools.tar.zst")]
    Import(ImageImportArgs),
    /// Pull images from other members or from their registry
    #[command(after_help = "Examples:\n  engenho image pull docker.io/library/nginx:1.29")]
    Pull(ImageNameArgs),
    /// List the images on this member
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho image list\n  engenho image list -o json"
    )]
    List(OutputFlag),
    /// Remove images from this member
    #[command(after_help = "Examples:\n  engenho image rm docker.io/library/nginx:1.29")]
    #[command(arg = force_flag("Remove even the last copy of an image that a workload names".to_owned()))]
    Rm(ImageNameArgs),
    /// Show which members have each blob of an image, and this member's transfer statistics
    #[command(after_help = "Examples:\n  engenho image peers nginx:1.29\n  engenho image peers nginx:1.29 -o json")]
    Peers(ImagePeersArgs),
}

/// Arguments of `image peers`.
#[derive(Debug, Args)]
pub struct ImagePeersArgs {
    /// Reference of an image that at least one member has
    #[arg(value_name = "REF")]
    pub name: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `image import`.
#[derive(Debug, Args)]
pub struct ImageImportArgs {
    /// Image archives, pipes or OCI layout directories, or `-` for standard input
    #[arg(value_name = "FILE|DIR", required = true)]
    pub paths: Vec<PathBuf>,

    /// Name to give the image, for a layout without one, such as that of `cosign save`
    #[arg(long, value_name = "REF")]
    pub tag: Option<engenho_content::Reference>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `image pull` and `image rm`.
#[derive(Debug, Args)]
pub struct ImageNameArgs {
    /// Names of images, or IDs of images that this member has
    #[arg(value_name = "REF", required = true)]
    pub names: Vec<String>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Subcommands of `audit`.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Verify the hash chain of audit log files, and report the first modified or missing line
    #[command(after_help = "Examples:\n  \
        engenho audit verify /var/lib/engenho/audit/*.log\n  \
        engenho audit verify -o json copy/audit-000000000001.log\n\n\
        No running member is needed. The exit code is 1 if the log was modified. To detect truncation at the end of\n\
        the log, store the printed head hash elsewhere and compare it later.")]
    Verify(AuditVerifyArgs),
}

/// Arguments of `audit verify`.
#[derive(Debug, Args)]
pub struct AuditVerifyArgs {
    /// Files from DATA_DIR/audit: all of them, or a consecutive range
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Join with the ticket in this file instead of creating a cluster; ignored once the member has joined
    #[arg(long, value_name = "FILE", value_parser = join_secret::secret_path())]
    pub ticket_file: Option<PathBuf>,
    /// Join as a witness, which votes but serves no API and runs no pods; requires --ticket-file or a join secret
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub node: NodeFlags,
}

/// Arguments of `join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// Ticket from `engenho ticket`, or `-` to read it from standard input
    #[arg(value_name = "TICKET", env = "ENGENHO_TICKET", hide_env_values = true)]
    pub ticket: String,
    /// Join as a witness, which votes but serves no API and runs no pods
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub node: NodeFlags,
}

/// Arguments of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Watch for changes until interrupted
    #[arg(short, long)]
    pub watch: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Subcommands of `formation`.
#[derive(Debug, Subcommand)]
pub enum FormationCommand {
    /// Show the desired number of voters and standbys
    #[command(after_help = "Examples:\n  engenho formation get -o json")]
    Get(OutputFlag),
    /// Change the formation; omitted settings keep their values
    #[command(after_help = "Examples:\n  \
        engenho formation set --voters 3 --standbys 2\n  \
        engenho formation set --voters auto --standbys auto")]
    Set(FormationSetArgs),
}

/// Arguments of `formation set`.
#[derive(Debug, Args)]
pub struct FormationSetArgs {
    /// Desired number of voters: 1, 3, 5, 7, or `auto` for 1, then 3 from three members and 5 from five
    #[arg(long, value_name = "N", value_parser = values::voters)]
    pub voters: Option<ReplicaCount>,
    /// Desired number of standbys: 0 to 7, or `auto`
    #[arg(long, value_name = "N", value_parser = values::standbys)]
    pub standbys: Option<ReplicaCount>,
    /// Failure domain to spread replicas over
    #[arg(long, value_enum)]
    pub spread: Option<SpreadValue>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Values of `--spread`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SpreadValue {
    /// Spread replicas as evenly as possible over the members' --zone values
    Zone,
    /// Ignore zones
    None,
}

/// Arguments of the commands that take one member.
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER")]
    pub member: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Returns the flag that overrides the guard of volumes. [`Cli::effective`] has its value, because a new field would
/// break struct literals of the commands' arguments.
fn force(action: &str) -> Arg {
    force_flag(format!(
        "{action} even if the member has the last good copy of a volume"
    ))
}

fn force_flag(help: String) -> Arg {
    Arg::new("force").long("force").action(ArgAction::SetTrue).help(help)
}

/// Returns the flag `--ready` of `status`, whose value is in [`Cli::effective`] too.
fn ready() -> Arg {
    let help = "Only check that this member has a quorum, serves the API and can run its pods; fail if not";
    Arg::new("ready")
        .long("ready")
        .action(ArgAction::SetTrue)
        .conflicts_with("watch")
        .help(help)
}

/// Arguments of `leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `expel`.
#[derive(Debug, Args)]
pub struct ExpelArgs {
    /// Member name, ID or ID prefix
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Reason to record in the chain
    #[arg(long, value_name = "TEXT", default_value = "expelled by an operator")]
    pub reason: String,
    /// State that the machine's disk is destroyed or still yours, so that only the member's key, and the kubeconfigs and
    /// tickets that it issued, are revoked
    #[arg(long)]
    pub disk_is_safe: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Recover even if another reachable member has more of the Raft log
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `completion`.
#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// Shell to generate the script for
    #[arg(value_name = "SHELL", value_parser = ["bash", "zsh", "fish"])]
    pub shell: String,
}

impl CompletionArgs {
    /// Returns the shell as a `clap_complete` value.
    pub fn shell(&self) -> Shell {
        match self.shell.as_str() {
            "zsh" => Shell::Zsh,
            "fish" => Shell::Fish,
            _ => Shell::Bash,
        }
    }
}

/// Arguments of `version`.
#[derive(Debug, Args)]
pub struct VersionArgs {
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Returns `/var/lib/engenho` for root, else `$XDG_DATA_HOME/engenho`, else `~/.local/share/engenho`.
pub(crate) fn default_data_dir() -> PathBuf {
    let absolute = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    data_dir_for(
        rustix::process::geteuid().is_root(),
        absolute("XDG_DATA_HOME"),
        absolute("HOME"),
    )
}

fn data_dir_for(root: bool, xdg_data_home: Option<PathBuf>, home: Option<PathBuf>) -> PathBuf {
    let own = xdg_data_home.or_else(|| home.map(|home| home.join(".local/share")));
    match own {
        Some(base) if !root => base.join("engenho"),
        _ => PathBuf::from("/var/lib/engenho"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_data_dir_depends_on_the_user() {
        let path = |text: &str| Some(PathBuf::from(text));
        assert_eq!(
            data_dir_for(true, path("/x"), path("/root")),
            PathBuf::from("/var/lib/engenho")
        );
        assert_eq!(data_dir_for(false, path("/x"), path("/h")), PathBuf::from("/x/engenho"));
        assert_eq!(
            data_dir_for(false, None, path("/h")),
            PathBuf::from("/h/.local/share/engenho")
        );
        assert_eq!(data_dir_for(false, None, None), PathBuf::from("/var/lib/engenho"));
    }
}
