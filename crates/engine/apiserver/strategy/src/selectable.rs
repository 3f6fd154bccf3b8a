//! Selectable fields: the labels that a field selector may use, and their values in an object.

use std::borrow::Cow;

use engenho_catalog::Resource;
use serde_json::Value;

use crate::json;

/// The field labels of a kind in one API version.
#[derive(Clone, Copy)]
pub(crate) struct Selectable {
    /// Supported labels other than `metadata.name`.
    pub labels: &'static [&'static str],
    /// Old names of labels, each with its current name.
    pub aliases: &'static [(&'static str, &'static str)],
    /// Formats the error for an unsupported label. Upstream's message differs by kind.
    pub unsupported: fn(&Resource, &str) -> String,
}

impl Selectable {
    /// Supports only `metadata.name` and `metadata.namespace`.
    pub(crate) const METADATA: Self = Self {
        labels: &["metadata.namespace"],
        aliases: &[],
        unsupported: |_, label| {
            format!("{label:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
        },
    };

    /// Supports `metadata.name` and these labels.
    pub(crate) const fn of(labels: &'static [&'static str]) -> Self {
        Self {
            labels,
            aliases: &[],
            unsupported: |_, label| format!("field label not supported: {label}"),
        }
    }

    /// Returns the current name of a label, or the error message if it is unsupported.
    pub(crate) fn convert(&self, resource: &Resource, label: &str) -> Result<&'static str, String> {
        let known = ["metadata.name"].iter().chain(self.labels).map(|name| (*name, *name));
        let found = known
            .chain(self.aliases.iter().copied())
            .find(|(name, _)| *name == label);
        found
            .map(|(_, name)| name)
            .ok_or_else(|| (self.unsupported)(resource, label))
    }
}

/// Returns the value of a selectable field as text. An absent boolean is `false` and an absent number `0`.
///
/// An Event of `events.k8s.io` may be given as it is served or as it is stored (core `v1`).
pub fn field_value<'a>(object: &'a Value, field: &str) -> Cow<'a, str> {
    let first_set = |a: &'a Value, b: &'a Value| if a.as_str().is_none_or(str::is_empty) { b } else { a };
    let found = match field {
        "source" if object.get("involvedObject").is_some() => {
            first_set(&object["source"]["component"], &object["reportingComponent"])
        }
        "status.successful" if object["status"].get("successful").is_none() => &object["status"]["succeeded"],
        "reportingController" => first_set(&object["reportingController"], &object["reportingComponent"]),
        _ => match (field.strip_prefix("regarding."), object.get("involvedObject")) {
            (Some(rest), Some(reference)) => &reference[rest],
            _ => json::at(object, field),
        },
    };
    match found {
        Value::String(text) => Cow::Borrowed(text),
        Value::Bool(set) => Cow::Borrowed(if *set { "true" } else { "false" }),
        Value::Number(number) => Cow::Owned(number.to_string()),
        _ => Cow::Borrowed(match field {
            "spec.unschedulable" | "spec.hostNetwork" => "false",
            "status.successful" | "status.replicas" => "0",
            _ => "",
        }),
    }
}
