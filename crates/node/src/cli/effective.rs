//! Configuration keys and their effective values, with each value's origin and whether a change needs a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Command};

use super::config_file::ConfigFile;
use super::{Setting, SettingClass};

/// A configuration key, which is also a flag of `engenho up`.
#[derive(Debug, Clone)]
pub struct ConfigKey {
    /// The long flag without its dashes.
    pub name: String,
    /// Help text.
    pub help: String,
    /// Built-in default.
    pub default: Vec<String>,
    /// Allowed values, if the key is an enumeration.
    pub choices: Vec<String>,
    /// The key takes several values.
    pub is_list: bool,
    /// The key is a boolean.
    pub is_switch: bool,
    /// The value is the path of a file or directory.
    pub is_path: bool,
}

impl ConfigKey {
    /// Returns whether a change takes effect without a restart.
    pub fn is_live(&self) -> bool {
        Setting::find(&self.name).is_some_and(|row| row.is_live)
    }

    /// Returns whether all members should have the same value.
    pub fn is_shared(&self) -> bool {
        Setting::find(&self.name).is_some_and(|row| row.is_shared)
    }

    /// Returns the key's class.
    pub fn class(&self) -> SettingClass {
        Setting::find(&self.name).map_or(SettingClass::Machine, |row| row.class)
    }
}

/// Returns the configuration keys of `engenho up`, sorted by name.
pub fn member_keys() -> Vec<ConfigKey> {
    let mut command = super::command();
    command.build();
    let arguments = command
        .find_subcommand("up")
        .into_iter()
        .flat_map(Command::get_arguments);
    let key = |arg: &clap::Arg| {
        let name = arg
            .get_long()
            .filter(|name| !arg.is_hide_set() && !["config", "help", "kubeconfig", "context", "dev"].contains(name))?;
        let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
        let choices = arg
            .get_possible_values()
            .into_iter()
            .filter(|value| !is_switch && !value.is_hide_set());
        Some(ConfigKey {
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
    let mut keys: Vec<ConfigKey> = arguments.filter_map(key).collect();
    keys.sort_by(|one, other| one.name.cmp(&other.name));
    keys
}

/// Source of a flag's value.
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

/// The values of a command's flags as text, after merging command line, environment, file and defaults.
#[derive(Debug, Clone, Default)]
pub struct EffectiveConfig {
    /// The configuration file that was read.
    pub file: Option<PathBuf>,
    values: BTreeMap<String, (Vec<String>, Origin)>,
    command: String,
    /// All keys of the file, also those of other commands.
    pub(super) file_keys: Vec<String>,
    /// Flags in front of the subcommand that it does not use.
    pub(super) stray: Vec<String>,
}

impl EffectiveConfig {
    pub(super) fn new(mut command: &Command, mut matches: &ArgMatches, settings: &ConfigFile) -> Self {
        let mut names = Vec::new();
        while let Some((inner, own)) = matches
            .subcommand()
            .and_then(|(name, own)| Some((command.find_subcommand(name)?, own)))
        {
            (command, matches) = (inner, own);
            names.push(inner.get_name());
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
            command: names.join(" "),
            file_keys: settings.values.keys().cloned().collect(),
            stray: Vec::new(),
        }
    }

    /// Replaces the values of a flag, as if the command line had them.
    pub(crate) fn replace(&mut self, key: &str, values: Vec<String>) {
        self.values.insert(key.to_owned(), (values, Origin::Flag));
    }

    /// Gives a key its default, as if nothing set it.
    pub(crate) fn reset(&mut self, key: &ConfigKey) {
        self.values
            .insert(key.name.clone(), (key.default.clone(), Origin::Default));
    }

    /// Returns the command's name with aliases resolved, such as `image list`.
    pub(crate) fn command(&self) -> &str {
        &self.command
    }

    /// Returns the values of a flag, or an empty slice if the flag is not set.
    pub fn values(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], |(values, _)| values)
    }

    /// Returns whether a flag has a value.
    pub(crate) fn has(&self, key: &str) -> bool {
        !self.values(key).is_empty()
    }

    /// Returns whether a switch is on.
    pub(crate) fn is_on(&self, key: &str) -> bool {
        self.values(key) == ["true"]
    }

    /// Returns the source of a flag's value.
    pub fn origin(&self, key: &str) -> Origin {
        self.values.get(key).map_or(Origin::Default, |(_, origin)| *origin)
    }

    /// Returns the source of a flag's value for display: the flag, the variable, the file or `default`.
    pub fn describe_origin(&self, key: &str) -> String {
        match self.origin(key) {
            Origin::Flag => format!("--{key}"),
            Origin::Environment => super::parse::variable(key),
            Origin::File => self.file.clone().unwrap_or_default().display().to_string(),
            Origin::Default => "default".to_owned(),
        }
    }
}
