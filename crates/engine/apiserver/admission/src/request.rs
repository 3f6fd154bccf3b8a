//! The attributes of an admission request.

use engenho_apimachinery::json::text;
use engenho_features::{Feature, Features};
use serde_json::Value;

/// The operation of an admission request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A create, including a POST to a subresource.
    Create,
    /// An update or patch.
    Update,
    /// A delete, also as part of a deletecollection.
    Delete,
}

impl Operation {
    /// Returns the operation's name in messages.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
        }
    }
}

/// Feature gates of admission plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureGates {
    /// `PodTopologyLabelsAdmission`: pods get the zone and region labels of their node.
    pub pod_topology_labels: bool,
    /// The Kubernetes version and all other gates.
    pub features: Features,
}

impl From<Features> for FeatureGates {
    fn from(features: Features) -> Self {
        Self {
            pod_topology_labels: features.enabled(Feature::PodTopologyLabelsAdmission),
            features,
        }
    }
}

/// A write request and its user (upstream `admission.Attributes`).
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The operation.
    pub operation: Operation,
    /// API group of the resource; empty for the core group.
    pub group: &'a str,
    /// API version of the object.
    pub version: &'a str,
    /// Plural name of the resource.
    pub resource: &'a str,
    /// Subresource, or empty for the main resource.
    pub subresource: &'a str,
    /// Namespace of the object, or empty for a cluster-scoped one.
    pub namespace: &'a str,
    /// Name of the object: from the request path, or from the object on create.
    pub name: &'a str,
    /// Name of the requesting user.
    pub user: &'a str,
    /// Groups of the requesting user.
    pub groups: &'a [String],
    /// True for a dry run.
    pub dry_run: bool,
    /// The enabled feature gates.
    pub gates: FeatureGates,
}

impl Request<'_> {
    /// Returns true if the request is for this resource or any of its subresources.
    pub(crate) fn concerns(&self, group: &str, resource: &str) -> bool {
        self.group == group && self.resource == resource
    }

    /// Returns true if the request is for this resource and not for a subresource.
    pub(crate) fn is_to(&self, group: &str, resource: &str) -> bool {
        self.concerns(group, resource) && self.subresource.is_empty()
    }

    /// Returns true if the request creates an object of this resource.
    pub(crate) fn creates(&self, group: &str, resource: &str) -> bool {
        self.operation == Operation::Create && self.is_to(group, resource)
    }

    /// Returns the name to show in an error: that of the request, else the object's `name`, else its `generateName`.
    pub fn shown_name(&self, object: &Value) -> String {
        let metadata = &object["metadata"];
        [self.name, text(&metadata["name"]), text(&metadata["generateName"])]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or("Unknown")
            .to_owned()
    }
}
