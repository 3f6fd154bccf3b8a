//! Strict JSON field reader. An unknown field or a wrong type is an error with the field's path.

use serde_json::{Map, Value};

/// Error in a scheduler configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The field is unknown.
    #[error("{field}: unknown field")]
    Unknown {
        /// Path of the field.
        field: String,
    },
    /// The field has the wrong type.
    #[error("{field}: must be {expected}")]
    Type {
        /// Path of the field.
        field: String,
        /// The expected type.
        expected: &'static str,
    },
    /// The field's value is invalid or unsupported.
    #[error("{field}: {reason}")]
    Invalid {
        /// Path of the field.
        field: String,
        /// The problem with the value.
        reason: String,
    },
}

pub(crate) fn invalid(field: &str, reason: &str) -> ConfigError {
    ConfigError::Invalid {
        field: field.to_owned(),
        reason: reason.to_owned(),
    }
}

fn wrong(field: &str, expected: &'static str) -> ConfigError {
    ConfigError::Type {
        field: field.to_owned(),
        expected,
    }
}

/// A JSON object that tracks which of its fields have been read.
pub(crate) struct Fields<'a> {
    path: String,
    map: &'a Map<String, Value>,
    read: Vec<String>,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(path: &str, value: &'a Value) -> Result<Self, ConfigError> {
        let at = if path.is_empty() { "configuration" } else { path };
        Ok(Self {
            path: path.to_owned(),
            map: value.as_object().ok_or_else(|| wrong(at, "an object"))?,
            read: Vec::new(),
        })
    }

    fn at(&self, field: &str) -> String {
        if self.path.is_empty() {
            return field.to_owned();
        }
        format!("{}.{field}", self.path)
    }

    /// Returns a field's path and value, or `None` if it is missing or null.
    pub(crate) fn take(&mut self, field: &str) -> Option<(String, &'a Value)> {
        self.read.push(field.to_owned());
        let value = self.map.get(field).filter(|value| !value.is_null())?;
        Some((self.at(field), value))
    }

    /// Reads an integer from `least` to `most`, inclusive.
    pub(crate) fn whole(&mut self, field: &str, least: i64, most: i64) -> Result<Option<i64>, ConfigError> {
        let field = self.take(field);
        field.map(|(path, value)| whole(&path, value, least, most)).transpose()
    }

    /// Fails if any field has not been read.
    pub(crate) fn done(self) -> Result<(), ConfigError> {
        match self.map.keys().find(|field| !self.read.contains(field)) {
            Some(field) => Err(ConfigError::Unknown { field: self.at(field) }),
            None => Ok(()),
        }
    }
}

pub(crate) fn list<'a>(path: &str, value: &'a Value) -> Result<&'a [Value], ConfigError> {
    value.as_array().map(Vec::as_slice).ok_or_else(|| wrong(path, "a list"))
}

pub(crate) fn name<'a>(path: &str, value: &'a Value) -> Result<&'a str, ConfigError> {
    let text = value.as_str().filter(|text| !text.is_empty());
    text.ok_or_else(|| wrong(path, "a name"))
}

pub(crate) fn names(path: &str, value: &Value) -> Result<Vec<String>, ConfigError> {
    let list = list(path, value)?.iter().enumerate();
    list.map(|(at, value)| name(&format!("{path}[{at}]"), value).map(str::to_owned))
        .collect()
}

pub(crate) fn flag(path: &str, value: &Value) -> Result<bool, ConfigError> {
    value.as_bool().ok_or_else(|| wrong(path, "true or false"))
}

pub(crate) fn whole(path: &str, value: &Value, least: i64, most: i64) -> Result<i64, ConfigError> {
    let number = value.as_i64().ok_or_else(|| wrong(path, "a whole number"))?;
    if !(least..=most).contains(&number) {
        return Err(invalid(path, &format!("not in valid range [{least}-{most}]")));
    }
    Ok(number)
}

/// Deserializes an API type.
pub(crate) fn object<T: serde::de::DeserializeOwned>(path: &str, value: &Value) -> Result<T, ConfigError> {
    T::deserialize(value).map_err(|error| invalid(path, &error.to_string()))
}
