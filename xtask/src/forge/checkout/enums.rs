//! The enums of the API's fields, from the Go code that builds the server's OpenAPI documents.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::{Map, Value};

/// The indentation of a definition's properties.
const PROPERTY: &str = "\t\t\t\t\t\"";

/// Each property with an enum and its values, by the name of the definition's Go function.
pub(super) struct Enums(BTreeMap<String, Vec<(String, Value)>>);

impl Enums {
    /// Reads `zz_generated.openapi.go`.
    pub(super) fn parse(code: &str) -> anyhow::Result<Enums> {
        let mut enums: BTreeMap<String, Vec<(String, Value)>> = BTreeMap::new();
        let mut function = "";
        let mut property = "";
        for line in code.lines() {
            if let Some((name, _)) = line.strip_prefix("func schema_").and_then(|rest| rest.split_once('(')) {
                function = name;
            } else if let Some(name) = line.strip_prefix(PROPERTY).and_then(|rest| rest.strip_suffix("\": {")) {
                property = name;
            } else if let Some(rest) = line.trim_start().strip_prefix("Enum:") {
                let values = rest.trim_start().strip_prefix("[]interface{}{");
                let values = values.and_then(|rest| rest.split_once('}'));
                let values = values.and_then(|(values, _)| serde_json::from_str(&format!("[{values}]")).ok());
                let values = values.with_context(|| format!("failed to parse the enum of {function}.{property}"))?;
                let properties = enums.entry(function.to_owned()).or_default();
                properties.push((property.to_owned(), values));
            }
        }
        Ok(Enums(enums))
    }

    /// Adds the enums to the definitions of a document. That of a list or a map is its elements'.
    pub(super) fn apply(&self, schemas: &mut Map<String, Value>) -> anyhow::Result<()> {
        for (name, schema) in schemas {
            for (property, values) in self.0.get(&function_of(name)).into_iter().flatten() {
                let found = ["/items", "/additionalProperties", ""]
                    .map(|below| format!("/properties/{property}{below}"))
                    .into_iter()
                    .find(|pointer| schema.pointer(pointer).is_some());
                let target = found.and_then(|pointer| schema.pointer_mut(&pointer)?.as_object_mut());
                let target = target.with_context(|| format!("{name} has no property {property}"))?;
                target.insert("enum".to_owned(), values.clone());
            }
        }
        Ok(())
    }
}

/// Returns the name of a definition's function: the last four parts of its Go package, and its type.
fn function_of(definition: &str) -> String {
    let path = definition.replacen("io.k8s.", "k8sio.", 1);
    let parts: Vec<&str> = path.split('.').collect();
    parts[parts.len().saturating_sub(5)..].join("_")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const CODE: &str = "func schema_k8sio_api_core_v1_Thing(ref common.ReferenceCallback) {\n\
        \t\t\t\t\t\"mode\": {\n\t\t\t\t\t\t\tEnum:        []interface{}{\"A\", \"B\"},\n\
        \t\t\t\t\t\"name\": {\n\
        \t\t\t\t\t\"types\": {\n\t\t\t\t\t\t\t\t\tEnum: []interface{}{\"C\"}},\n";

    #[test]
    fn enums_go_to_their_property_or_its_items() {
        let name = "io.k8s.api.core.v1.Thing";
        let mut schemas = json!({name: {"properties": {"mode": {}, "name": {}, "types": {"items": {}}}}});
        let enums = Enums::parse(CODE).unwrap();
        enums.apply(schemas.as_object_mut().unwrap()).unwrap();
        assert_eq!(
            schemas[name]["properties"],
            json!({"mode": {"enum": ["A", "B"]}, "name": {}, "types": {"items": {"enum": ["C"]}}})
        );
        assert!(enums.apply(json!({name: {}}).as_object_mut().unwrap()).is_err());
    }

    proptest! {
        #[test]
        fn truncated_code_fails_or_has_whole_enums(length in 0..CODE.len()) {
            if let Ok(enums) = Enums::parse(&CODE[..length]) {
                for (_, values) in enums.0.values().flatten() {
                    prop_assert!(*values == json!(["A", "B"]) || *values == json!(["C"]));
                }
            }
        }
    }
}
