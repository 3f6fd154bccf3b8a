//! Decoding of configuration files into typed structures, by the rules of YAML 1.2.
//!
//! [`decode`](crate::decode) follows YAML 1.1 and resolves scalars before the target type is known. In a configuration
//! file, an unquoted name or password such as `no`, `on` or `012345` has to stay a string.

mod null_as_empty;
mod redact;
mod strings;

use serde::de::{DeserializeOwned, DeserializeSeed};
use serde_saphyr::options::DuplicateKeyPolicy;

use self::null_as_empty::NullAsEmpty;
pub use self::redact::without_values;
use self::strings::Strings;

/// Error for a file that is not valid YAML or does not have the expected structure. The message names the line, and
/// quotes no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// Decodes one YAML or JSON document.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    match serde_saphyr::from_str_with_options(text, options()) {
        Ok(NullAsEmpty(value)) => Ok(value),
        Err(error) => Err(Error(redact::describe(&error))),
    }
}

/// Decodes a document without a target type. The scalars at `paths` stay as they were typed, even `1.10` or `0x1F`.
/// A path is keys joined by slashes, in which `*` is any key or list item.
pub fn value_with_strings(text: &str, paths: &[&str]) -> Result<serde_json::Value, Error> {
    let seed = Strings(paths.to_vec());
    serde_saphyr::with_deserializer_from_str_with_options(text, options(), |input| seed.deserialize(input))
        .map_err(|error| Error(redact::describe(&error)))
}

fn options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        underscored_numbers_as_strings: true,
        null_as_string: true,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        // A snippet would copy neighbouring lines, which may hold credentials, into the log.
        with_snippet: false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn yaml_1_1_booleans_and_octals_stay_strings() {
        let value: Value = from_str("[no, on, 012345, 1_000, true, 12]").unwrap();
        assert_eq!(value, json!(["no", "on", "012345", "1_000", true, 12]));
    }

    #[test]
    fn string_fields_keep_the_text_of_unquoted_scalars() {
        let names: Vec<String> = from_str("[01, 1.10, true]").unwrap();
        assert_eq!(names, ["01", "1.10", "true"]);
    }

    #[test]
    fn key_without_a_value_is_an_empty_list() {
        let lists: BTreeMap<String, Vec<String>> = from_str("users:\n").unwrap();
        assert!(lists["users"].is_empty());
    }

    #[test]
    fn null_is_empty_at_any_depth() {
        #[derive(Debug, Default, PartialEq, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct Rule {
            users: Vec<String>,
            labels: BTreeMap<String, String>,
            nested: Option<Vec<Rule>>,
        }
        let rule: Rule = from_str("users: [01]\nlabels: ~\nnested:\n-\n- users: null\n  nested:\n").unwrap();
        let expected = Rule {
            users: vec!["01".into()],
            labels: BTreeMap::new(),
            nested: Some(vec![Rule::default(), Rule::default()]),
        };
        assert_eq!(rule, expected);
        assert_eq!(from_str::<Rule>("# nothing\n").unwrap(), Rule::default());
        for wrong in ["\nusers: alice", "\nusers: ''", "\nuser: []"] {
            let error = from_str::<Rule>(wrong).unwrap_err().to_string();
            assert!(error.contains("line 2"), "{error}");
        }
    }

    #[test]
    fn error_names_the_line_without_quoting_the_file() {
        let error = from_str::<Value>("password: hunter2\na: b: c\n")
            .unwrap_err()
            .to_string();
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");

        #[derive(Debug, serde::Deserialize)]
        enum Mode {
            Basic,
        }
        #[derive(Debug, Default, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct Auth {
            mode: Option<Mode>,
            port: u16,
            users: Vec<String>,
            any: Value,
            nested: Option<Box<Auth>>,
        }
        for wrong in [
            "mode: hunter2",
            "mode: !hunter2 Basic",
            "port: hunter2",
            "users: hunter2",
            "any: *hunter2",
            "any: !!int hunter2",
            "any: !hunter2!x y",
            "nested: hunter2",
            "nested: {password:hunter2}",
            "nested: {any: &a hunter2, mode: *a}",
        ] {
            let Err(error) = from_str::<Auth>(&format!("# head\n{wrong}\n")) else {
                assert!(wrong.contains('!'), "{wrong}");
                continue;
            };
            assert!(error.0.contains("line 2") && !error.0.contains("hunter2"), "{error}");
        }
    }
}
