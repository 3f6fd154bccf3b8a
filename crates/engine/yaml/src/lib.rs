//! YAML decoding and encoding as in Kubernetes: YAML 1.1 as go-yaml v2 reads and writes it, converted to and from JSON
//! as `sigs.k8s.io/yaml` does.

pub mod config;
mod construct;
mod document;
mod encode;
pub mod file;
mod json;
mod key;
mod number;
mod order;
mod resolve;
mod subset;
mod timestamp;

use serde_json::Value;

pub use encode::encode;

/// Prefix of the error that lists duplicate keys.
const UNMARSHAL_ERRORS: &str = "yaml: unmarshal errors:";

/// Error for input that is not valid YAML or has no JSON equivalent. The messages match kube-apiserver's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A syntax error.
    #[error("yaml: {}{problem}", .line.map(|line| format!("line {line}: ")).unwrap_or_default())]
    Syntax {
        /// Line number to report, if any.
        line: Option<u64>,
        /// The parser's message.
        problem: String,
    },
    /// The document is well-formed but invalid, for example because of an unknown anchor, a scalar that does not match
    /// its tag, or an exceeded limit.
    #[error("yaml: {0}")]
    Invalid(String),
    /// A map key whose type JSON does not support.
    #[error("unsupported map key of type: {kind}, key: {key}, value: {value}")]
    Key {
        /// Go type of the key.
        kind: &'static str,
        /// The key.
        key: String,
        /// The key's value.
        value: String,
    },
    /// NaN or infinity, which JSON does not support.
    #[error("json: unsupported value: {0}")]
    Number(&'static str),
}

/// A decoded document.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    /// The value. For duplicate keys, the last one wins.
    pub value: Value,
    /// One message for each duplicate key, in document order.
    pub duplicates: Vec<String>,
}

impl Decoded {
    /// Returns the strict decoding error that lists all duplicate keys, if there are any.
    pub fn strict_error(&self) -> Option<String> {
        (!self.duplicates.is_empty()).then(|| format!("{UNMARSHAL_ERRORS}\n  {}", self.duplicates.join("\n  ")))
    }
}

/// Splits a strict decoding error into one warning for each duplicate key.
pub fn warnings(strict_error: &str) -> Vec<&str> {
    let text = strict_error
        .strip_prefix("error converting YAML to JSON: ")
        .unwrap_or(strict_error);
    match text
        .strip_prefix(UNMARSHAL_ERRORS)
        .and_then(|rest| rest.strip_prefix('\n'))
    {
        Some(lines) => lines.split('\n').map(str::trim).collect(),
        None => vec![strict_error],
    }
}

/// Decodes the first document of the input. Empty input decodes to null.
pub fn decode(bytes: &[u8]) -> Result<Decoded, Error> {
    match subset::decode(bytes) {
        Some(value) => Ok(Decoded {
            value,
            duplicates: Vec::new(),
        }),
        None => decode_yaml(bytes),
    }
}

fn decode_yaml(bytes: &[u8]) -> Result<Decoded, Error> {
    let document = document::parse(bytes)?;
    let (native, duplicates) = construct::construct(&document)?;
    Ok(Decoded {
        value: json::from_yaml(native)?,
        duplicates,
    })
}

#[cfg(test)]
mod tests;
