//! TaintToleration filter and score plugin.

use engenho_features::KubernetesVersion;
use k8s_openapi::api::core::v1::{Pod, Toleration};

use crate::cluster::{Cluster, NodeId, NodeInfo, Taint};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection, Score, scale};

/// A pod's tolerations.
#[derive(Debug, Clone)]
pub(crate) struct Tolerations(Vec<Toleration>);

impl Tolerations {
    /// Extracts a pod's tolerations.
    pub(crate) fn new(pod: &Pod) -> Self {
        Self(
            pod.spec
                .as_ref()
                .and_then(|spec| spec.tolerations.clone())
                .unwrap_or_default(),
        )
    }

    /// Returns whether a taint is tolerated.
    pub(crate) fn tolerate(&self, taint: &Taint) -> bool {
        self.0.iter().any(|toleration| tolerates(toleration, taint))
    }

    /// Returns a node's first untolerated NoSchedule or NoExecute taint.
    pub(crate) fn kept_off<'a>(&self, node: &'a NodeInfo) -> Option<&'a Taint> {
        let keeps_off = |taint: &&Taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute");
        node.taints.iter().filter(keeps_off).find(|taint| !self.tolerate(taint))
    }
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let [effect, key, value] =
        [&toleration.effect, &toleration.key, &toleration.value].map(|text| text.as_deref().unwrap_or_default());
    if !effect.is_empty() && effect != taint.effect || !key.is_empty() && key != taint.key {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => value == taint.value,
        "Exists" => true,
        _ => false,
    }
}

/// Returns whether a pod tolerates all NoSchedule and NoExecute taints of a node.
pub(crate) fn tolerates_node(pod: &Pod, node: &NodeInfo) -> bool {
    Tolerations::new(pod).kept_off(node).is_none()
}

/// Returns a reason that names the first untolerated taint. From 1.36, the reason in a pod's status hides it.
pub(crate) fn untolerated_taint(pod: &Pod, node: &NodeInfo) -> Option<String> {
    Tolerations::new(pod).kept_off(node).map(named_reason)
}

fn named_reason(taint: &Taint) -> String {
    format!("node(s) had untolerated taint {{{}: {}}}", taint.key, taint.value)
}

#[derive(Clone)]
struct Taints(Tolerations);

pub(crate) fn pre_filter(pod: &IncomingPod<'_>) -> PreFilterResult {
    PreFilterResult::filter(Taints(Tolerations::new(pod.pod)))
}

impl Filter for Taints {
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if node.taints.is_empty() {
            return Ok(());
        }
        self.0.kept_off(node).map_or(Ok(()), |taint| {
            if cluster.features().version() >= KubernetesVersion::V1_36 {
                return Err(Rejection::unresolvable("node(s) had untolerated taint(s)"));
            }
            Err(Rejection::unresolvable(named_reason(taint)))
        })
    }

    fn excludes(&self, node: &NodeInfo) -> bool {
        self.0.kept_off(node).is_some()
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

/// Scores nodes by their number of untolerated PreferNoSchedule taints.
struct TaintScore(Tolerations);

pub(crate) fn pre_score(pod: &IncomingPod<'_>) -> Box<dyn Score> {
    let mut tolerations = Tolerations::new(pod.pod);
    let soft = |toleration: &Toleration| {
        matches!(
            toleration.effect.as_deref().unwrap_or_default(),
            "" | "PreferNoSchedule"
        )
    };
    tolerations.0.retain(soft);
    Box::new(TaintScore(tolerations))
}

impl Score for TaintScore {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        let soft = node.taints.iter().filter(|taint| taint.effect == "PreferNoSchedule");
        soft.filter(|taint| !self.0.tolerate(taint)).count() as i64
    }

    fn normalize(&self, _nodes: &[NodeId], scores: &mut [i64]) {
        scale(scores, true);
    }
}
