//! Conversion of a kind's OpenAPI schema to a CEL type.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_catalog::{Catalog, Schema, SchemaType};
use engenho_cel::{StructType, Type, escape};

/// Returns the CEL type of a kind, or `None` if it has no schema.
pub(super) fn of_kind(catalog: &Catalog, group: &str, version: &str, kind: &str) -> Option<Type> {
    let schema = catalog.schema(group, version, kind)?;
    let mut of = of_schema(schema, kind, &mut Vec::new())?;
    // CRD schemas omit `apiVersion`, `kind` and `metadata`.
    let is_custom = catalog
        .kind(group, version, kind)
        .is_some_and(|resource| resource.is_custom());
    if let Type::Struct(object) = &mut of
        && is_custom
    {
        let fields = &mut Arc::make_mut(object).fields;
        for field in ["apiVersion", "kind"] {
            fields.insert(field.to_owned(), Type::String);
        }
        let metadata = catalog.schema("", "v1", "Pod").and_then(|pod| pod.property("metadata"));
        let metadata = metadata.and_then(|schema| of_schema(schema, &format!("{kind}.metadata"), &mut Vec::new()));
        fields.extend(metadata.map(|of| ("metadata".to_owned(), of)));
    }
    Some(of)
}

/// Returns the CEL type of a schema, or `None` if the value is not visible to CEL, such as a quantity, which has no
/// single type. `name` is the name of the resulting object type. `within` lists the enclosing definitions.
fn of_schema<'a>(schema: Schema<'a>, name: &str, within: &mut Vec<&'a str>) -> Option<Type> {
    if schema.is_int_or_string() {
        return Some(Type::Dyn);
    }
    let definition = schema.definition_name();
    if definition.is_some_and(|definition| within.contains(&definition)) {
        // A recursive schema becomes an object without fields.
        return Some(Type::object(name, []));
    }
    within.extend(definition);
    let of = by_type(schema, name, within);
    if definition.is_some() {
        within.pop();
    }
    of
}

fn by_type<'a>(schema: Schema<'a>, name: &str, within: &mut Vec<&'a str>) -> Option<Type> {
    match schema.schema_type()? {
        SchemaType::Array => {
            let element = of_schema(schema.items()?, &format!("{name}.@idx"), within)?;
            Some(Type::list(element))
        }
        SchemaType::Object => {
            if let Some(values) = schema.additional_properties() {
                let values = of_schema(values, &format!("{name}.@elem"), within)?;
                return Some(Type::map(Type::String, values));
            }
            let mut fields = BTreeMap::new();
            for (property, of) in schema.properties() {
                let of = of_schema(of, &format!("{name}.{property}"), within);
                if let (Some(field), Some(of)) = (escape(property), of) {
                    fields.insert(field, of);
                }
            }
            let name = name.to_owned();
            Some(Type::Struct(Arc::new(StructType { name, fields })))
        }
        SchemaType::String => Some(match schema.format() {
            Some("byte") => Type::Bytes,
            Some("duration") => Type::Duration,
            Some("date" | "date-time") => Type::Timestamp,
            _ => Type::String,
        }),
        SchemaType::Boolean => Some(Type::Bool),
        SchemaType::Number => Some(Type::Double),
        SchemaType::Integer => Some(Type::Int),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    fn field(of: &Type, path: &str) -> Option<Type> {
        path.split('.').try_fold(of.clone(), |of, step| match of {
            Type::Struct(object) => object.fields.get(step).cloned(),
            Type::List(element) if step == "[]" => Some((*element).clone()),
            _ => None,
        })
    }

    #[test]
    fn built_in_kinds_have_types() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        let pod = of_kind(catalog, "", "v1", "Pod").expect("a type");
        let of = |path| field(&pod, path).map(|of| of.to_string());
        assert_eq!(of("metadata.creationTimestamp").as_deref(), Some("timestamp"));
        assert_eq!(of("metadata.labels").as_deref(), Some("map(string, string)"));
        assert_eq!(of("spec.containers.[].ports.[].containerPort").as_deref(), Some("int"));
        assert_eq!(
            of("spec.containers.[].livenessProbe.httpGet.port").as_deref(),
            Some("dyn")
        );
        // A quantity is a string or a number.
        assert_eq!(of("spec.containers.[].resources.limits"), None);
        let secret = of_kind(catalog, "", "v1", "Secret").expect("a type");
        assert_eq!(
            field(&secret, "data").map(|of| of.to_string()).as_deref(),
            Some("map(string, bytes)")
        );
        assert_eq!(of_kind(catalog, "", "v1", "Nothing"), None);
    }

    #[test]
    fn recursive_schemas_terminate() {
        let kind = "CustomResourceDefinition";
        let of = of_kind(
            Catalog::for_version(KubernetesVersion::V1_34),
            "apiextensions.k8s.io",
            "v1",
            kind,
        )
        .expect("a type");
        let schema = "spec.versions.[].schema.openAPIV3Schema";
        assert_eq!(field(&of, &format!("{schema}.type")), Some(Type::String));
        assert_eq!(field(&of, &format!("{schema}.not.type")), None);
    }
}
