//! Strategies of Services, Endpoints, EndpointSlices and the kinds in `networking.k8s.io`.

use engenho_features::{Feature, KubernetesVersion};
use serde_json::{Value, json};

use crate::generation::{self, Generation};
use crate::json;
use crate::kind::{Kind, Status, Subresource};
use crate::selectable::Selectable;

const NO_LOAD_BALANCER: Status = Status::Reset(|| json!({"loadBalancer": {}}));

/// Cluster IPs and node ports are allocated, and released on a change of type, by the storage layer.
pub(super) const SERVICE: Kind = Kind {
    status: NO_LOAD_BALANCER,
    on_update: Some(|service, _, _| {
        if service["spec"]["type"] != "LoadBalancer" {
            json::set(service, "status.loadBalancer", json!({}));
        }
    }),
    create_on_update: true,
    selectable: Selectable::of(&["metadata.namespace", "spec.clusterIP", "spec.type"]),
    ..Kind::WITH_STATUS
};

pub(super) const ENDPOINTS: Kind = Kind {
    create_on_update: true,
    ..Kind::DEFAULT
};

pub(super) const ENDPOINT_SLICE: Kind = Kind {
    generation: Generation::Tracks(&["addressType", "endpoints", "ports", "metadata.labels"]),
    on_create: Some(|slice, _| {
        drop_topology(slice);
        Vec::new()
    }),
    on_update: Some(|new, old, _| {
        if !generation::equal(&new["endpoints"], &old["endpoints"], false) {
            drop_topology(new);
        }
    }),
    ..Kind::DEFAULT
};

/// Only `discovery.k8s.io/v1beta1`, which is not served, can write the topology map.
fn drop_topology(slice: &mut Value) {
    json::remove(slice, "endpoints.*.deprecatedTopology");
}

pub(super) const INGRESS: Kind = Kind {
    status: NO_LOAD_BALANCER,
    generation: Generation::SPEC,
    ..Kind::WITH_STATUS
};

/// IngressClasses and NetworkPolicies.
pub(super) const SPEC_ONLY: Kind = Kind {
    generation: Generation::SPEC,
    ..Kind::DEFAULT
};

/// In Kubernetes 1.34, the main resource can write the status too, and no field is reset for field managers.
pub(super) const SERVICE_CIDR: Kind = Kind {
    variant: Some(
        |features| match features.enabled(Feature::ServiceCIDRStatusFieldWiping) {
            true => Some(&SERVICE_CIDR_WIPING_STATUS),
            false => (features.version() >= KubernetesVersion::V1_36).then_some(&SERVICE_CIDR_1_36),
        },
    ),
    subresources: &[Subresource {
        reset_fields: &[],
        ..Subresource::STATUS_ONLY
    }],
    ..Kind::DEFAULT
};

const SERVICE_CIDR_1_36: Kind = Kind {
    subresources: &[Subresource::STATUS_ONLY],
    ..Kind::DEFAULT
};

const SERVICE_CIDR_WIPING_STATUS: Kind = Kind {
    status: Status::EMPTY,
    ..SERVICE_CIDR_1_36
};
