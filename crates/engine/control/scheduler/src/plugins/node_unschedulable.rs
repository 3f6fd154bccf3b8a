//! NodeUnschedulable filter plugin: rejects cordoned nodes unless the pod tolerates the unschedulable taint.

use super::taint_toleration::Tolerations;
use crate::cluster::{Cluster, NodeInfo, Taint};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};

#[derive(Clone)]
struct Cordons;

pub(crate) fn pre_filter(pod: &IncomingPod<'_>) -> PreFilterResult {
    let cordon = Taint {
        key: "node.kubernetes.io/unschedulable".to_owned(),
        value: String::new(),
        effect: "NoSchedule".to_owned(),
    };
    if Tolerations::new(pod.pod).tolerate(&cordon) {
        return PreFilterResult::skip();
    }
    PreFilterResult::filter(Cordons)
}

impl Filter for Cordons {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if node.unschedulable {
            return Err(Rejection::unresolvable("node(s) were unschedulable"));
        }
        Ok(())
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
