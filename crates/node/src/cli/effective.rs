//! The settings of a member as keys: their values, where each came from, and whether a change needs a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Command};

use super::settings::Settings;

/// Keys that take effect without a restart. `crate::run::reload` applies them.
const LIVE: [&str; 10] = [
    "admission-control-config-file",
    "audit-policy",
    "authentication-config",
    "authentication-token-webhook-config-file",
    "authentication-token-webhook-version",
    "authorization-config",
    "log-level",
    "registries",
    "tls-san",
    "token-auth-file",
];

/// A setting of `engenho up`.
#[derive(Debug, Clone)]
pub struct Key {
    /// The long flag without its dashes.
    pub name: String,
    /// Its help text.
    pub help: String,
    /// Its built-in default.
    pub default: Vec<String>,
    /// The values that it can have, if they are few.
    pub choices: Vec<String>,
    /// It takes several values.
    pub is_list: bool,
    /// It is true or false.
    pub is_switch: bool,
    /// It names a file or a directory.
    pub is_path: bool,
}

impl Key {
    /// Returns whether a change takes effect without a restart.
    pub fn is_live(&self) -> bool {
        LIVE.contains(&self.name.as_str())
    }

    /// Returns whether all members should have the same value.
    pub fn is_shared(&self) -> bool {
        self.help.contains("all members the same")
    }
}

/// Returns the settings of `engenho up`, by name.
pub fn member_keys() -> Vec<Key> {
    let mut command = super::command();
    command.build();
    let arguments = command
        .find_subcommand("up")
        .into_iter()
        .flat_map(Command::get_arguments);
    let key = |arg: &clap::Arg| {
        let name = arg
            .get_long()
            .filter(|name| !arg.is_hide_set() && !["config", "help"].contains(name))?;
        let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
        let choices = arg
            .get_possible_values()
            .into_iter()
            .filter(|value| !is_switch && !value.is_hide_set());
        Some(Key {
            name: name.to_owned(),
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
            default: arg
                .get_default_values()
                .iter()
                .map(|value| value.to_string_lossy().into_owned())
                .collect(),
            choices: choices.map(|value| value.get_name().to_owned()).collect(),
            is_list: matches!(arg.get_action(), ArgAction::Append),
            is_switch,
            is_path: matches!(arg.get_value_names(), Some([name]) if name == "FILE" || name == "DIR"),
        })
    };
    let mut keys: Vec<Key> = arguments.filter_map(key).collect();
    keys.sort_by(|one, other| one.name.cmp(&other.name));
    keys
}

/// Where a value came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The command line.
    Flag,
    /// An `ENGENHO_*` variable.
    Environment,
    /// The configuration file.
    File,
    /// The built-in default.
    Default,
}

/// The values of a command's flags as text.
#[derive(Debug, Clone, Default)]
pub struct Effective {
    /// The configuration file that was read.
    pub file: Option<PathBuf>,
    values: BTreeMap<String, (Vec<String>, Origin)>,
}

impl Effective {
    pub(super) fn new(mut command: &Command, mut matches: &ArgMatches, settings: &Settings) -> Self {
        while let Some((inner, own)) = matches
            .subcommand()
            .and_then(|(name, own)| Some((command.find_subcommand(name)?, own)))
        {
            (command, matches) = (inner, own);
        }
        let value = |arg: &clap::Arg| {
            let (name, id) = (arg.get_long()?, arg.get_id().as_str());
            let texts = matches
                .try_get_raw(id)
                .ok()??
                .map(|value| value.to_string_lossy().into_owned());
            let origin = match matches.value_source(id)? {
                ValueSource::CommandLine => Origin::Flag,
                ValueSource::EnvVariable => Origin::Environment,
                _ if settings.values.contains_key(name) => Origin::File,
                _ => Origin::Default,
            };
            let texts = match arg.get_action() {
                ArgAction::SetTrue => vec![matches.get_flag(id).to_string()],
                _ => texts.collect(),
            };
            Some((name.to_owned(), (texts, origin)))
        };
        Self {
            file: Some(settings.path.clone()).filter(|path| !path.as_os_str().is_empty()),
            values: command.get_arguments().filter_map(value).collect(),
        }
    }

    /// Returns the values of a flag; none if it is not set.
    pub fn values(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], |(values, _)| values)
    }

    /// Returns where the value of a flag came from.
    pub fn origin(&self, key: &str) -> Origin {
        self.values.get(key).map_or(Origin::Default, |(_, origin)| *origin)
    }

    /// Returns the origin of a flag's value for people: the flag, the variable or the file.
    pub fn describe_origin(&self, key: &str) -> String {
        match self.origin(key) {
            Origin::Flag => format!("--{key}"),
            Origin::Environment => super::parse::variable(key),
            Origin::File => self.file.clone().unwrap_or_default().display().to_string(),
            Origin::Default => "default".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_live_key_is_a_flag_and_shared_keys_are_found_by_their_help() {
        let keys = member_keys();
        assert_eq!(keys.iter().filter(|key| key.is_live()).count(), LIVE.len());
        let is_shared = |name: &str| keys.iter().find(|key| key.name == name).unwrap().is_shared();
        assert_eq!(
            ["disable", "direct-routes", "pod-encryption", "store-quota", "zone"].map(is_shared),
            [true, true, true, true, false]
        );
    }
}
