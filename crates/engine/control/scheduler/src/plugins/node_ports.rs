//! NodePorts filter plugin: rejects nodes on which a requested host port is in use.

use crate::class::Port;
use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};

#[derive(Clone)]
struct Ports(Vec<Port>);

pub(crate) fn pre_filter(pod: &IncomingPod<'_>) -> PreFilterResult {
    if pod.class.ports.is_empty() {
        return PreFilterResult::skip();
    }
    PreFilterResult::filter(Ports(pod.class.ports.clone()))
}

impl Filter for Ports {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        let taken = |port: &Port| node.ports.iter().any(|other| port.conflicts(other));
        if self.0.iter().any(taken) {
            let reason = "node(s) didn't have free ports for the requested pod ports";
            return Err(Rejection::unschedulable(reason));
        }
        Ok(())
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
