//! `engenho config`: effective settings, validation of a configuration file, and its JSON Schema.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use engenho_admin::Target;
use engenho_cli::output::note;
use engenho_settings::config::Mode;
use engenho_settings::flags::UpArgs;
use foundation::failure::FailureKind;
use serde_json::{Map, Value, json};

use super::cluster_settings::{self, SettingsCommand};
use super::{Command, Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{self, CONFIG_FILE, Cli, ConfigKey, EffectiveConfig, Origin, Output, OutputFlag, ParseError};
use crate::output::{CommandError, clean, print, table};
use crate::run::reload;

/// Show or change the cluster's settings, and show or validate this machine's configuration
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho config get\n  \
    engenho config set audit-policy ./audit.yaml\n  \
    engenho config show\n  \
    engenho config check /etc/engenho/config.toml")]
pub enum ConfigCommand {
    /// Show this machine's value of each setting, its origin, its class, and whether a change needs a restart
    #[command(after_help = "Examples:\n  engenho config show\n  engenho config show --config ./config.toml -o json")]
    Show {
        #[command(flatten)]
        output: OutputFlag,
        #[command(flatten)]
        up: Box<UpArgs>,
    },
    /// Validate a configuration file and the files that it refers to
    #[command(after_help = "Examples:\n  engenho config check\n  engenho config check ./config.toml")]
    Check {
        /// File to validate [default: the --config file, or /etc/engenho/config.toml]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print the JSON Schema of the configuration file
    #[command(after_help = "Examples:\n  engenho config schema > engenho.schema.json")]
    Schema,
    #[command(flatten)]
    Settings(SettingsCommand),
}

impl Run for ConfigCommand {
    fn profile(&self) -> Profile {
        Profile::new(match self {
            Self::Show { .. } | Self::Check { .. } => Scope::Host,
            Self::Schema => Scope::Offline,
            Self::Settings(SettingsCommand::Adopt { .. }) => Scope::Member,
            Self::Settings(
                SettingsCommand::Get { .. } | SettingsCommand::Set { .. } | SettingsCommand::Unset { .. },
            ) => Scope::Cluster,
        })
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        config(self, &cx.flags, cx.data_dir(), &cx.target)
    }
}

/// Runs the command.
fn config(
    command: ConfigCommand,
    effective: &EffectiveConfig,
    data_dir: &Path,
    target: &Target,
) -> Result<(), CommandError> {
    match command {
        ConfigCommand::Show { output, .. } => show(effective, output.output),
        ConfigCommand::Check { file } => {
            let file = file.or(effective.file.clone()).unwrap_or(PathBuf::from(CONFIG_FILE));
            let cli = parse(&file)?;
            let flags = cli.effective.clone();
            let data_dir = match effective.origin("data-dir") {
                Origin::Flag => data_dir.to_owned(),
                _ => cli.common.data_dir.clone(),
            };
            check(cli)?;
            block_on(async {
                if let Some(warning) = engenho_settings::check_flags(&data_dir, &flags).await? {
                    note(&clean(&format!("warning: {warning}")));
                }
                Ok(())
            })?;
            print(&format!("{} is valid", file.display()))
        }
        ConfigCommand::Schema => print_json(&schema()),
        ConfigCommand::Settings(command) => block_on(cluster_settings::run(&command, target)),
    }
}

/// Parses a configuration file as `engenho up` does.
pub(super) fn parse(file: &Path) -> Result<Cli, CommandError> {
    let arguments = ["engenho".into(), "up".into(), "--config".into(), OsString::from(file)];
    cli::parse(&arguments).map_err(|stop| match stop {
        ParseError::Usage(error) => error,
        ParseError::Help(error) => CommandError::usage(error.to_string(), "see `engenho up --help`"),
    })
}

/// Validates the result of [`parse`] and the files that it refers to.
pub(super) fn check(cli: Cli) -> Result<(), CommandError> {
    let Command::Up(up) = cli.command else { return Ok(()) };
    let config = up.node.into_config(Mode::Up, &cli.common.data_dir)?;
    reload::check(&config).map_err(|error| CommandError::from(error).with_kind(FailureKind::Usage))
}

fn takes_effect(key: &ConfigKey) -> &'static str {
    if key.is_live() { "live" } else { "restart" }
}

/// Returns the values of a key with the type that they have in the configuration file.
fn typed(key: &ConfigKey, values: &[String]) -> Value {
    match values.first() {
        _ if key.is_list => json!(values),
        Some(value) if key.is_switch => json!(value == "true"),
        value => json!(value),
    }
}

fn show(effective: &EffectiveConfig, output: Output) -> Result<(), CommandError> {
    let keys = cli::member_keys();
    let shown = |key: &ConfigKey| engenho_settings::keys::shown(&key.name, effective.values(&key.name));
    if output == Output::Json {
        let entry = |key: &ConfigKey| {
            let value = typed(key, &shown(key));
            let origin = effective.describe_origin(&key.name);
            (
                key.name.clone(),
                json!({"value": value, "origin": origin, "change": takes_effect(key)}),
            )
        };
        return print_json(&json!({"file": effective.file, "settings": keys.iter().map(entry).collect::<Map<_, _>>()}));
    }
    note("note: keys of the class cluster only seed a new cluster; see `engenho config get` for the values in use");
    let row = |key: &ConfigKey| {
        let cells = [
            &key.name,
            &shown(key).join(","),
            &effective.describe_origin(&key.name),
            takes_effect(key),
            key.class().name(),
        ];
        cells.map(clean).into()
    };
    print(&table(
        &["KEY", "VALUE", "ORIGIN", "CHANGE", "CLASS"],
        keys.iter().map(row).collect(),
    ))
}

fn schema() -> Value {
    let property = |key: &ConfigKey| {
        let scalar = match (key.is_switch, key.choices.is_empty()) {
            (true, _) => json!({"type": "boolean"}),
            _ if key.name == cli::SAMPLE_RATIO_KEY => json!({"type": ["string", "number"]}),
            (false, true) => json!({"type": ["string", "integer"]}),
            (false, false) => json!({"enum": key.choices}),
        };
        let mut property = match key.is_list {
            true => json!({"anyOf": [{"type": "array", "items": scalar}, {"type": "string"}]}),
            false => scalar,
        };
        property["description"] = json!(key.help);
        property["x-engenho-change"] = json!(takes_effect(key));
        property["x-engenho-class"] = json!(key.class().name());
        // The default data directory depends on the user.
        if !key.default.is_empty() && key.name != "data-dir" {
            property["default"] = typed(key, &key.default);
        }
        (key.name.clone(), property)
    };
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Configuration file of an engenho member",
        "type": "object",
        "properties": cli::member_keys().iter().map(property).collect::<Map<_, _>>(),
        "additionalProperties": false,
    })
}
