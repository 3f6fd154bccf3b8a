//! NodeName filter plugin: a pod with `spec.nodeName` fits only on that node.

use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};

#[derive(Clone)]
struct Named(String);

pub(crate) fn pre_filter(pod: &IncomingPod<'_>) -> PreFilterResult {
    let name = pod
        .pod
        .spec
        .as_ref()
        .and_then(|spec| spec.node_name.clone())
        .unwrap_or_default();
    if name.is_empty() {
        return PreFilterResult::skip();
    }
    PreFilterResult::filter(Named(name))
}

impl Filter for Named {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if *node.name == *self.0 {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) didn't match the requested node name"))
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
