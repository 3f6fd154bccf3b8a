//! The TOML configuration file, whose keys are the long flags.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{SAMPLE_RATIO_KEY, k3s};
use crate::output::CommandError;

/// Maximum size of the file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A parsed configuration file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigFile {
    /// Path of the file.
    pub path: PathBuf,
    /// Values by key. A TOML array has several values.
    pub values: BTreeMap<String, Vec<String>>,
}

/// Returns the path from `--config` or `ENGENHO_CONFIG`. This runs before clap parses the arguments, because the file
/// supplies their defaults.
pub(crate) fn config_path(arguments: &[OsString], environment: Option<OsString>) -> Option<PathBuf> {
    let mut rest = arguments.iter().skip(1);
    let mut found = None;
    while let Some(argument) = rest.next() {
        match argument.to_str() {
            Some("--") => break,
            Some("--config") => found = rest.next().map(PathBuf::from),
            _ => {
                if let Some(path) = argument.as_bytes().strip_prefix(b"--config=") {
                    found = Some(PathBuf::from(OsStr::from_bytes(path)));
                }
            }
        }
    }
    found.or_else(|| environment.filter(|path| !path.is_empty()).map(PathBuf::from))
}

impl ConfigFile {
    /// Reads the file. A key that is not in `known` is an error.
    pub(crate) fn read(path: &Path, known: &BTreeSet<String>) -> Result<Self, CommandError> {
        let text = foundation::input::read_to_string(path, FILE_BYTES_MAX).map_err(|error| match error.kind() {
            std::io::ErrorKind::FileTooLarge => CommandError::usage(
                format!("configuration file {} exceeds {FILE_BYTES_MAX} bytes", path.display()),
                "check that --config points to an engenho configuration file",
            ),
            _ => CommandError::usage(
                format!("failed to read configuration file {}: {error}", path.display()),
                "set --config to a readable TOML file, or remove the flag",
            ),
        })?;
        Self::parse(path, &text, known)
    }

    fn parse(path: &Path, text: &str, known: &BTreeSet<String>) -> Result<Self, CommandError> {
        let table: toml::Table = toml::from_str(text).map_err(|error| {
            let line = error
                .span()
                .map(|span| text[..span.start.min(text.len())].matches('\n').count() + 1);
            let at = line.map_or_else(String::new, |line| format!(" line {line}:"));
            CommandError::usage(
                format!(
                    "configuration file {} is not valid TOML:{at} {}",
                    path.display(),
                    error.message()
                ),
                super::kind::file_hint(text).unwrap_or_else(|| syntax_hint(text)),
            )
        })?;
        for warning in respelled_names(text) {
            let _ = writeln!(std::io::stderr(), "warning: {}: {warning}", path.display());
        }
        let mut values = BTreeMap::new();
        for (key, value) in table {
            if !known.contains(&key) {
                let hint = match known.get(&key.replace('_', "-").to_lowercase()) {
                    Some(right) => format!("rename the key to `{right}`"),
                    None => match k3s::key_hint(&key) {
                        Some(hint) => format!("{hint} (a key is a flag without its dashes)"),
                        None => "use a long flag without its leading dashes; `engenho config show` lists the keys"
                            .to_owned(),
                    },
                };
                return Err(CommandError::usage(
                    format!("invalid configuration file {}: unknown key `{key}`", path.display()),
                    hint,
                ));
            }
            let texts = match value {
                toml::Value::Array(list) => list.iter().map(scalar).collect(),
                // For other keys a float is a mistake that would lose digits, such as `zone = 1.10`.
                toml::Value::Float(ratio) if key == SAMPLE_RATIO_KEY => Some(vec![ratio.to_string()]),
                single => scalar(&single).map(|text| vec![text]),
            };
            let Some(texts) = texts else {
                return Err(CommandError::usage(
                    format!(
                        "invalid configuration file {}: `{key}` must be a string, an integer, a boolean or a list of them",
                        path.display()
                    ),
                    format!("write the value in quotes, as you would pass it to --{key}"),
                ));
            };
            values.insert(key, texts);
        }
        Ok(Self {
            path: path.to_path_buf(),
            values,
        })
    }
}

/// Returns the hint for a file that is not TOML, with advice on the first keys if it is k3s's config.yaml.
fn syntax_hint(text: &str) -> String {
    let mut hints = vec!["write one `key = value` per line, with strings in quotes".to_owned()];
    hints.extend(
        text.lines()
            .filter_map(|line| k3s::key_hint(line.split_once(':')?.0))
            .take(5),
    );
    hints.join(". ")
}

