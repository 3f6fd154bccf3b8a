//! The filter plugins alone, for questions about pods that do not exist yet.

use k8s_openapi::api::core::v1::Pod;

use crate::class::Class;
use crate::cluster::Cluster;
use crate::cycle_state::CycleState;
use crate::framework::{IncomingPod, Plugin, Rejection};
use crate::message::Reasons;
use crate::profile::Profile;
use crate::schedule_one::refresh_indexes;

/// The PreFilter results of one pod. They stay valid while only the nodes' totals change.
pub struct Fit {
    class: Class,
    state: Result<CycleState, Rejection>,
}

/// The reasons for which nodes were rejected.
#[derive(Debug, Default)]
pub struct Misfits {
    reasons: Reasons,
    /// True if a node was rejected for a lack of resources.
    pub lacks_resources: bool,
}

impl Misfits {
    /// Returns the reasons with their numbers of nodes, as in a FailedScheduling Event.
    pub fn message(&self) -> String {
        self.reasons.listed()
    }
}

impl Fit {
    /// Runs the PreFilter plugins.
    pub fn new(cluster: &mut Cluster, profile: &Profile, pod: &Pod) -> Self {
        let pod = IncomingPod::new(pod);
        refresh_indexes(cluster, profile, &pod);
        let state = CycleState::new(cluster, profile, &pod).map_err(|refused| refused.rejection);
        Self {
            class: pod.class,
            state,
        }
    }

    /// Returns whether a node passes the filters without preemption. If not, the reason is added to `misfits`.
    pub fn passes(&self, cluster: &Cluster, node: &str, misfits: &mut Misfits) -> bool {
        let Some(info) = cluster.node_named(node) else {
            return false;
        };
        match &self.state {
            Err(rejection) => misfits.reasons.add(rejection),
            Ok(state) if state.nodes.as_ref().is_some_and(|nodes| !nodes.contains(node)) => {
                let reason = "node(s) didn't match the node affinity of the Pod or its volumes";
                misfits.reasons.count(reason, 1);
            }
            Ok(state) => match state.check(cluster, info) {
                Ok(()) => return true,
                Err((plugin, rejection)) => {
                    misfits.lacks_resources |= plugin == Plugin::NodeResourcesFit;
                    misfits.reasons.add(&rejection);
                }
            },
        }
        false
    }

    /// Adds the pod's requests and ports to a node's totals. Unlike [`Cluster::assume`], no selector then finds it.
    pub fn reserve(&self, cluster: &mut Cluster, node: &str) {
        if let Some(node) = cluster.node_named_mut(node) {
            node.add(&self.class);
        }
    }

    /// Undoes [`Fit::reserve`].
    pub fn release(&self, cluster: &mut Cluster, node: &str) {
        if let Some(node) = cluster.node_named_mut(node) {
            node.remove(&self.class);
        }
    }
}
