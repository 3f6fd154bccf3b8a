//! Arguments of the commands that set up or inspect this machine.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::values::{self, Seconds};
use super::{JoinSecretFlags, NodeFlags, OutputFlag, SettingsCommand, UpArgs};

/// An init system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Init {
    /// A systemd unit
    Systemd,
    /// An OpenRC script
    Openrc,
}

/// Arguments of `install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// Ticket of the cluster to join, or `-` to read it from standard input [default: create a new cluster]
    #[arg(value_name = "TICKET", env = "ENGENHO_TICKET", hide_env_values = true)]
    pub ticket: Option<String>,
    /// Join as a witness, which votes but serves no API and runs no pods
    #[arg(long)]
    pub witness: bool,
    /// Install under this root directory, such as a mounted disk image, without starting the service
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Enable the service, but do not start it
    #[arg(long)]
    pub no_start: bool,
    /// Init system [default: auto-detected]
    #[arg(long, value_enum)]
    pub init: Option<Init>,
    #[command(flatten)]
    pub node: NodeFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    pub script: ScriptFlags,
    #[command(flatten)]
    pub join_secret: JoinSecretFlags,
}

/// Flags of `install` for scripts.
#[derive(Debug, Args)]
pub struct ScriptFlags {
    /// Run all checks and show the changes, without making any
    #[arg(long)]
    pub dry_run: bool,
    /// Wait this long for readiness, also while the cluster is unreachable, and exit with 3 if the member still waits
    /// for it [default: 3m, or until a join fails]
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<Seconds>,
    /// Start the service, but do not wait until the member is ready
    #[arg(long, conflicts_with = "wait")]
    pub no_wait: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    // The Debian package's postrm uses this.
    /// Only check that this binary can open the member's data
    #[arg(long, value_name = "FILE", hide = true)]
    pub check_binary: Option<String>,
    // And its postinst this.
    /// Only wait for the member's turn to restart
    #[arg(long, hide = true, conflicts_with_all = ["check_binary", "dry_run", "no_wait"])]
    pub take_turn: bool,
}

/// Arguments of `uninstall`.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    /// Also delete the data directory, except for volumes and mounted file systems
    #[arg(long)]
    pub data: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Uninstall from this root directory, as passed to `install --root`
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// With --data, continue even if the member has the last good copy of a volume
    #[arg(long)]
    pub force: bool,
}

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show this machine's value of each setting, its origin, its class, and whether a change needs a restart
    #[command(after_help = "Examples:\n  engenho config show\n  engenho config show --config ./config.toml -o json")]
    Show {
        #[command(flatten)]
        output: OutputFlag,
        #[command(flatten)]
        up: Box<UpArgs>,
    },
    /// Validate a configuration file and the files that it refers to
    #[command(after_help = "Examples:\n  engenho config check\n  engenho config check ./config.toml")]
    Check {
        /// File to validate [default: the --config file, or /etc/engenho/config.toml]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print the JSON Schema of the configuration file
    #[command(after_help = "Examples:\n  engenho config schema > engenho.schema.json")]
    Schema,
    #[command(flatten)]
    Settings(SettingsCommand),
}

/// Arguments of `support-bundle`.
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// Archive to create (.tar.gz); must not exist yet
    #[arg(long, value_name = "FILE", required = true)]
    pub out: PathBuf,
}

/// Arguments of `reset`.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Also delete the data directory: the member's key, Raft log and store
    #[arg(long)]
    pub data: bool,
    /// Also move the member's key, Raft log and store into a subdirectory, and keep the images, so that the machine can
    /// join again
    #[arg(long, conflicts_with = "data")]
    pub archive: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Wait until standard input closes and the member has stopped, and keep the images; used by `engenho dev` to clean
    /// up
    #[arg(long, hide = true)]
    pub after_stdin: bool,
    /// Remove imported images too; with --data or --archive, continue even if the member has the last good copy of a
    /// volume
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Kubernetes API listen address to check (TCP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:6443")]
    pub api: std::net::SocketAddr,
    /// Listen address for Raft and gossip to check (UDP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:7443")]
    pub mesh: std::net::SocketAddr,
    /// Metrics listen address to check, or `off`
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:7445")]
    pub metrics: values::AddressOrOff,
    /// Container runtime to check: `embedded`, `cri:SOCKET` or `none`
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime, default_value = "embedded")]
    pub runtime: engenho_host::runtime::Runtime,
    /// Pod CIDR to check for conflicts with this host's networks
    #[arg(long, value_name = "CIDR", value_parser = values::pod_cidr, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub pod_cidr: Vec<ipnet::IpNet>,
    /// Service CIDR to check for conflicts with this host's networks
    #[arg(long, value_name = "CIDR", value_parser = values::service_cidr, value_delimiter = ',', default_value = "10.96.0.0/12")]
    pub service_cidr: Vec<ipnet::IpNet>,
    /// CNI configuration directory to check [default: the built-in pod network]
    #[arg(long, value_name = "DIR|chained", value_parser = values::cni)]
    pub cni: Option<PathBuf>,
    /// Check the prerequisites of WireGuard pod encryption
    #[arg(
        long,
        value_name = "on|off",
        value_enum,
        default_value = "on",
        hide_possible_values = true
    )]
    pub pod_encryption: values::Switch,
    #[command(flatten)]
    pub output: OutputFlag,
}
