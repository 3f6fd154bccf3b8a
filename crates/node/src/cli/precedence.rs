//! Flags that clap would parse and then drop: those in front of a subcommand, and those that a conflicting key of the
//! configuration file would override.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use super::config_file::ConfigFile;
use crate::output::CommandError;

/// Changes that give effect to every flag on a command line.
#[derive(Default)]
pub(super) struct Corrections {
    /// Flags of a parent command that the subcommand has too.
    repeated: Vec<OsString>,
    /// Keys of the file that conflict with a flag.
    overridden: Vec<String>,
    /// Flags of a parent command that the subcommand lacks, or sets itself.
    pub stray: Vec<String>,
}

fn is_given(matches: &ArgMatches, arg: &Arg) -> bool {
    matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
}

fn given<'a>(command: &'a Command, matches: &'a ArgMatches) -> impl Iterator<Item = &'a Arg> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_global_set() && is_given(matches, arg))
}

impl Corrections {
    /// Examines a parsed command line. Refuses a positional argument in front of a subcommand.
    pub(crate) fn find(
        mut command: &Command,
        mut matches: &ArgMatches,
        file: &ConfigFile,
    ) -> Result<Self, CommandError> {
        let mut found = Self::default();
        while let Some((name, inner_matches)) = matches.subcommand()
            && let Some(inner) = command.find_subcommand(name)
        {
            for arg in given(command, matches) {
                let Some(long) = arg.get_long() else {
                    return Err(CommandError::usage(
                        format!(
                            "`engenho {}` takes either {arg} or the subcommand `{name}`",
                            command.get_name()
                        ),
                        "run them as two commands",
                    ));
                };
                let takes_it = |own: &Arg| own.get_long() == Some(long) && !is_given(inner_matches, own);
                if !inner.get_arguments().any(takes_it) {
                    found.stray.push(long.to_owned());
                } else if arg.get_action().takes_values() {
                    let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
                    let flag = OsString::from(format!("--{long}="));
                    found
                        .repeated
                        .extend(values.map(|value| OsString::from_iter([flag.as_os_str(), value])));
                } else {
                    found.repeated.push(format!("--{long}").into());
                }
            }
            (command, matches) = (inner, inner_matches);
        }
        for arg in command.get_arguments().filter(|arg| !arg.is_global_set()) {
            if let Some(key) = arg.get_long().filter(|key| file.values.contains_key(*key))
                && given(command, matches).any(|flag| excludes(command, flag, arg) || excludes(command, arg, flag))
            {
                found.overridden.push(key.to_owned());
            }
        }
        Ok(found)
    }

    /// Returns the arguments and the file to parse again, or `None` if nothing changes.
    pub(crate) fn apply(&self, arguments: &[OsString], file: &ConfigFile) -> Option<(Vec<OsString>, ConfigFile)> {
        if self.repeated.is_empty() && self.overridden.is_empty() {
            return None;
        }
        let flags_end = arguments
            .iter()
            .position(|word| word == "--")
            .unwrap_or(arguments.len());
        let (flags, rest) = arguments.split_at(flags_end);
        let path = file.path.clone();
        let mut values = file.values.clone();
        values.retain(|key, _| !self.overridden.contains(key));
        Some(([flags, &self.repeated, rest].concat(), ConfigFile { path, values }))
    }
}

fn excludes(command: &Command, one: &Arg, other: &Arg) -> bool {
    // A member saves snapshots to both locations, but `snapshot list` shows one.
    let is_location = command.get_name() == "list" && one.get_id() == "snapshot_dir" && other.get_id() == "snapshot_s3";
    is_location || command.get_arg_conflicts_with(one).contains(&other)
}
