//! Arguments of `engenho dev`, and the member flags that it takes.

use std::path::PathBuf;

use clap::{Arg, Args, Command, Subcommand};
use engenho_cli::component::{Component, FakeFlags};
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::global::variable;
use engenho_cli::join_secret::JoinSecretFlags;
use engenho_cli::logging::LogFlags;
use engenho_cli::output::OutputFlag;
use engenho_cli::setting_table::{OWN_CLUSTER, SETTINGS};
use engenho_cli::values::{self, Seconds};

/// A variable and a hidden flag of `up` that cannot apply to a development cluster. They are no settings, and have no row.
const OTHER_UNUSABLE: [(&str, &str); 2] = [
    ("join-secret", OWN_CLUSTER),
    (
        "stop-with-stdin",
        "remove it: the members always end with their supervisor",
    ),
];

/// Flags of `dev` and `dev create`, besides those that are only passed on to the members.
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
    #[arg(long, value_name = "RANGE", value_parser = range_or_auto, value_delimiter = ',')]
    pub lb_pool: Vec<String>,
    /// Kubernetes version of a new cluster, such as 1.36 [default: see `engenho version`]
    #[arg(long, value_name = "VERSION", value_parser = engenho_member::settings::parse_version)]
    pub kubernetes_version: Option<engenho_features::KubernetesVersion>,
    #[command(flatten)]
    pub fake: FakeFlags,
    #[command(flatten)]
    pub log: LogFlags,
}