/// Returns a warning for each name or path that TOML reads as a number with another spelling, such as `1_2`. The number
/// still counts, because existing members depend on it.
fn respelled_names(text: &str) -> Vec<String> {
    let document = text.parse::<toml_edit::DocumentMut>().unwrap_or_default();
    let mut warnings = Vec::new();
    for (key, item) in document.iter() {
        for value in item.as_array().into_iter().flatten().chain(item.as_value()) {
            let toml_edit::Value::Integer(number) = value else {
                continue;
            };
            let (typed, parsed) = (number.display_repr().into_owned(), number.value().to_string());
            if typed != parsed && takes_text(&super::command(), key) {
                warnings.push(format!(
                    "{typed} in `{key}` is read as {parsed}; put the value that you mean in quotes"
                ));
            }
        }
    }
    warnings
}

/// Returns whether a flag takes a name or a path, in which the spelling of a number matters.
fn takes_text(command: &clap::Command, key: &str) -> bool {
    let is_text = |arg: &clap::Arg| {
        let parsed = arg.get_value_parser().type_id();
        arg.get_long() == Some(key) && (parsed == TypeId::of::<String>() || parsed == TypeId::of::<PathBuf>())
    };
    command.get_arguments().any(is_text) || command.get_subcommands().any(|inner| takes_text(inner, key))
}

fn scalar(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Boolean(truth) => Some(truth.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> BTreeSet<String> {
        ["name", "group", "label", "no-discovery", "uses", SAMPLE_RATIO_KEY]
            .map(str::to_owned)
            .into()
    }

    fn parse(text: &str) -> Result<ConfigFile, CommandError> {
        ConfigFile::parse(Path::new("/etc/e.toml"), text, &known())
    }

    #[test]
    fn toml_values_become_strings() {
        let settings = parse("name = 'a'\nlabel = ['a=b', 'c=d']\nno-discovery = true\nuses = 3\n").unwrap();
        assert_eq!(settings.values["label"], ["a=b", "c=d"]);
        assert_eq!(settings.values["no-discovery"], ["true"]);
        assert_eq!(settings.values["uses"], ["3"]);
    }

    #[test]
    fn number_as_a_name_keeps_its_value_and_gets_a_warning() {
        let text = "name = 0x1f # a\nuses = 1_000\ngroup = [1_2, 7, '1_3']";
        assert_eq!(parse(text).unwrap().values["name"], ["31"]);
        let warnings = respelled_names(text);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("0x1f in `name` is read as 31;"));
        assert!(warnings[1].starts_with("1_2 in `group` is read as 12;"));
    }

    #[test]
    fn array_items_are_split_at_commas_unless_escaped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), r"group = ['a,b', 'cn=c\,dc=d']").unwrap();
        let path = file.path().to_str().unwrap();
        let arguments = ["engenho", "kubeconfig", "--user", "ana", "--config", path].map(OsString::from);
        let crate::commands::Command::Kubeconfig(args) = crate::cli::parse(&arguments).unwrap().command else {
            panic!("another command was parsed");
        };
        assert_eq!(crate::cli::values::join_escaped(&args.group), ["a", "b", "cn=c,dc=d"]);
    }

    #[test]
    fn keys_of_k3s_get_their_equivalent() {
        for text in ["cluster-cidr = '10.42.0.0/16'", "cluster-cidr: 10.42.0.0/16"] {
            assert!(parse(text).unwrap_err().hint.contains("pod-cidr"), "{text}");
        }
    }

    #[test]
    fn only_the_sample_ratio_takes_a_float() {
        assert_eq!(
            parse("otlp-sample-ratio = 0.25").unwrap().values[SAMPLE_RATIO_KEY],
            ["0.25"]
        );
        assert!(parse("name = 1.10").is_err());
    }

    #[test]
    fn errors_name_the_file_and_the_key_or_line() {
        let error = parse("nane = 'a'").unwrap_err();
        assert_eq!(
            error.message,
            "invalid configuration file /etc/e.toml: unknown key `nane`"
        );
        assert_eq!(error.exit_code(), 2);
        assert_eq!(
            parse("no_discovery = true").unwrap_err().hint,
            "rename the key to `no-discovery`"
        );
        assert!(parse("name = 'a'\nname").unwrap_err().message.contains("line 2:"));
        assert!(
            parse("[name]\nx = 1")
                .unwrap_err()
                .message
                .contains("`name` must be a string")
        );
        assert!(parse("label = [['a']]").is_err());
    }

    #[test]
    fn config_path_prefers_the_flag_over_the_environment() {
        let find = |line: &str| {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            config_path(&arguments, Some("env".into())).map(|path| path.display().to_string())
        };
        assert_eq!(find("engenho up --config a"), Some("a".into()));
        assert_eq!(find("engenho --config=b up"), Some("b".into()));
        assert_eq!(find("engenho up"), Some("env".into()));
        assert_eq!(find("engenho join -- --config=b"), Some("env".into()));
        assert_eq!(config_path(&[], Some(OsString::new())), None);
    }
}
