//! Conversion of YAML values to JSON values.

use serde_json::{Map, Number, Value};

use crate::Error;
use crate::construct::YamlValue;
use crate::key::{self, Key};
use crate::number::{format_float, whole};

/// Converts a YAML value to JSON.
pub(crate) fn from_yaml(value: YamlValue) -> Result<Value, Error> {
    Ok(match value {
        YamlValue::Null => Value::Null,
        YamlValue::Bool(value) => value.into(),
        YamlValue::Int(value) => value.into(),
        YamlValue::Uint(value) => value.into(),
        YamlValue::Float(value) => from_float(value)?,
        YamlValue::Text(text) => text.into(),
        YamlValue::List(items) => items.into_iter().map(from_yaml).collect::<Result<Vec<_>, _>>()?.into(),
        YamlValue::Map(entries) => {
            let mut map = Map::new();
            for (key, value) in entries {
                let key = match key {
                    Key::Text(text) => text,
                    Key::Int(value) => value.to_string(),
                    Key::Bool(value) => value.to_string(),
                    // Float keys are formatted with 32-bit precision.
                    Key::Float(bits) => format_float(&format!("{:e}", f64::from_bits(bits) as f32)),
                    Key::Null => return Err(unsupported("%!s(<nil>)", &key, &value)),
                    Key::Uint(_) => return Err(unsupported("uint64", &key, &value)),
                };
                map.insert(key, from_yaml(value)?);
            }
            Value::Object(map)
        }
    })
}

fn unsupported(kind: &'static str, key: &Key, value: &YamlValue) -> Error {
    Error::Key {
        kind,
        key: key.show(),
        value: key::show(value),
    }
}

/// Converts a float. A whole number becomes an integer if it fits, because JSON writes both alike.
fn from_float(value: f64) -> Result<Value, Error> {
    if let Some(text) = whole(value) {
        if let Ok(integer) = text.parse::<i64>() {
            return Ok(integer.into());
        }
        if let Ok(integer) = text.parse::<u64>() {
            return Ok(integer.into());
        }
    }
    match Number::from_f64(value) {
        Some(number) => Ok(number.into()),
        None if value.is_nan() => Err(Error::Number("NaN")),
        None if value > 0.0 => Err(Error::Number("+Inf")),
        None => Err(Error::Number("-Inf")),
    }
}