/// Subcommands of `dev`.
#[derive(Debug, Clone, Subcommand)]
pub enum DevCommand {
    /// Start a named cluster in the background, and wait until it can run pods
    #[command(after_help = "Examples:\n  \
        sudo engenho dev create\n  \
        sudo engenho dev create ci --nodes 3 --registries registries.yaml -o json\n  \
        line=$(engenho dev create api-tests) && eval \"$line\"\n\n\
        Standard output gets the line that exports KUBECONFIG. If the start fails, nothing is left.\n\
        Without root, the cluster serves the API and runs no pods.")]
    Create {
        #[command(flatten)]
        name: ClusterName,
        #[command(flatten)]
        timeout: TimeoutFlag,
        /// Also add the context to $KUBECONFIG or ~/.kube/config, and make it current
        #[arg(long)]
        merge: bool,
        #[command(flatten)]
        output: OutputFlag,
        #[command(flatten)]
        args: DevArgs,
    },
    /// List the named clusters and their saves, and check their state
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho dev list\n  engenho dev list -o json"
    )]
    List {
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Stop a named cluster and its pods, and keep its data
    #[command(after_help = "Examples:\n  engenho dev stop ci\n  engenho dev stop --all")]
    Stop {
        #[command(flatten)]
        clusters: Selection,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Start a stopped cluster, or the members that have exited, and wait until it is ready
    #[command(after_help = "Examples:\n  engenho dev start ci")]
    Start {
        #[command(flatten)]
        name: ClusterName,
        #[command(flatten)]
        timeout: TimeoutFlag,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Delete a named cluster with its pods, volumes and context
    #[command(
        alias = "rm",
        after_help = "Examples:\n  engenho dev delete ci\n  engenho dev delete --all\n\n\
        The command succeeds if there is no such cluster."
    )]
    Delete {
        #[command(flatten)]
        clusters: Selection,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Add a node to the running cluster that --dev names, and wait until it is ready
    #[command(after_help = "Examples:\n  engenho dev add\n  engenho dev add --dev ci -o json")]
    Add {
        #[command(flatten)]
        timeout: TimeoutFlag,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Drain a node, remove it from the running cluster that --dev names, and delete its data
    #[command(after_help = "Examples:\n  engenho dev remove\n  engenho dev remove n2 --dev ci")]
    Remove {
        /// Name of the node [default: the one with the highest number]
        #[arg(value_name = "NODE", value_parser = values::dns_label)]
        member: Option<String>,
        /// Remove it without a drain, even if it has the last copy of a volume or of an imported image
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Save the nodes, objects, volumes and images of the cluster that --dev names
    #[command(after_help = "Examples:\n  \
        engenho dev save seeded\n  \
        engenho dev save seeded --dev ci --replace\n  \
        engenho dev save seeded --delete\n\n\
        A running cluster stops for the copy, so its pods restart. `engenho dev list` shows the saves.")]
    Save {
        /// Name of the save
        #[arg(value_name = "SAVE", value_parser = values::dns_label)]
        save: String,
        /// Replace a save of this name
        #[arg(long, conflicts_with = "delete")]
        replace: bool,
        /// Delete the save instead
        #[arg(long)]
        delete: bool,
        #[command(flatten)]
        timeout: TimeoutFlag,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Return the cluster that --dev names to a save, and discard all later changes
    #[command(after_help = "Examples:\n  engenho dev reset seeded\n  engenho dev reset seeded --dev ci")]
    Reset {
        /// Name of the save
        #[arg(value_name = "SAVE", value_parser = values::dns_label)]
        save: String,
        #[command(flatten)]
        timeout: TimeoutFlag,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Print the kubeconfig of a named cluster
    #[command(after_help = "Examples:\n  \
        engenho dev kubeconfig ci > ci.kubeconfig\n  \
        export KUBECONFIG=$(engenho dev kubeconfig ci --path)\n  \
        engenho dev kubeconfig ci --merge")]
    Kubeconfig {
        #[command(flatten)]
        name: ClusterName,
        /// Print the path of the file instead of its content
        #[arg(long, conflicts_with = "merge")]
        path: bool,
        /// Add the context to $KUBECONFIG or ~/.kube/config, and make it current
        #[arg(long)]
        merge: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Print the logs of a named cluster's supervisor and members
    #[command(
        after_help = "Examples:\n  engenho dev logs ci > cluster.log\n  engenho dev logs ci --member n2 --follow"
    )]
    Logs {
        #[command(flatten)]
        name: ClusterName,
        /// Print only this member's log, without a prefix
        #[arg(long, value_name = "NAME")]
        member: Option<String>,
        /// Keep printing new lines until the cluster stops
        #[arg(short, long)]
        follow: bool,
    },
}

/// The name of a cluster.
#[derive(Debug, Clone, Args)]
pub struct ClusterName {
    /// Name of the cluster [default: --dev, or `dev`]
    #[arg(value_name = "NAME", value_parser = values::dns_label)]
    pub cluster: Option<String>,
}

/// One cluster, or all.
#[derive(Debug, Clone, Args)]
pub struct Selection {
    #[command(flatten)]
    pub name: ClusterName,
    /// Select all of your named clusters
    #[arg(long, conflicts_with = "cluster")]
    pub all: bool,
}

/// The `--timeout` flag.
#[derive(Debug, Clone, Args)]
pub struct TimeoutFlag {
    /// Maximum wait until the cluster is ready
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    pub timeout: Seconds,
}

fn range_or_auto(text: &str) -> Result<String, String> {
    if text != "auto" {
        text.parse::<engenho_traffic::Pool>()
            .map_err(|error| error.to_string())?;
    }
    Ok(text.trim().to_owned())
}

/// Adds the flags of `up` to the subcommand that starts members.
pub fn with_member_flags(subcommand: Command, up: &Command) -> Command {
    match subcommand.get_name() {
        "create" => subcommand.args(member_flags(up)).mut_args(for_named_cluster),
        _ => subcommand,
    }
}

/// Returns the flags of `up` that [`DevArgs`] lacks, which the members get as text. The unusable ones are hidden, and
/// exist to be refused with advice.
pub fn member_flags(up: &Command) -> Vec<Arg> {
    let omitted = JoinSecretFlags::augment_args(DevArgs::augment_args(Command::new("dev")));
    let is_passed = |arg: &&Arg| omitted.get_arguments().all(|own| own.get_id() != arg.get_id());
    Vec::from_iter(up.get_arguments().filter(is_passed).map(|arg| {
        let is_unusable = unusable_keys().any(|(key, _)| arg.get_long() == Some(key));
        arg.clone().hide(is_unusable || arg.is_hide_set())
    }))
}

/// Adapts a flag of `dev` to `dev create`.
fn for_named_cluster(arg: Arg) -> Arg {
    match arg.get_long() {
        Some("nodes") => arg.default_value("1"),
        Some("keep") => arg.help("Keep the data and the logs if the start fails"),
        Some("base-port") => arg
            .hide_default_value(true)
            .help("First port to try for the API, and then for the members [default: any free ports]"),
        Some("dir" | "logs") => arg.hide(true),
        _ => arg,
    }
}

fn unusable_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    let settings = SETTINGS.iter().filter_map(|row| Some((row.key, row.dev_advice?)));
    settings.chain(OTHER_UNUSABLE)
}

/// A setting that was given to `dev` and cannot apply.
pub struct Unusable {
    pub key: &'static str,
    pub origin: Origin,
    pub advice: &'static str,
}

/// Returns the given settings that cannot apply.
pub fn unusable(flags: &EffectiveConfig) -> impl Iterator<Item = Unusable> {
    unusable_keys().filter_map(move |(key, advice)| {
        // A hidden flag has no variable.
        let variable = std::env::var_os(variable(key)).filter(|value| !value.is_empty() && value != "false");
        let origin = match flags.origin(key) {
            Origin::Flag => Origin::Flag,
            _ if variable.is_some() => Origin::Environment,
            _ if flags.file_keys.iter().any(|own| own == key) && flags.values(key) != ["false"] => Origin::File,
            _ => return None,
        };
        Some(Unusable { key, origin, advice })
    })
}
