//! Arguments of the commands that set up or inspect this machine.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::{Component, FakeFlags, LogFlags, NodeFlags, OutputFlag, UpArgs, values};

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
}

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show this machine's value of each setting, its origin, its class, and whether a change needs a restart
    #[command(after_help = "Examples:\n  engenho config show\n  engenho config show --config ./config.toml -o json")]
    #[command(args = super::join_secret::flags())]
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

/// Returns the flag `--demo` of `dev`.
pub(super) fn demo_flag() -> clap::Arg {
    clap::Arg::new("demo")
        .long("demo")
        .action(clap::ArgAction::SetTrue)
        .help("Run a small application and the console, count requests, and kill the leader on the key k or SIGUSR1")
}

/// Arguments of `dev`.
#[derive(Debug, Clone, Args)]
pub struct DevArgs {
    /// Number of members (1 to 50)
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub nodes: u16,
    /// Container runtime: `embedded`, with separate Linux namespaces for each member, or `none` [default: embedded if
    /// run as root without --fake-nodes, otherwise none]
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime)]
    pub runtime: Option<engenho_host::runtime::Runtime>,
    /// Directory for the members' data, kept on exit [default: --data-dir if it is set, or a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the temporary directory on exit
    #[arg(long)]
    pub keep: bool,
    /// First port to try; each member uses three consecutive ports
    #[arg(long, value_name = "PORT", default_value_t = 16443, value_parser = clap::value_parser!(u16).range(1024..=60000))]
    pub base_port: u16,
    /// Print the members' logs
    #[arg(long)]
    pub logs: bool,
    /// Built-in component to disable, so that an add-on can replace it; repeatable
    #[arg(long, value_name = "COMPONENT", value_enum, value_delimiter = ',')]
    pub disable: Vec<Component>,
    /// Addresses for LoadBalancer Services, Gateways and Ingresses: `auto` for a range on the members' bridge,
    /// FIRST-LAST, a CIDR or one address; repeatable [default: the nodes' own addresses]
    #[arg(long, value_name = "RANGE", value_parser = super::traffic_flags::range_or_auto, value_delimiter = ',')]
    pub lb_pool: Vec<String>,
    /// Kubernetes version of a new cluster, such as 1.36 [default: see `engenho version`]
    #[arg(long, value_name = "VERSION", value_parser = engenho_member::settings::parse_version)]
    pub kubernetes_version: Option<engenho_features::KubernetesVersion>,
    #[command(flatten)]
    pub fake: FakeFlags,
    #[command(flatten)]
    pub log: LogFlags,
}
