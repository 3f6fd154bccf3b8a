//! Node IPAM: each Node has addresses for its Pods that no other Node has.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{Cache, ControlError, Frame, Key, Next, Objects, Reconciler, Recorder, Watching};
use futures_util::future::join_all;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;

use self::plan::Range;

/// Writes that are under way at once.
const WRITES_AT_ONCE: usize = 16;

/// The cluster's range of Pod addresses cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("`{text}` is no range of Pod addresses: {source}")]
pub(crate) struct PodRangeError {
    /// What was given.
    text: String,
    /// What is wrong with it.
    source: ipnet::AddrParseError,
}

/// The node IPAM controller.
pub(crate) struct NodeIpam {
    cache: Arc<Cache>,
    objects: Objects,
    recorder: Recorder,
    ranges: Vec<Range>,
    /// The addresses of Services.
    reserved: Vec<IpNet>,
    next: Mutex<Vec<u128>>,
}

impl NodeIpam {
    /// Fails if the cluster's range of Pod addresses cannot be read.
    pub fn new(frame: &Frame) -> Result<Self, PodRangeError> {
        let parse = |text: &str| -> Result<IpNet, PodRangeError> {
            text.trim().parse().map_err(|source| PodRangeError {
                text: text.to_owned(),
                source,
            })
        };
        let ranges = frame.deps.pod_cidr.split(',');
        let ranges: Vec<Range> = ranges
            .map(|text| parse(text).map(Range::new))
            .collect::<Result<_, _>>()?;
        let services = frame.deps.api.options().service_cidr.split(',');
        Ok(Self {
            cache: frame.cache.clone(),
            objects: frame.objects(Self::NAME),
            recorder: frame.recorder_as("cidrAllocator", Self::NAME),
            reserved: services.filter_map(|text| parse(text).ok()).collect(),
            next: Mutex::new(vec![0; ranges.len()]),
            ranges,
        })
    }
}

impl Reconciler for NodeIpam {
    const NAME: &'static str = "node-controller";
    /// One pass deals with all Nodes, so that no block can be given twice.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Node>(|change, _| {
            let blocks = |node: &Option<Arc<Node>>| node.as_deref().map(|node| plan::blocks(node).to_vec());
            let is_other = blocks(&change.before) != blocks(&change.after);
            is_other.then(|| Key::new("", "all")).into_iter().collect()
        });
    }

    async fn reconcile(&self, _: &Key) -> Result<Next, ControlError> {
        let nodes = self.cache.all::<Node>();
        let plan = plan::plan(&nodes, &self.ranges, &self.reserved, &mut self.next.lock());
        for node in &plan.without {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Node {name} status is now: CIDRNotAvailable");
            self.recorder.normal(*node, "CIDRNotAvailable", message);
        }
        let (of, mut errors) = (plan.give.len(), Vec::new());
        for some in plan.give.chunks(WRITES_AT_ONCE) {
            let writes = some.iter().map(|(node, blocks)| self.give(node, blocks));
            errors.extend(join_all(writes).await.into_iter().filter_map(Result::err));
        }
        match ControlError::of_several("nodes", of, errors) {
            Some(error) => Err(error),
            None => Ok(Next::OnChange),
        }
    }
}

impl NodeIpam {
    async fn give(&self, node: &Node, blocks: &[String]) -> Result<(), ControlError> {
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
