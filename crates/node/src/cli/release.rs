//! Arguments of `engenho upgrade keys`, and the flags of signed upgrades.
//!
//! The released types [`UpgradeArgs`] and [`UpgradeCommand`] cannot grow, so [`Cli`](super::Cli) adds these, and its field
//! `effective` has their values.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, Subcommand};

use super::{Command, Output, OutputFlag, UpgradeArgs, UpgradeCommand};

// A doc comment here would replace the help text of `upgrade keys`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum ReleaseKeysTask {
    /// Trust a public key to sign releases; from the first key on, members verify every upgrade
    #[command(after_help = "Examples:\n  engenho upgrade keys add release.pub")]
    Add {
        /// Ed25519 public keys in PEM
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// List the fingerprints of the release keys
    #[command(alias = "ls", after_help = "Examples:\n  engenho upgrade keys list")]
    List(OutputFlag),
    /// Remove a release key; a running upgrade that it signed stops
    #[command(
        alias = "rm",
        after_help = "Examples:\n  engenho upgrade keys remove sha256:1f3a9c0e"
    )]
    Remove {
        /// Fingerprint of the key, or at least its first 8 digits
        #[arg(value_name = "FINGERPRINT")]
        fingerprint: String,
        /// Do not ask for confirmation before removing the last key
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}

impl ReleaseKeysTask {
    /// Returns the task that the matches of the whole command line name, if they do.
    pub(super) fn of(matches: &ArgMatches) -> Result<Option<Box<Self>>, clap::Error> {
        match matches.subcommand() {
            Some(("upgrade", upgrade)) => match upgrade.subcommand() {
                Some(("keys", keys)) if keys.subcommand().is_none() => {
                    Ok(Some(Box::new(Self::List(OutputFlag::from_arg_matches(keys)?))))
                }
                Some(("keys", keys)) => Ok(Some(Box::new(Self::from_arg_matches(keys)?))),
                _ => Ok(None),
            },
            _ => Ok(None),
        }
    }

    /// Returns the command that stands for a task. Run by itself, it changes nothing.
    pub(super) fn stand_in() -> Command {
        let output = || OutputFlag { output: Output::Table };
        Command::Upgrade(UpgradeArgs {
            binaries: Vec::new(),
            yes: false,
            output: output(),
            command: Some(UpgradeCommand::Status(output())),
        })
    }
}

/// Adds the flags and the subcommand `keys` to `upgrade`.
pub(super) fn augment(upgrade: clap::Command) -> clap::Command {
    let keys = ReleaseKeysTask::augment_subcommands(OutputFlag::augment_args(clap::Command::new("keys")))
        .about("List, add or remove the keys that must have signed a new binary")
        .after_help("Examples:\n  engenho upgrade keys add release.pub\n  engenho upgrade keys list");
    let manifest = Arg::new("manifest")
        .long("manifest")
        .value_name("FILE")
        .help("Release manifest, with its signature in FILE.sig [default: MANIFEST beside the binary, or up to two directories above]");
    let rollback = Arg::new("rollback")
        .long("rollback")
        .action(ArgAction::SetTrue)
        .conflicts_with("manifest")
        .help("In a cluster with a release key, return without a signature to the binary that each member ran before");
    upgrade.arg(manifest).arg(rollback).subcommand(keys)
}
