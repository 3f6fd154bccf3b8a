//! `engenho config`: effective settings, validation of a configuration file, and its JSON Schema.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use engenho_admin::Target;
use foundation::failure::FailureKind;
use serde_json::{Map, Value, json};

use super::snapshot::note;
use super::{block_on, cluster_settings, print_json};
use crate::cli::{
    self, CONFIG_FILE, Cli, Command, ConfigCommand, ConfigKey, EffectiveConfig, Origin, Output, ParseError,
};
use crate::output::{CommandError, clean, print, table};
use crate::run::config::Mode;
use crate::run::reload;

/// Runs the command.
pub(crate) fn config(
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
                if let Some(warning) = crate::settings::check_flags(&data_dir, &flags).await? {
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
    if output == Output::Json {
        let entry = |key: &ConfigKey| {
            let value = typed(key, effective.values(&key.name));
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
            &effective.values(&key.name).join(","),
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
