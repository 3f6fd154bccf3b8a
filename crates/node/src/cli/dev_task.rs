//! Subcommands of `engenho dev`, the member flags that it takes, and the global flag `--dev`.
//!
//! The released struct [`DevArgs`] cannot get new fields, so [`Cli`](super::Cli) adds these, and its field `effective`
//! has their values.

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Subcommand};

use super::values::{self, Seconds};
use super::{DevArgs, EffectiveConfig, Origin, OutputFlag, UpArgs, variable};

/// The settings of `up` that cannot apply to the members of a development cluster, with the advice for each.
const UNUSABLE: [(&str, &str); 8] = [
    (
        "name",
        "remove it: the members are n1, n2 and so on, and `engenho dev create NAME` names a cluster",
    ),
    (
        "api mesh metrics content",
        "remove it: each member gets free ports, starting at --base-port",
    ),
    (
        "advertise node-ip peer",
        "remove it: each member gets its own address on a private network",
    ),
    (
        "api-vip",
        "remove it: the cluster's kubeconfig already leads to a running member",
    ),
    (
        "etcd etcd-insecure",
        "remove it, and use etcd.sock in a member's directory",
    ),
    (
        "standard-paths",
        "remove it: the members would share the kubelet's directories",
    ),
    (
        "ticket-file witness join-secret join-secret-file join-peers",
        "remove it: the members form a cluster of their own",
    ),
    (
        "stop-with-stdin",
        "remove it: the members always end with their supervisor",
    ),
];

// A doc comment here would replace the help text of `dev`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum DevTask {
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
    /// List the named clusters, and check their state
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

#[derive(Debug, Clone, Args)]
pub(crate) struct ClusterName {
    /// Name of the cluster [default: --dev, or `dev`]
    #[arg(value_name = "NAME", value_parser = values::member_name)]
    pub cluster: Option<String>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Selection {
    #[command(flatten)]
    pub name: ClusterName,
    /// Select all of your named clusters
    #[arg(long, conflicts_with = "cluster")]
    pub all: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct TimeoutFlag {
    /// Maximum wait until the cluster is ready
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    pub timeout: Seconds,
}

impl DevTask {
    /// Returns the task that the matches of the whole command line name, if they do.
    pub(super) fn of(matches: &ArgMatches) -> Result<Option<Box<Self>>, clap::Error> {
        match matches.subcommand() {
            Some(("dev", inner)) if inner.subcommand_name().is_some_and(Self::has_subcommand) => {
                Ok(Some(Box::new(Self::from_arg_matches(inner)?)))
            }
            _ => Ok(None),
        }
    }
}

/// Returns the flag `--dev`.
pub(super) fn global_flag() -> Arg {
    let flag = Arg::new("dev_cluster").long("dev").global(true).value_name("NAME");
    flag.help("Send the command to this cluster of `engenho dev create`")
}

/// Adds the subcommands and the member flags to `dev`.
pub(super) fn augment(dev: Command) -> Command {
    let up = UpArgs::augment_args(Command::new("up"));
    let dev = DevTask::augment_subcommands(with_member_flags(dev, &up)).args_conflicts_with_subcommands(true);
    dev.mut_subcommands(|command| match command.get_name() {
        "create" => with_member_flags(command, &up).mut_args(|arg| match arg.get_long() {
            Some("nodes") => arg.default_value("1"),
            Some("keep") => arg.help("Keep the data and the logs if the start fails"),
            Some("base-port") => arg
                .hide_default_value(true)
                .help("First port to try for the API, and then for the members [default: any free ports]"),
            Some("dir" | "logs") => arg.hide(true),
            _ => arg,
        }),
        _ => command,
    })
}

/// Adds the flags of `up` that a command lacks. The unusable ones are hidden, and exist to be refused with advice.
fn with_member_flags(command: Command, up: &Command) -> Command {
    let is_new = |arg: &&Arg| command.get_arguments().all(|own| own.get_id() != arg.get_id());
    let added = Vec::from_iter(up.get_arguments().filter(is_new).map(|arg| {
        let is_unusable = unusable_keys().any(|(key, _)| arg.get_long() == Some(key));
        arg.clone().hide(is_unusable || arg.is_hide_set())
    }));
    command.args(added)
}

fn unusable_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    UNUSABLE
        .into_iter()
        .flat_map(|(keys, advice)| keys.split(' ').map(move |key| (key, advice)))
}

/// A setting that was given to `dev` and cannot apply.
pub(crate) struct Unusable {
    pub key: &'static str,
    pub origin: Origin,
    pub advice: &'static str,
}

/// Returns the given settings that cannot apply.
pub(crate) fn unusable(flags: &EffectiveConfig) -> impl Iterator<Item = Unusable> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_of_up_is_taken_or_refused() {
        let root = crate::cli::command();
        let dev = root.find_subcommand("dev").unwrap();
        for key in crate::cli::member_keys().iter().filter(|key| key.name != "data-dir") {
            let is_refused = unusable_keys().any(|(own, _)| own == key.name);
            for command in [dev, dev.find_subcommand("create").unwrap()] {
                let mut shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
                let is_taken = shown.any(|arg| arg.get_long() == Some(key.name.as_str()));
                assert!(is_refused != is_taken, "{}", key.name);
            }
        }
    }
}
