//! NodeDeclaredFeatures filter plugin: a node must declare the features that a pod's spec needs.

use engenho_features::{Feature, declared};
use k8s_openapi::api::core::v1::PodSpec;

use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};

#[derive(Clone)]
struct Required(Vec<&'static str>);

/// Returns whether a spec has a field that [`declared::required_for_scheduling`] reads. Other pods skip the conversion
/// to JSON.
fn may_require(spec: &PodSpec) -> bool {
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    spec.host_users == Some(false) || containers.any(|container| container.restart_policy_rules.is_some())
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>) -> PreFilterResult {
    let spec = pod.pod.spec.as_ref();
    spec.filter(|spec| may_require(spec) && cluster.features().enabled(Feature::NodeDeclaredFeatures))
        .and_then(|spec| serde_json::to_value(spec).ok())
        .map(|spec| declared::required_for_scheduling(&spec))
        .filter(|required| !required.is_empty())
        .map_or_else(PreFilterResult::skip, |required| {
            PreFilterResult::filter(Required(required))
        })
}

impl Filter for Required {
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if self.0.iter().all(|feature| cluster.declares(node.id, feature)) {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) didn't match Pod's required features"))
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
