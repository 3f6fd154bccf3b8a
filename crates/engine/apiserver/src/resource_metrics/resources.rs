//! Discovery and OpenAPI definitions of the resource metrics API.

use std::sync::Arc;

use engenho_catalog::openapi::{API_VERSION, KIND};
use engenho_catalog::resource::{CustomSchema, Published, SchemaSource};
use engenho_catalog::schema::Dialect;
use engenho_catalog::{KubernetesVersion, Node, Resource, Str, Verb};
use serde_json::{Value, json};

/// The API group.
pub(crate) const GROUP: &str = "metrics.k8s.io";
/// The API versions, which have the same fields, and the first served Kubernetes version of each.
const VERSIONS: [(&str, KubernetesVersion); 2] =
    [("v1", KubernetesVersion::V1_37), ("v1beta1", KubernetesVersion::V1_34)];

const METADATA: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Returns the API's resources, `nodes` and `pods`, in each version that a Kubernetes version has.
pub(crate) fn resources(kubernetes: KubernetesVersion) -> impl Iterator<Item = Resource> {
    let versions = VERSIONS.into_iter().filter(move |(_, since)| *since <= kubernetes);
    versions.flat_map(|(version, _)| {
        [
            resource(version, "nodes", "NodeMetrics", "NodeMetricsList", false),
            resource(version, "pods", "PodMetrics", "PodMetricsList", true),
        ]
    })
}

fn resource(
    version: &'static str,
    plural: &'static str,
    kind: &'static str,
    list_kind: &'static str,
    namespaced: bool,
) -> Resource {
    Resource {
        group: GROUP.into(),
        version: version.into(),
        plural: plural.into(),
        singular: Str::default(),
        kind: kind.into(),
        namespaced,
        short_names: Vec::new(),
        categories: Vec::new(),
        verbs: [Verb::Get, Verb::List].into_iter().collect(),
        subresources: Vec::new(),
        returns_deleted: false,
        storage_version_hash: None,
        storage_version: None,
        schema: SchemaSource::Owned(Arc::new(CustomSchema {
            node: Node::default(),
            list_kind: list_kind.into(),
            published: Box::new(Kind { version, kind }),
        })),
    }
}

/// The OpenAPI schema of NodeMetrics or PodMetrics.
#[derive(Debug)]
struct Kind {
    version: &'static str,
    kind: &'static str,
}

impl Published for Kind {
    fn render(&self, dialect: Dialect) -> Value {
        let text = |description: &str| json!({"type": "string", "description": description});
        let usage = json!({
            "type": "object",
            "description": "CPU and memory usage.",
            "additionalProperties": {"type": "string"},
        });
        let mut schema = json!({
            "type": "object",
            "description": "Resource usage metrics at a point in time.",
            "required": ["timestamp", "window"],
            "properties": {
                "apiVersion": text(API_VERSION),
                "kind": text(KIND),
                "metadata": {"$ref": format!("{}{METADATA}", dialect.reference_prefix())},
                "timestamp": {"type": "string", "format": "date-time", "description": "Time of the sample."},
                "window": text("Interval over which CPU usage was measured, ending at the timestamp."),
            },
            "x-kubernetes-group-version-kind": [{"group": GROUP, "version": self.version, "kind": self.kind}],
        });
        let properties = &mut schema["properties"];
        if self.kind == "NodeMetrics" {
            properties["usage"] = usage;
        } else {
            properties["containers"] = json!({
                "type": "array",
                "description": "Resource usage of each container.",
                "items": {
                    "type": "object",
                    "required": ["name", "usage"],
                    "properties": {"name": text("Name of the container in the pod."), "usage": usage},
                },
            });
        }
        schema
    }
}
