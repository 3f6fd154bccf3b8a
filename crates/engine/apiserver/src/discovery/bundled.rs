//! engenho's own kinds. They are served like custom resources, but have no stored CRD that could be deleted or be
//! older than the binary.

use engenho_catalog::{Resource, Verb};
use engenho_crd::Definition;
use engenho_features::KubernetesVersion;
use serde::Deserialize;
use serde_json::{Value, json};

/// The API version of the bundled kinds in engenho's own groups.
pub const VERSION: &str = "v1alpha1";

/// The writer of a kind's objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum Access {
    #[default]
    ReadWrite,
    /// Stored, but written only by engenho.
    ReadOnly,
    /// Stored and written only by engenho, but clients may delete them.
    ReadDelete,
    /// Computed for each request.
    Derived,
}

impl Access {
    /// Removes the verbs that clients cannot use.
    pub(super) fn restrict(self, resource: &mut Resource) {
        if self != Self::ReadWrite {
            let deletes = [Verb::Delete, Verb::DeleteCollection].into_iter();
            let deletes = deletes.filter(|_| self == Self::ReadDelete);
            resource.verbs = [Verb::Get, Verb::List, Verb::Watch]
                .into_iter()
                .chain(deletes)
                .collect();
            resource.subresources.clear();
        }
        if self == Self::Derived {
            resource.storage_version_hash = None;
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Kind {
    group: String,
    /// Defaults to [`VERSION`].
    version: Option<String>,
    kind: String,
    plural: String,
    #[serde(default)]
    short_names: Vec<String>,
    /// Lets a stored CRD of the same name take the kind's place, for an API that users also install themselves.
    #[serde(default)]
    replaceable: bool,
    /// `Cluster` or `Namespaced`.
    scope: String,
    #[serde(default)]
    access: Access,
    #[serde(default)]
    categories: Vec<String>,
    description: String,
    /// A CRD's `additionalPrinterColumns`, without the age.
    columns: Vec<Value>,
    /// Schema of `spec`.
    spec: Value,
    /// Puts the fields of `spec` at the top level, as in a StorageClass.
    #[serde(default)]
    inline: bool,
    /// Schemas of the fields of `status`.
    status: Option<Value>,
    /// Adds the standard `status.conditions`, and columns for `Ready`.
    #[serde(default)]
    conditions: bool,
}

/// A compiled kind.
pub(super) struct Bundled {
    pub definition: Definition,
    pub access: Access,
    pub is_replaceable: bool,
}

/// Compiles a YAML list of kinds that is part of the binary.
pub(super) fn compile(yaml: &str, kubernetes: KubernetesVersion) -> impl Iterator<Item = Bundled> {
    let list = engenho_yaml::decode(yaml.as_bytes())
        .expect("bundled kinds are valid YAML")
        .value;
    let kinds: Vec<Kind> = serde_json::from_value(list).expect("bundled kinds have the expected fields");
    kinds.into_iter().map(move |kind| Bundled {
        definition: Definition::compile(&crd(&kind), kubernetes).expect("the names are accepted"),
        access: kind.access,
        is_replaceable: kind.replaceable,
    })
}

fn crd(kind: &Kind) -> Value {
    let text = json!({"type": "string"});
    let (mut properties, required) = match kind.inline {
        true => (kind.spec["properties"].clone(), kind.spec["required"].clone()),
        false => (json!({"spec": kind.spec}), json!(["spec"])),
    };
    (properties["apiVersion"], properties["kind"]) = (text.clone(), text.clone());
    properties["metadata"] = json!({"type": "object"});
    let (mut columns, mut subresources) = (kind.columns.clone(), json!({}));
    if let Some(fields) = &kind.status {
        properties["status"] = json!({"type": "object", "description": "The observed state.", "properties": fields});
        subresources["status"] = json!({});
    }
    if kind.conditions {
        let fields = json!({
            "type": text, "status": text, "reason": text, "message": text,
            "observedGeneration": {"type": "integer"}, "lastTransitionTime": {"type": "string", "format": "date-time"},
        });
        properties["status"]["properties"]["conditions"] =
            json!({"type": "array", "items": {"type": "object", "properties": fields}});
        for (name, field, priority) in [
            ("Ready", "status", 0),
            ("Reason", "reason", 0),
            ("Message", "message", 1),
        ] {
            let path = format!(".status.conditions[?(@.type==\"Ready\")].{field}");
            columns.push(json!({"name": name, "type": "string", "jsonPath": path, "priority": priority}));
        }
    }
    columns.push(json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}));
    let names = json!({
        "kind": kind.kind, "listKind": format!("{}List", kind.kind), "shortNames": kind.short_names,
        "plural": kind.plural, "singular": kind.kind.to_ascii_lowercase(), "categories": kind.categories,
    });
    let schema =
        json!({"type": "object", "description": kind.description, "required": required, "properties": properties});
    let version = json!({
        "name": kind.version.as_deref().unwrap_or(VERSION),
        "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
        "subresources": subresources, "additionalPrinterColumns": columns,
    });
    json!({
        "metadata": {"name": format!("{}.{}", kind.plural, kind.group)},
        "spec": {"group": kind.group, "scope": kind.scope, "names": names, "versions": [version]},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
    })
}
