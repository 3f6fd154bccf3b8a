//! Navigation in kube-apiserver's OpenAPI v3 schemas. engenho's own catalog is not used: it is under test.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, eventually};
use serde_json::Value;

use super::resources::Resource;

/// Schema definitions by their full name.
#[derive(Default)]
pub(crate) struct Schemas {
    definitions: BTreeMap<String, Value>,
}

/// A position in a schema. List items and map values keep the owner and name of their list or map.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field<'a> {
    /// Short name of the definition that declares the field.
    pub owner: &'a str,
    pub name: &'a str,
    /// Short name of the definition that the field refers to. Empty for an inline schema.
    pub definition: &'a str,
    /// The schema as declared, with its list and patch extensions.
    pub declared: &'a Value,
    /// The schema with its reference resolved.
    pub schema: &'a Value,
}

impl<'a> Field<'a> {
    /// Returns a string keyword of the schema, or "".
    pub(crate) fn keyword(&self, name: &str) -> &'a str {
        self.schema[name].as_str().unwrap_or_default()
    }

    /// Returns the names of the declared properties.
    pub(crate) fn properties(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.schema["properties"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, _)| name.as_str())
    }

    /// Returns whether the property is required.
    pub(crate) fn requires(&self, name: &str) -> bool {
        self.schema["required"]
            .as_array()
            .is_some_and(|names| names.iter().any(|required| required == name))
    }

    /// Returns whether the field is a map with arbitrary keys.
    pub(crate) fn is_map(&self) -> bool {
        self.schema["additionalProperties"].is_object()
    }
}

impl Schemas {
    /// Downloads the documents of the resources' API versions. Waits for new CRDs to be published.
    pub(crate) async fn download(client: &ApiClient, resources: &[&Resource]) -> anyhow::Result<Self> {
        let mut schemas = Self::default();
        for root in resources
            .iter()
            .map(|resource| resource.root())
            .collect::<BTreeSet<_>>()
        {
            let path = format!("/openapi/v3{root}");
            eventually(&format!("{path} is published"), Duration::from_secs(120), async || {
                let mut document = client.get(&path).await?.want(200)?.json()?;
                schemas.add(document["components"]["schemas"].take());
                for resource in resources.iter().filter(|resource| resource.root() == root) {
                    ensure!(schemas.of(resource).is_ok(), "no schema of {}", resource.id());
                }
                Ok(())
            })
            .await?;
        }
        Ok(schemas)
    }

    /// Adds the definitions in a JSON object.
    pub(crate) fn add(&mut self, definitions: Value) {
        if let Value::Object(definitions) = definitions {
            self.definitions.extend(definitions);
        }
    }

    /// Returns the schema of a resource's objects.
    pub(crate) fn of(&self, resource: &Resource) -> anyhow::Result<Field<'_>> {
        let api_version = resource.api_version();
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version.as_str()));
        let is_it = |gvk: &Value| gvk["kind"] == resource.kind && gvk["group"] == group && gvk["version"] == version;
        let found = self.definitions.iter().find(|(_, schema)| {
            schema["x-kubernetes-group-version-kind"]
                .as_array()
                .is_some_and(|kinds| kinds.iter().any(is_it))
        });
        found
            .and_then(|(name, _)| self.named(name))
            .with_context(|| format!("no schema of {}", resource.id()))
    }

    /// Returns a definition by its full name.
    pub(crate) fn named(&self, name: &str) -> Option<Field<'_>> {
        let (name, schema) = self.definitions.get_key_value(name)?;
        let definition = name.rsplit('.').next().unwrap_or_default();
        Some(Field {
            owner: "",
            name: "",
            definition,
            declared: schema,
            schema,
        })
    }

    /// Returns the schema of an object's property or of a map's value.
    pub(crate) fn child<'a>(&'a self, parent: Field<'a>, key: &str) -> Option<Field<'a>> {
        match parent.schema["properties"]
            .as_object()
            .and_then(|properties| properties.get_key_value(key))
        {
            Some((name, declared)) => Some(self.field(parent.definition, name, declared)),
            None => parent
                .is_map()
                .then(|| self.field(parent.owner, parent.name, &parent.schema["additionalProperties"])),
        }
    }

    /// Returns the schema of a list's items.
    pub(crate) fn item<'a>(&'a self, list: Field<'a>) -> Option<Field<'a>> {
        Some(self.field(list.owner, list.name, list.schema.get("items")?))
    }

    fn field<'a>(&'a self, owner: &'a str, name: &'a str, declared: &'a Value) -> Field<'a> {
        let reference = declared["$ref"].as_str().or(declared["allOf"][0]["$ref"].as_str());
        let target = reference.and_then(|reference| self.named(reference.rsplit('/').next()?));
        let (definition, schema) = target.map_or(("", declared), |target| (target.definition, target.schema));
        Field {
            owner,
            name,
            definition,
            declared,
            schema,
        }
    }
}
