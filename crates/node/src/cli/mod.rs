//! Command-line definition: commands, flags and help texts.
//!
//! A flag's value comes from the command line, else the environment (`ENGENHO_` and the flag's name), else the
//! configuration file, else the default. The doc comments of flags and commands are the `--help` text, from which
//! docs/reference is generated.

mod access;
mod caixa;
mod chain;
mod cluster_flags;
mod cluster_settings;
mod command;
mod command_line;
mod config_file;
mod data_flags;
pub(crate) mod dev;
mod effective;
mod envtest;
mod help;
mod host;
pub(crate) mod ignored;
mod import;
mod inspect;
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
mod setting;
mod setting_table;
mod traffic_flags;
pub mod values;
mod volume;
mod volume_backup;
mod volume_claims;
mod volume_replicas;

use std::path::PathBuf;

pub use access::{ClassArgs, CredentialCommand, KubeconfigArgs, NewClass, TicketArgs};
pub use caixa::CaixaCommand;
pub use chain::{BundleFlag, ChainCommand, ChainExportArgs, ChainLogArgs, ChainShowArgs, ChainVerifyArgs};
use clap::{Args, Subcommand, ValueEnum};
use clap_complete::Shell;
pub use cluster_settings::{ChangeFlags, SettingsCommand};
pub use command::Command;
pub use command_line::Cli;
pub use data_flags::registries;
pub use dev::{DevArgs, DevCommand};
pub use effective::{ConfigKey, EffectiveConfig, Origin, member_keys};
pub use envtest::EnvtestArgs;
pub use host::{ConfigCommand, DoctorArgs, Init, InstallArgs, ResetArgs, SupportBundleArgs, UninstallArgs};
pub use import::{
    ExportArgs, ImportArgs, ImportCommand, ImportFinishArgs, ImportGatewayArgs, ImportImagesArgs,
    ImportUninstallSourceArgs, ImportVerifyArgs, ImportVolumesArgs,
};
pub use inspect::{ComplianceCommand, ReportFormat, UiArgs};
pub use join_secret::{JoinSecretCommand, JoinSecretFlags};
pub use keys::{KeyKind, KeysCommand, RotateArgs};
pub use lifecycle::{SnapshotCommand, SnapshotFileArgs, UpgradeArgs, UpgradeCommand};
pub use node_flags::{Component, FakeFlags, LogFlags, LogFormat, NodeFlags, hostname_label};
pub(crate) use node_flags::{FREE_TEXTS, kubelet_config};
pub use otlp_flags::{OtlpFlags, SAMPLE_RATIO_KEY};
pub(crate) use parse::unread_file_warning;
pub use parse::{CONFIG_FILE, ParseError, command, parse, variable};
pub use release::ReleaseKeysCommand;
pub(crate) use scope::Scope;
pub use setting::SettingClass;
pub(crate) use setting::{SentTo, Setting, UsedBy};
pub(crate) use setting_table::SETTINGS;
use values::ReplicaCount;
pub use volume::{VolumeAdoptArgs, VolumeCheckArgs, VolumeCommand, VolumeMoveArgs, VolumeRehearseArgs};
pub use volume_backup::{RepositoryFlags, VolumeBackupArgs, VolumeBackupsArgs, VolumeForgetArgs, VolumeRestoreArgs};
pub use volume_claims::ClaimCommand;
pub use volume_replicas::ReplicaCommand;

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

    /// Send the command to this cluster of `engenho dev create`
    #[arg(
        id = "dev_cluster",
        long = "dev",
        global = true,
        value_name = "NAME",
        display_order = 50
    )]
    pub dev: Option<String>,
}

impl Common {
    /// Returns the cluster that `--dev` names. An empty variable names none.
    pub(crate) fn dev_cluster(&self) -> Option<&str> {
        self.dev.as_deref().filter(|name| !name.is_empty())
    }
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
    Rm {
        #[command(flatten)]
        args: ImageNameArgs,
        /// Remove even the last copy of an image that a workload names
        #[arg(long)]
        force: bool,
    },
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
    #[command(flatten)]
    pub join_secret: JoinSecretFlags,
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
    /// Only check that this member has a quorum, serves the API and can run its pods; fail if not
    #[arg(long, conflicts_with = "watch")]
    pub ready: bool,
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

/// Arguments of `leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    #[command(flatten)]
    pub output: OutputFlag,
    /// Leave even if the cluster needs the member as a relay or for an imported image, and
    /// even if the member has the last good copy of a volume
    #[arg(long)]
    pub force: bool,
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
    /// Expel even if the cluster needs the member as a relay or for an imported image, and
    /// even if the member has the last good copy of a volume
    #[arg(long)]
    pub force: bool,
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
