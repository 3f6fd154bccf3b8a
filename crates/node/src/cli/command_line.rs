//! The root of the command tree, and its conversion from clap's matches.

use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use super::join_secret::JoinSecretTask;
use super::{
    Command, Common, ConfigCommand, ConfigTask, EffectiveConfig, NodeFlags, Output, OutputFlag, VolumeCommand,
    VolumeTask, component_flags, dev_task,
};

/// The parsed command line.
#[derive(Debug)]
pub struct Cli {
    pub common: Common,
    pub command: Command,
    /// The values of the command's flags, and their origins.
    pub effective: EffectiveConfig,
    /// The invoked command with its subcommands, such as `engenho chain show`.
    pub invoked: String,
}

impl Parser for Cli {}

impl CommandFactory for Cli {
    fn command() -> clap::Command {
        with_helm(CommandLine::command())
    }

    fn command_for_update() -> clap::Command {
        with_helm(CommandLine::command_for_update())
    }
}

impl Args for Cli {
    fn augment_args(command: clap::Command) -> clap::Command {
        with_helm(CommandLine::augment_args(command))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        with_helm(CommandLine::augment_args_for_update(command))
    }
}

impl FromArgMatches for Cli {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut effective = EffectiveConfig::default();
        effective.release_keys_task = super::ReleaseKeysTask::of(matches)?;
        effective.volume_task = VolumeTask::of(matches)?;
        effective.config_task = ConfigTask::of(matches)?;
        effective.join_secret_task = JoinSecretTask::of(matches)?;
        let CommandLine { common, mut command } = match Command::of_task(&effective) {
            Some(command) => CommandLine {
                common: Common::from_arg_matches(matches)?,
                command,
            },
            None if matches.subcommand_name() == Some(super::envtest::NAME) => CommandLine {
                common: Common::from_arg_matches(matches)?,
                command: super::envtest::stand_in(),
            },
            None => CommandLine::from_arg_matches(matches)?,
        };
        command.collect_disabled(matches);
        effective.dev_task = dev_task::DevTask::of(matches)?;
        Ok(Self {
            common,
            command,
            effective,
            invoked: String::new(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.common.update_from_arg_matches(matches)?;
        if matches.subcommand().is_some() {
            self.effective.release_keys_task = super::ReleaseKeysTask::of(matches)?;
            self.effective.volume_task = VolumeTask::of(matches)?;
            self.effective.config_task = ConfigTask::of(matches)?;
            self.effective.join_secret_task = JoinSecretTask::of(matches)?;
        }
        match Command::of_task(&self.effective) {
            Some(command) => self.command = command,
            None => self.command.update_from_arg_matches(matches)?,
        }
        self.command.collect_disabled(matches);
        if matches.subcommand().is_some() {
            self.effective.dev_task = dev_task::DevTask::of(matches)?;
        }
        Ok(())
    }
}

/// Adds the value `helm` to `--disable`, and the tasks to `volume` and `config`. Other subcommands of a program that flattens
/// [`Cli`] do not change.
fn with_helm(root: clap::Command) -> clap::Command {
    let root = root.subcommand(JoinSecretTask::command());
    root.mut_subcommands(|command| match command.get_name() {
        // `mut_arg` moves the flag to the end, where the command reference lists it.
        "dev" => component_flags::accept_helm(dev_task::augment(command.mut_arg("disable", |arg| arg))),
        "config" => ConfigTask::augment_subcommands(component_flags::accept_helm(command)),
        "volume" => VolumeTask::augment_subcommands(command),
        "upgrade" => super::release::augment(command),
        name if Command::has_subcommand(name) => component_flags::accept_helm(command),
        _ => command,
    })
}

/// The part of [`Cli`] that clap derives.
#[derive(Parser)]
#[command(
    name = "engenho",
    version,
    about = "Run a Kubernetes cluster on any set of machines, from one binary",
    disable_help_subcommand = true,
    arg = dev_task::global_flag(),
    after_help = "Examples:\n  \
        engenho install           # create a cluster, running as a service\n  \
        engenho up                # create a cluster, running in the foreground\n  \
        engenho ticket            # print a ticket for another machine\n  \
        engenho join engenho1...  # join the cluster from that machine\n  \
        engenho status            # list the members and their roles\n  \
        engenho dev               # try a three-member cluster on this machine\n\n\
        A member is one engenho process, usually one per machine. Voters and standbys (Raft learners) hold a replica\n\
        of the store. Workers hold none and forward API requests. The cluster assigns these roles automatically.\n\n\
        Every flag can also be set as ENGENHO_FLAG_NAME in the environment, or as `flag-name = ...` in the --config file.\n\n\
        Exit codes: 0 success, 1 failure, 2 usage error, 3 no quorum, 4 not allowed."
)]
struct CommandLine {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

impl Command {
    /// Returns the command that stands for a [`VolumeTask`] or a [`ConfigTask`]. Run by itself, it changes nothing.
    fn of_task(effective: &EffectiveConfig) -> Option<Self> {
        if effective.config_task.is_some() {
            let command = ConfigCommand::Schema;
            return Some(Self::Config { command });
        }
        if effective.release_keys_task.is_some() {
            return Some(super::ReleaseKeysTask::stand_in());
        }
        if effective.join_secret_task.is_some() {
            let output = OutputFlag { output: Output::Table };
            return Some(Self::Status(super::StatusArgs { watch: false, output }));
        }
        let command = VolumeCommand::List(OutputFlag { output: Output::Table });
        effective.volume_task.as_ref().map(|_| Self::Volume { command })
    }

    pub(crate) fn node_flags(&mut self) -> Option<&mut NodeFlags> {
        match self {
            Self::Up(args) => Some(&mut args.node),
            Self::Join(args) => Some(&mut args.node),
            Self::Install(args) => Some(&mut args.node),
            Self::Config {
                command: ConfigCommand::Show { up, .. },
            } => Some(&mut up.node),
            _ => None,
        }
    }

    /// Removes `helm` from the fields `disable`, whose type cannot hold it.
    fn collect_disabled(&mut self, matches: &ArgMatches) {
        let Some(components) = component_flags::disabled(matches) else {
            return;
        };
        if let Some(node) = self.node_flags() {
            node.disable = components;
        } else if let Self::Dev(args) = self {
            args.disable = components;
        }
    }
}
