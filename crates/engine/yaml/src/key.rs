//! Map keys, and formatting of values like Go's `%#v` for error messages.

use std::fmt::Write as _;

use engenho_apimachinery::quote::go_quoted;

use crate::construct::YamlValue;
use crate::number::format_float;

/// A map key. A string and a number with the same spelling are different keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    /// The bits of a float.
    Float(u64),
    Text(String),
}

impl Key {
    /// Converts a value to a key. Lists and maps cannot be keys and are returned as the error.
    pub(crate) fn from_yaml(value: YamlValue) -> Result<Self, YamlValue> {
        Ok(match value {
            YamlValue::Null => Self::Null,
            YamlValue::Bool(value) => Self::Bool(value),
            YamlValue::Int(value) => Self::Int(value),
            YamlValue::Uint(value) => Self::Uint(value),
            YamlValue::Float(value) => Self::Float(value.to_bits()),
            YamlValue::Text(text) => Self::Text(text),
            YamlValue::List(_) | YamlValue::Map(_) => return Err(value),
        })
    }

    /// Formats the key for an error message.
    pub(crate) fn show(&self) -> String {
        let mut out = String::new();
        self.write(&mut out, false);
        out
    }

    fn write(&self, out: &mut String, nested: bool) {
        let _ = match self {
            Self::Null => out.write_str(null(nested)),
            Self::Bool(value) => write!(out, "{value}"),
            Self::Int(value) => write!(out, "{value}"),
            Self::Uint(value) => write!(out, "{value:#x}"),
            Self::Float(bits) => out.write_str(&float(f64::from_bits(*bits))),
            Self::Text(text) => out.write_str(&go_quoted(text)),
        };
    }
}

/// Formats a value for an error message.
pub(crate) fn show(value: &YamlValue) -> String {
    let mut out = String::new();
    write_value(&mut out, value, false);
    out
}

fn null(nested: bool) -> &'static str {
    if nested { "interface {}(nil)" } else { "<nil>" }
}

fn float(value: f64) -> String {
    if value.is_nan() {
        "NaN".to_owned()
    } else if value.is_infinite() {
        if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned()
    } else {
        format_float(&format!("{value:e}"))
    }
}

fn write_value(out: &mut String, value: &YamlValue, nested: bool) {
    let _ = match value {
        YamlValue::Null => out.write_str(null(nested)),
        YamlValue::Bool(value) => write!(out, "{value}"),
        YamlValue::Int(value) => write!(out, "{value}"),
        YamlValue::Uint(value) => write!(out, "{value:#x}"),
        YamlValue::Float(value) => out.write_str(&float(*value)),
        YamlValue::Text(text) => out.write_str(&go_quoted(text)),
        YamlValue::List(items) => {
            out.push_str("[]interface {}{");
            for (at, item) in items.iter().enumerate() {
                out.push_str(if at > 0 { ", " } else { "" });
                write_value(out, item, true);
            }
            out.write_char('}')
        }
        YamlValue::Map(entries) => {
            out.push_str("map[interface {}]interface {}{");
            for (at, (key, value)) in entries.iter().enumerate() {
                out.push_str(if at > 0 { ", " } else { "" });
                key.write(out, true);
                out.push(':');
                write_value(out, value, true);
            }
            out.write_char('}')
        }
    };
}
