//! The configuration file and the environment file that `install` writes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};
use engenho_cli::effective::{ConfigKey, EffectiveConfig, Origin};
use engenho_cli::output::CommandError;
use engenho_cli::setting::Setting;
use engenho_cli::{join_secret, stream};
use serde::Serialize;
use toml_edit::{Array, DocumentMut, Item, Value};

const HEADER: &str = "# Settings of this engenho member. The keys are the long flags of `engenho up`.\n\
                      # `engenho config show` lists them, and `engenho config check` checks this file.\n";

/// Variables that are copied from the installing shell to the service.
const PROXY_VARIABLES: [&str; 6] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

/// A key whose value changes. A list is joined with commas.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SettingChange {
    pub key: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// A configuration file that is edited without loss of its comments and order.
pub(crate) struct Configuration {
    header: String,
    document: DocumentMut,
}

impl Configuration {
    /// Parses an existing file, or starts a new one if `text` is `None`.
    pub(crate) fn new(text: Option<&str>) -> Result<Self> {
        let text = text.unwrap_or(HEADER);
        let document: DocumentMut = text.parse()?;
        // In a document without keys, new keys would go above its comments.
        Ok(match document.is_empty() {
            true => Self {
                header: format!("{}\n", text.trim_end()),
                document: DocumentMut::new(),
            },
            false => Self {
                header: String::new(),
                document,
            },
        })
    }

    /// Returns the value of a string key.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.document.get(key)?.as_str()
    }

    /// Returns whether a key is set.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.document.contains_key(key)
    }

    /// Sets a key.
    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>) {
        let mut value = value.into();
        if let Some(old) = self.document.get(key).and_then(Item::as_value) {
            *value.decor_mut() = old.decor().clone();
        }
        self.document[key] = Item::Value(value);
    }

    /// Sets every key that was given to this command. Paths become absolute, because the service starts in `/`. The
    /// join secret is left to [`super::secret`].
    pub(crate) fn merge(&mut self, given: &EffectiveConfig, keys: &[ConfigKey]) -> Result<()> {
        for key in keys
            .iter()
            .filter(|key| given.origin(&key.name) != Origin::Default && key.name != join_secret::FILE_KEY)
        {
            let mut values = given.values(&key.name).to_vec();
            for value in values.iter_mut().filter(|_| key.is_path) {
                if stream::is_transient(Path::new(value)) {
                    bail!(CommandError::usage(
                        format!("--{} names {value}, which the service could not read again", key.name),
                        "save the content in a file, and pass its path",
                    ));
                }
                *value = std::path::absolute(&value)
                    .with_context(|| format!("--{}", key.name))?
                    .display()
                    .to_string();
            }
            if values.iter().any(|value| value.contains(char::REPLACEMENT_CHARACTER)) {
                bail!(
                    "--{} is not valid UTF-8, which TOML requires: choose another path",
                    key.name
                );
            }
            match values.first() {
                _ if key.is_list => self.set(&key.name, values.iter().collect::<Array>()),
                Some(value) if key.is_switch => self.set(&key.name, value == "true"),
                Some(value) => self.set(&key.name, value),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the keys that differ from `before`, however their values are spelled.
    pub(crate) fn changes_from(&self, before: &Self) -> Vec<SettingChange> {
        let (before, after) = (before.values(), self.values());
        let keys = BTreeSet::from_iter(before.keys().chain(after.keys()).copied());
        let changed = keys.into_iter().filter(|key| before.get(key) != after.get(key));
        let change = |key: &str| SettingChange {
            key: key.to_owned(),
            before: before.get(key).map(|value| shown(key, value)),
            after: after.get(key).map(|value| shown(key, value)),
        };
        changed.map(change).collect()
    }

    fn values(&self) -> BTreeMap<&str, String> {
        let values = self.document.iter();
        values
            .filter_map(|(key, item)| Some((key, value_text(item.as_value()?))))
            .collect()
    }

    /// Returns the text of the file.
    pub(crate) fn render(&self) -> String {
        format!("{}{}", self.header, self.document)
    }
}

fn value_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.value().clone(),
        Value::Integer(number) => number.value().to_string(),
        Value::Array(list) => Vec::from_iter(list.iter().map(value_text)).join(","),
        other => other.clone().decorated("", "").to_string(),
    }
}

/// Returns a value for output, which ends up in logs. A URL can have credentials before `@` and after `?`.
fn shown(key: &str, value: &str) -> String {
    // The path of a secret file is no secret.
    let is_secret = Setting::find(key).is_some_and(|row| row.is_secret) && !value.starts_with('/');
    match is_secret || value.contains(['@', '?']) {
        true => "(hidden)".to_owned(),
        false => value.to_owned(),
    }
}

/// Returns `existing` with the proxy variables that `variable` returns, in the syntax that systemd and sh share.
pub(crate) fn environment(existing: &str, variable: impl Fn(&str) -> Option<String>) -> Result<String> {
    let mut lines: Vec<String> = existing.lines().map(str::to_owned).collect();
    for (name, value) in PROXY_VARIABLES.iter().filter_map(|name| Some((name, variable(name)?))) {
        if value.contains(|letter: char| letter == '\'' || letter.is_control()) {
            bail!("{name} contains a quote or a control character: use percent-encoding for it");
        }
        let (prefix, wanted) = (format!("{name}="), format!("{name}='{value}'"));
        if lines.iter().rfind(|line| line.starts_with(&prefix)) != Some(&wanted) {
            lines.retain(|line| !line.starts_with(&prefix));
            lines.push(wanted);
        }
    }
    Ok(lines.iter().map(|line| format!("{line}\n")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_count_as_changes_and_credentials_are_hidden() {
        let read = |text| Configuration::new(Some(text)).unwrap();
        let before = read("fake-nodes = 3 # a\r\nlabel = 'a=1,b=2'\r\nwitness = true # b\r\n");
        let same = read("witness = true\nlabel = [\"a=1\", \"b=2\"]\nfake-nodes = \"3\"\n");
        assert_eq!(same.changes_from(&before), []);
        let changes = read("s3-endpoint = 'https://u:p@s3'").changes_from(&read(""));
        assert_eq!((changes.len(), changes[0].after.as_deref()), (1, Some("(hidden)")));
    }

    #[test]
    fn proxy_variables_are_replaced_and_quoted() {
        let with = |value: &str| {
            environment("A=1\nHTTPS_PROXY=old\n", |name| {
                (name == "HTTPS_PROXY").then(|| value.to_owned())
            })
        };
        assert_eq!(with("http://u:$(x)@p").unwrap(), "A=1\nHTTPS_PROXY='http://u:$(x)@p'\n");
        assert!(with("a'; reboot").is_err());
    }
}
