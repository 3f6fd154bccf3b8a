//! Upper bounds on the sizes of values, derived from their schema and the maximum request size.

use std::sync::LazyLock;

use engenho_features::{Features, KubernetesVersion};
use serde_json::{Value as Json, json};

use crate::schema::{escape, unescape};

/// Maximum size of a request body.
const REQUEST_BYTES_MAX: u64 = 3 * 1024 * 1024;

/// Maximum lengths of the names in [`IDENTITY`], since Kubernetes 1.37.
const NAME_LENGTHS_MAX: [(&str, u64); 2] = [("name", 253), ("generateName", 252)];

/// The fields that a resource has in CEL, unless its schema declares all of them itself.
static IDENTITY: LazyLock<Json> = LazyLock::new(|| {
    let text = json!({"type": "string"});
    let metadata = json!({"type": "object", "properties": {"name": text, "generateName": text}});
    json!({"apiVersion": text, "kind": text, "metadata": metadata})
});

/// One element of the path from a variable to a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step<'e> {
    /// A variable or a field.
    Name(&'e str),
    /// The items of a list or the values of a map.
    Elements,
    Keys,
    Indices,
}

/// A schema, and whether it describes a whole resource.
#[derive(Clone, Copy)]
pub(super) struct SchemaNode<'s> {
    pub(super) schema: &'s Json,
    pub(super) resource: bool,
}

impl<'s> SchemaNode<'s> {
    pub(super) fn of(schema: &'s Json) -> Self {
        let resource = schema["x-kubernetes-embedded-resource"] == true;
        Self { schema, resource }
    }

    /// Returns the schema of a list's items or a map's values.
    fn elements(self) -> Option<Self> {
        let key = match self.schema["type"].as_str()? {
            "array" => "items",
            _ => "additionalProperties",
        };
        self.schema.get(key).filter(|of| of.is_object()).map(Self::of)
    }

    fn property(self, name: &str) -> Option<Self> {
        let own = &self.schema["properties"];
        let complete = || {
            let names = &own["metadata"]["properties"];
            let fields = [&own["kind"], &own["apiVersion"], &names["name"], &names["generateName"]];
            fields.iter().all(|field| field["type"] == "string")
        };
        let implied = IDENTITY.get(name).filter(|_| self.resource && !complete());
        implied.or_else(|| own.get(name)).map(Self::of)
    }

    /// Returns the minimum serialised size, or `None` for a schema that has no CEL type.
    fn min_bytes(self) -> Option<u64> {
        let schema = self.schema;
        if schema["x-kubernetes-int-or-string"] == true {
            return Some(1);
        }
        Some(match schema["type"].as_str()? {
            "boolean" => 4,
            "string" => match schema["format"].as_str() {
                Some("duration") => 3,
                Some("date") => 12,
                Some("date-time") => 21,
                _ => 2,
            },
            "array" => self.elements()?.min_bytes().and(Some(2))?,
            "object" => match self.elements() {
                Some(values) => values.min_bytes().and(Some(2))?,
                None => {
                    let required = schema["required"].as_array().into_iter().flatten();
                    let mut required: Vec<&str> = required.filter_map(Json::as_str).collect();
                    required.sort_unstable();
                    required.dedup();
                    let field = |name: &str| {
                        let of = self.property(name).filter(|of| of.schema["default"].is_null())?;
                        Some(name.len() as u64 + of.min_bytes()? + 4)
                    };
                    2 + required.into_iter().filter_map(field).sum::<u64>()
                }
            },
            _ => 1,
        })
    }

    /// Returns the maximum size of the value at a path. Like upstream, this treats any first step as `self`.
    pub(super) fn max_size(self, path: &[Step<'_>], features: Features) -> Option<u64> {
        let mut here = self;
        let mut steps = path.get(1..)?.iter();
        while let Some(step) = steps.next() {
            here = match step {
                Step::Elements => here.elements()?,
                // Upstream declares keys as strings without a size.
                Step::Keys if here.schema["type"] == "object" && steps.len() == 0 => return here.elements().map(|_| 0),
                Step::Keys | Step::Indices => return None,
                Step::Name(field) => {
                    let property = unescape(field);
                    // A keyword that is not escaped is a valid field name, but has no size.
                    escape(&property).filter(|escaped| escaped == field)?;
                    here.property(&property)?
                }
            };
        }
        let is_here = |name: &str| std::ptr::eq(&raw const IDENTITY["metadata"]["properties"][name], here.schema);
        if features.version() >= KubernetesVersion::V1_37
            && let Some((_, length)) = NAME_LENGTHS_MAX.iter().find(|(name, _)| is_here(name))
        {
            return Some(max_elements(&json!({"type": "string", "maxLength": length})));
        }
        Some(max_elements(here.schema))
    }
}

/// Returns the minimum serialised size of a value of a schema, in bytes.
pub fn min_serialized_bytes(schema: &Json) -> u64 {
    SchemaNode::of(schema).min_bytes().unwrap_or(1)
}

/// Returns the maximum number of elements, entries or string bytes that a value of a schema can have in a request.
pub fn max_elements(schema: &Json) -> u64 {
    let limit = |key: &str| schema[key].as_i64().map(|limit| limit.max(0).unsigned_abs());
    let longest = limit("maxLength");
    if schema["x-kubernetes-int-or-string"] == true {
        return longest.map_or(REQUEST_BYTES_MAX - 2, |longest| longest.saturating_mul(4));
    }
    match schema["type"].as_str() {
        Some("array") => {
            limit("maxItems").unwrap_or_else(|| (REQUEST_BYTES_MAX - 2) / (min_serialized_bytes(&schema["items"]) + 1))
        }
        Some("object") => match schema.get("additionalProperties").filter(|of| of.is_object()) {
            Some(values) => {
                limit("maxProperties").unwrap_or_else(|| (REQUEST_BYTES_MAX - 2) / (min_serialized_bytes(values) + 6))
            }
            None => 0,
        },
        Some("string") => match (schema["format"].as_str(), longest) {
            (Some("duration" | "date-time"), _) => 32,
            (Some("date"), _) => 12,
            (Some("byte"), Some(longest)) => longest,
            (_, Some(longest)) => longest.saturating_mul(4),
            (Some("byte"), None) => REQUEST_BYTES_MAX - 2,
            _ => match schema["enum"].as_array().filter(|values| !values.is_empty()) {
                Some(values) => values.iter().filter_map(Json::as_str).map(str::len).max().unwrap_or(0) as u64,
                None => REQUEST_BYTES_MAX - 2,
            },
        },
        _ => 0,
    }
}

/// Returns the maximum number of values of a schema that fit in a request, for when the parent schemas set no bound.
pub fn max_cardinality(schema: &Json) -> u64 {
    REQUEST_BYTES_MAX / (min_serialized_bytes(schema) + 1)
}
