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

/// `install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// Ticket of the cluster to join; `-` reads it from standard input [default: found a cluster]
    #[arg(value_name = "TICKET", env = "ENGENHO_TICKET", hide_env_values = true)]
    pub ticket: Option<String>,
    /// Only vote: serve no API and run no pods
    #[arg(long)]
    pub witness: bool,
    /// Write all files below this directory, as for a disk image, and start nothing
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Enable the service, but do not start it
    #[arg(long)]
    pub no_start: bool,
    /// Init system [default: detected]
    #[arg(long, value_enum)]
    pub init: Option<Init>,
    #[command(flatten)]
    pub node: NodeFlags,
}

/// `uninstall`.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    /// Also remove the data directory, except for the contents of local-path volumes
    #[arg(long)]
    pub data: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Remove the files that `install --root` wrote below this directory
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
}

/// `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print each setting of `engenho up` with its value, its origin, and whether a change needs a restart
    #[command(after_help = "Examples:\n  engenho config show\n  engenho config show --config ./config.toml -o json")]
    Show {
        #[command(flatten)]
        output: OutputFlag,
        #[command(flatten)]
        up: Box<UpArgs>,
    },
    /// Check a configuration file and the files that it names
    #[command(after_help = "Examples:\n  engenho config check\n  engenho config check ./config.toml")]
    Check {
        /// The file [default: that of --config]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print a JSON Schema of the configuration file
    #[command(after_help = "Examples:\n  engenho config schema > engenho.schema.json")]
    Schema,
}

/// `support-bundle`.
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// The archive to write (tar with gzip)
    #[arg(long, value_name = "FILE", required = true)]
    pub out: PathBuf,
}

/// `reset`.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Also remove the data directory: the member's key, log and state
    #[arg(long)]
    pub data: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Wait until standard input ends and the member has stopped, and keep the images: how `engenho dev` cleans up
    #[arg(long, hide = true)]
    pub after_stdin: bool,
}

/// `doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Address that the API would have
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:6443")]
    pub api: std::net::SocketAddr,
    /// Address that the mesh would have
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:7443")]
    pub mesh: std::net::SocketAddr,
    /// Address that metrics would have, or `off`
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:7445")]
    pub metrics: values::AddressOrOff,
    /// How pods would run: `embedded`, `cri:SOCKET` or `none`
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime, default_value = "embedded")]
    pub runtime: engenho_host::runtime::Runtime,
    /// Range that pod addresses would have
    #[arg(long, value_name = "CIDR", value_parser = values::pod_cidr, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub pod_cidr: Vec<values::Cidr>,
    /// Range that Service addresses would have
    #[arg(long, value_name = "CIDR", value_parser = values::service_cidr, value_delimiter = ',', default_value = "10.96.0.0/12")]
    pub service_cidr: Vec<values::Cidr>,
    /// Folder of the CNI configurations that would link pods [default: engenho's own network of pods]
    #[arg(long, value_name = "DIR", value_parser = values::absolute_path)]
    pub cni: Option<PathBuf>,
    /// Whether pod traffic would be encrypted
    #[arg(
        long,
        value_name = "on|off",
        value_enum,
        default_value = "off",
        hide_possible_values = true
    )]
    pub pod_encryption: values::Switch,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// How many members
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub nodes: u16,
    /// `embedded` runs pods, with each member in namespaces of its own; `none` runs none
    /// [default: embedded as root and without --fake-nodes]
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime)]
    pub runtime: Option<engenho_host::runtime::Runtime>,
    /// Where members keep their data; it is kept [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the temporary directory
    #[arg(long)]
    pub keep: bool,
    /// First port that is tried
    #[arg(long, value_name = "PORT", default_value_t = 16443, value_parser = clap::value_parser!(u16).range(1024..=60000))]
    pub base_port: u16,
    /// Print the members' logs too
    #[arg(long)]
    pub logs: bool,
    /// Built-in component to leave to an add-on; repeatable
    #[arg(long, value_name = "COMPONENT", value_enum, value_delimiter = ',')]
    pub disable: Vec<Component>,
    #[command(flatten)]
    pub fake: FakeFlags,
    #[command(flatten)]
    pub log: LogFlags,
}
