//! The root of the command tree.

use clap::Parser;

use super::{Command, Common, EffectiveConfig};

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "engenho",
    version,
    about = "Run a Kubernetes cluster on any set of machines, from one binary",
    disable_help_subcommand = true,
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
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
    /// The values of the command's flags as text, and their origins.
    #[arg(skip)]
    pub effective: EffectiveConfig,
}

impl Cli {
    /// Returns the invoked command with its subcommands, such as `engenho chain show`.
    pub(crate) fn invoked(&self) -> String {
        format!("engenho {}", self.effective.command())
    }
}
