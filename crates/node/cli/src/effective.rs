//! Configuration keys and their effective values, with each value's origin and whether a change needs a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Command};

use crate::setting::{Setting, SettingClass};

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
    pub file_keys: Vec<String>,
    /// Flags in front of the subcommand that it does not use.
    pub stray: Vec<String>,
}

impl EffectiveConfig {
    /// Collects the values of the innermost subcommand. `file` is empty if none was read, and has the keys `file_keys`.
    pub fn new(mut command: &Command, mut matches: &ArgMatches, file: &Path, file_keys: Vec<String>) -> Self {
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
                _ if file_keys.iter().any(|key| key == name) => Origin::File,
                _ => Origin::Default,
            };
            let texts = match arg.get_action() {
                ArgAction::SetTrue => vec![matches.get_flag(id).to_string()],
                _ => texts.collect(),
            };
            Some((name.to_owned(), (texts, origin)))
        };
        Self {
            file: Some(file.to_owned()).filter(|path| !path.as_os_str().is_empty()),
            values: command.get_arguments().filter_map(value).collect(),
            command: names.join(" "),
            file_keys,
            stray: Vec::new(),
        }
    }

    /// Replaces the values of a flag, as if the command line had them.
    pub fn replace(&mut self, key: &str, values: Vec<String>) {
        self.values.insert(key.to_owned(), (values, Origin::Flag));
    }

    /// Gives a key its default, as if nothing set it.
    pub fn reset(&mut self, key: &ConfigKey) {
        self.values
            .insert(key.name.clone(), (key.default.clone(), Origin::Default));
    }

    /// Returns the command's name with aliases resolved, such as `image list`.
    pub fn command(&self) -> &str {
        &self.command
    }

    /// Returns the values of a flag, or an empty slice if the flag is not set.
    pub fn values(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], |(values, _)| values)
    }

    /// Returns whether a flag has a value.
    pub fn has(&self, key: &str) -> bool {
        !self.values(key).is_empty()
    }

    /// Returns the source of a flag's value.
    pub fn origin(&self, key: &str) -> Origin {
        self.values.get(key).map_or(Origin::Default, |(_, origin)| *origin)
    }

    /// Returns the source of a flag's value for display: the flag, the variable, the file or `default`.
    pub fn describe_origin(&self, key: &str) -> String {
        match self.origin(key) {
            Origin::Flag => format!("--{key}"),
            Origin::Environment => crate::global::variable(key),
            Origin::File => self.file.clone().unwrap_or_default().display().to_string(),
            Origin::Default => "default".to_owned(),
        }
    }
}
