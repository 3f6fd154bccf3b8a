//! The served resources with the user's rights on them.

use engenho_apimachinery::json::{items, text};
use engenho_import_plan::Resource;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) const NAMESPACES: &str = "namespaces";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
pub(crate) const CRDS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// One version of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Kind {
    pub group: String,
    pub version: String,
    pub plural: String,
    pub kind: String,
    pub namespaced: bool,
    /// True if the status is a subresource, and so no part of a write.
    pub has_status: bool,
    pub is_custom: bool,
    pub may: Rights,
}

/// The requests that the authorizers allow the user in the namespace of the restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rights {
    pub read: bool,
    pub create: bool,
    pub update: bool,
    pub delete: bool,
}

/// Returns the name that kubectl uses for a resource, such as `deployments.apps`.
pub(crate) fn qualified(name: &str, group: &str) -> String {
    match group {
        "" | "core" => name.to_owned(),
        _ => format!("{name}.{group}"),
    }
}

impl Kind {
    /// Returns the storage version of a CRD that the cluster lacks.
    pub(crate) fn of_crd(crd: &Value, may: Rights) -> Option<Self> {
        let spec = &crd["spec"];
        let names = &spec["names"];
        let version = items(&spec["versions"]).iter().find(|it| it["storage"] == true)?;
        Some(Self {
            group: text(&spec["group"]).to_owned(),
            version: text(&version["name"]).to_owned(),
            plural: text(&names["plural"]).to_owned(),
            kind: text(&names["kind"]).to_owned(),
            namespaced: spec["scope"] == "Namespaced",
            has_status: version["subresources"]["status"].is_object(),
            is_custom: true,
            may,
        })
    }

    pub(crate) fn name(&self) -> String {
        qualified(&self.plural, &self.group)
    }

    pub(crate) fn group_kind(&self) -> (&str, &str) {
        (&self.group, &self.kind)
    }

    pub(crate) fn resource(&self) -> Resource {
        Resource {
            group: self.group.clone(),
            version: self.version.clone(),
            plural: self.plural.clone(),
            kind: self.kind.clone(),
            namespaced: self.namespaced,
        }
    }

    /// Returns an object's title as kubectl prints it, such as `deployment.apps/web`.
    pub(crate) fn title(&self, name: &str) -> String {
        format!("{}/{name}", qualified(&self.kind.to_ascii_lowercase(), &self.group))
    }

    pub(crate) fn collection(&self, namespace: &str) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let version = self.resource().api_version();
        match self.namespaced {
            true => format!("/{root}/{version}/namespaces/{namespace}/{}", self.plural),
            false => format!("/{root}/{version}/{}", self.plural),
        }
    }

    /// Returns the path of an object. The names of RBAC objects may have any character.
    pub(crate) fn path(&self, namespace: &str, name: &str) -> String {
        let name = String::from_iter(form_urlencoded::byte_serialize(name.as_bytes()));
        format!("{}/{}", self.collection(namespace), name.replace('+', "%20"))
    }
}

/// Returns the preferred version of the resource with this [name](Kind::name).
pub(crate) fn find<'a>(kinds: &'a [Kind], resource: &str) -> Option<&'a Kind> {
    kinds.iter().find(|kind| kind.name() == resource)
}
