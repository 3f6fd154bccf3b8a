//! Descriptions of definitions and their properties, as shown by `kubectl explain`. The embedded schema table omits
//! them.

use std::collections::BTreeMap;

use serde_json::Value;

/// Descriptions of definitions, by their full names.
pub type Descriptions = BTreeMap<String, Description>;

/// Descriptions of a schema and its properties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// Description of the schema itself; may be empty.
    pub text: String,
    /// Descriptions of the properties, by name.
    pub properties: BTreeMap<String, Description>,
}

impl Description {
    /// Extracts the descriptions from a JSON schema.
    pub fn of(schema: &Value) -> Self {
        let properties = schema["properties"].as_object().into_iter().flatten();
        Self {
            text: schema["description"].as_str().unwrap_or_default().to_owned(),
            properties: properties
                .map(|(name, schema)| (name.clone(), Self::of(schema)))
                .collect(),
        }
    }
}
