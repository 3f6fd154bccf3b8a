//! Field errors and field paths (upstream `field.Error` and `field.Path`).

use std::fmt;

use engenho_apimachinery::quote::{go_quoted, html_safe};
use serde_json::Value;

/// A validation error for one field (upstream `field.Error`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// Reason as in `details.causes`, e.g. `FieldValueInvalid`.
    pub reason: &'static str,
    /// Path, e.g. `metadata.name`.
    pub field: String,
    /// The text after the path, e.g. `Required value: name or generateName is required`.
    pub message: String,
}

/// Maximum number of bytes of a value shown in an error. Bounds the response to a large object with many errors.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of bytes of a path shown in an error.
const PATH_BYTES_MAX: usize = 8 * 1024;

/// A string with a size limit. Writes fail once the limit is reached.
struct BoundedString {
    text: String,
    bytes_max: usize,
}

impl BoundedString {
    fn new(bytes_max: usize) -> Self {
        let text = String::new();
        Self { text, bytes_max }
    }

    fn print(mut self, value: impl fmt::Display) -> String {
        if fmt::write(&mut self, format_args!("{value}")).is_err() {
            self.text.push_str("...");
        }
        self.text
    }
}

impl fmt::Write for BoundedString {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let shown = truncate(text, self.bytes_max - self.text.len());
        self.text.push_str(shown);
        if shown.len() == text.len() {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// Formats a value as upstream does: strings with Go's `%q`, everything else as HTML-safe JSON.
fn quoted(value: &Value) -> String {
    match value {
        Value::String(text) => go_quoted(truncate(text, VALUE_BYTES_MAX)),
        other => html_safe(&BoundedString::new(VALUE_BYTES_MAX).print(other)),
    }
}

impl FieldError {
    fn new(reason: &'static str, field: impl Into<String>, head: String, detail: &str) -> Self {
        let message = if detail.is_empty() {
            head
        } else {
            format!("{head}: {detail}")
        };
        Self {
            reason,
            field: field.into(),
            message,
        }
    }

    /// Returns an `Invalid value` error.
    pub fn invalid(field: impl Into<String>, value: impl Into<Value>, detail: &str) -> Self {
        Self::new(
            "FieldValueInvalid",
            field,
            format!("Invalid value: {}", quoted(&value.into())),
            detail,
        )
    }

    /// Returns an `Invalid value` error for a value that is already formatted.
    pub fn invalid_printed(field: impl Into<String>, printed: &str, detail: &str) -> Self {
        Self::new(
            "FieldValueInvalid",
            field,
            format!("Invalid value: {}", html_safe(printed)),
            detail,
        )
    }

    /// Returns the error for a value of the wrong type.
    pub fn type_invalid(field: impl Into<String>, value: impl Into<Value>, detail: &str) -> Self {
        Self::new(
            "FieldValueTypeInvalid",
            field,
            format!("Invalid value: {}", quoted(&value.into())),
            detail,
        )
    }

    /// Returns a `Not found` error, for a reference to something that does not exist.
    pub fn not_found(field: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(
            "FieldValueNotFound",
            field,
            format!("Not found: {}", quoted(&value.into())),
            "",
        )
    }

    /// Returns an `Internal error`, for a value that could not be validated.
    pub fn internal(field: impl Into<String>, detail: &str) -> Self {
        Self::new("InternalError", field, "Internal error".into(), detail)
    }

    /// Returns a `Too many` error, for a list of more than `max` items.
    pub fn too_many(field: impl Into<String>, actual: usize, max: usize) -> Self {
        let items = if max == 1 { "item" } else { "items" };
        Self::new(
            "FieldValueTooMany",
            field,
            format!("Too many: {actual}"),
            &format!("must have at most {max} {items}"),
        )
    }

    /// Returns a `Required value` error.
    pub fn required(field: impl Into<String>, detail: &str) -> Self {
        Self::new("FieldValueRequired", field, "Required value".into(), detail)
    }

    /// Returns a `Forbidden` error.
    pub fn forbidden(field: impl Into<String>, detail: &str) -> Self {
        Self::new("FieldValueForbidden", field, "Forbidden".into(), detail)
    }

    /// Returns an `Unsupported value` error that lists the supported values.
    pub fn not_supported(field: impl Into<String>, value: impl Into<Value>, supported: &[&str]) -> Self {
        let list: Vec<String> = supported.iter().map(|s| go_quoted(s)).collect();
        let detail = match list.is_empty() {
            true => String::new(),
            false => format!("supported values: {}", list.join(", ")),
        };
        Self::new(
            "FieldValueNotSupported",
            field,
            format!("Unsupported value: {}", quoted(&value.into())),
            &detail,
        )
    }

    /// Returns a `Too long` error, for a value longer than `bytes_max`.
    pub fn too_long(field: impl Into<String>, bytes_max: usize) -> Self {
        let bytes = if bytes_max == 1 { "byte" } else { "bytes" };
        let detail = format!("may not be more than {bytes_max} {bytes}");
        Self::new("FieldValueTooLong", field, "Too long".into(), &detail)
    }

    /// Returns a `Duplicate value` error.
    pub fn duplicate(field: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(
            "FieldValueDuplicate",
            field,
            format!("Duplicate value: {}", quoted(&value.into())),
            "",
        )
    }
}

impl FieldError {
    /// Returns a `Duplicate value` error for a value that is already formatted.
    pub fn duplicate_printed(field: impl Into<String>, printed: &str) -> Self {
        Self::new(
            "FieldValueDuplicate",
            field,
            format!("Duplicate value: {}", html_safe(printed)),
            "",
        )
    }

    /// Returns an `Unsupported value` error for a value that is already formatted.
    pub fn not_supported_printed(field: impl Into<String>, printed: &str, supported: &[&str]) -> Self {
        let mut error = Self::not_supported(field, 0, supported);
        let supported = error.message.split_off("Unsupported value: 0".len());
        error.message = format!("Unsupported value: {}{supported}", html_safe(printed));
        error
    }

    /// Returns an `Invalid value` error that omits the value.
    pub fn invalid_unprinted(field: impl Into<String>, detail: &str) -> Self {
        Self::new("FieldValueInvalid", field, "Invalid value".into(), detail)
    }

    /// Appends `detail` to the message.
    pub fn with_detail(mut self, detail: &str) -> Self {
        self.message = format!("{}: {detail}", self.message);
        self
    }
}

/// The path of a field in an object, such as `spec.containers[0].ports[1].name` or `metadata.labels[key]`.
#[derive(Debug, Clone, Copy)]
pub enum Path<'a> {
    /// The object itself.
    Root,
    /// A struct field.
    Child(&'a Path<'a>, &'a str),
    /// A list item.
    Index(&'a Path<'a>, usize),
    /// A map entry.
    Key(&'a Path<'a>, &'a str),
}

impl Path<'_> {
    /// Returns the path of the field `name`.
    pub fn child<'b>(&'b self, name: &'b str) -> Path<'b> {
        Path::Child(self, name)
    }

    /// Returns the path of the list item at `index`.
    pub fn index(&self, index: usize) -> Path<'_> {
        Path::Index(self, index)
    }

    /// Returns the path of the map entry for `key`.
    pub fn key<'b>(&'b self, key: &'b str) -> Path<'b> {
        Path::Key(self, key)
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Path::Root => Ok(()),
            Path::Child(Path::Root, name) => f.write_str(name),
            Path::Child(above, name) => write!(f, "{above}.{name}"),
            Path::Index(above, index) => write!(f, "{above}[{index}]"),
            Path::Key(above, key) => write!(f, "{above}[{key}]"),
        }
    }
}

impl From<Path<'_>> for String {
    fn from(path: Path<'_>) -> Self {
        Self::from(&path)
    }
}

impl From<&Path<'_>> for String {
    /// Formats the path for an error, truncated to `PATH_BYTES_MAX`.
    fn from(path: &Path<'_>) -> Self {
        BoundedString::new(PATH_BYTES_MAX).print(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_and_paths_are_truncated() {
        let long = "é".repeat(1 << 20);
        for value in [Value::from(long.as_str()), Value::from(vec![long.as_str(); 3])] {
            let error = FieldError::invalid(Path::Root.key(&long), value, "x");
            assert!(error.message.len() < 2 * VALUE_BYTES_MAX && error.field.len() < 2 * PATH_BYTES_MAX);
        }
    }

    #[test]
    fn path_formatting_matches_upstream() {
        let spec = Path::Root.child("spec");
        let containers = spec.child("containers");
        let first = containers.index(0);
        let ports = first.child("ports");
        assert_eq!(
            ports.index(1).child("name").to_string(),
            "spec.containers[0].ports[1].name"
        );
        let metadata = Path::Root.child("metadata");
        let labels = metadata.child("labels").key("a/b").to_string();
        assert_eq!(labels, "metadata.labels[a/b]");
    }
}
