//! Node IPAM controller: allocates a distinct pod CIDR to each Node.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
};
use futures_util::future::join_all;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;

use self::plan::CidrSet;

/// Maximum number of concurrent writes.
const WRITE_CONCURRENCY: usize = 16;

/// The cluster's pod CIDR is invalid.
#[derive(Debug, thiserror::Error)]
#[error("invalid pod CIDR `{text}`: {source}")]
pub(crate) struct ClusterCidrError {
    /// The configured value.
    text: String,
    /// The parse error.
    source: ipnet::AddrParseError,
}

/// The node IPAM controller.
pub(crate) struct NodeIpam {
    cache: Arc<Cache>,
    objects: TypedClient,
    recorder: EventRecorder,
    ranges: Vec<CidrSet>,
    /// The Service CIDRs, which are never allocated to Nodes.
    reserved: Vec<IpNet>,
    next: Mutex<Vec<u128>>,
}

impl NodeIpam {
    /// Creates the controller. Fails if the cluster's pod CIDR is invalid.
    pub(crate) fn new(context: &ControllerContext) -> Result<Self, ClusterCidrError> {
        let parse = |text: &str| -> Result<IpNet, ClusterCidrError> {
            text.trim().parse().map_err(|source| ClusterCidrError {
                text: text.to_owned(),
                source,
            })
        };
        let ranges = context.deps.pod_cidr.split(',');
        let ranges: Vec<CidrSet> = ranges
            .map(|text| parse(text).map(CidrSet::new))
            .collect::<Result<_, _>>()?;
        let services = context.deps.api.service_cidr().split(',');
        Ok(Self {
            cache: context.cache.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder_as("cidrAllocator", Self::NAME),
            reserved: services.filter_map(|text| parse(text).ok()).collect(),
            next: Mutex::new(vec![0; ranges.len()]),
            ranges,
        })
    }
}

impl Reconciler for NodeIpam {
    const NAME: &'static str = "node-controller";
    /// One reconcile handles all Nodes, so that no CIDR is allocated twice.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Node>(|change, _| {
            let blocks = |node: &Option<Arc<Node>>| node.as_deref().map(|node| plan::blocks(node).to_vec());
            let is_other = blocks(&change.before) != blocks(&change.after);
            is_other.then(|| Key::new("", "all")).into_iter().collect()
        });
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let nodes = self.cache.all::<Node>();
        let plan = plan::plan(&nodes, &self.ranges, &self.reserved, &mut self.next.lock());
        for node in &plan.exhausted {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Node {name} status is now: CIDRNotAvailable");
            self.recorder.normal(*node, "CIDRNotAvailable", message);
        }
        let (of, mut errors) = (plan.assign.len(), Vec::new());
        for some in plan.assign.chunks(WRITE_CONCURRENCY) {
            let writes = some.iter().map(|(node, blocks)| self.assign(node, blocks));
            errors.extend(join_all(writes).await.into_iter().filter_map(Result::err));
        }
        match ControlError::partial("nodes", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}

impl NodeIpam {
    async fn assign(&self, node: &Node, blocks: &[String]) -> Result<(), ControlError> {
        let patch = json!({
            "metadata": {"uid": node.metadata.uid},
            "spec": {"podCIDR": blocks.first(), "podCIDRs": blocks},
        });
        match self.objects.merge::<Node>(&Key::of(node), "", &patch).await {
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => {
                if !error.is_conflict() && !error.is_forbidden() {
                    let name = node.metadata.name.as_deref().unwrap_or_default();
                    let message = format!("Node {name} status is now: CIDRAssignmentFailed");
                    self.recorder.normal(node, "CIDRAssignmentFailed", message);
                }
                Err(error)
            }
            Ok(_) => Ok(()),
        }
    }
}
