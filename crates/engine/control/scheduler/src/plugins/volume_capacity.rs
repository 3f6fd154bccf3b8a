//! The score of the VolumeBinding plugin (StorageCapacityScoring): rates a node by the share of its storage that the
//! pod's unbound claims would take.

use std::collections::BTreeMap;

use engenho_features::Feature;

use super::node_resources::interpolate;
use super::volume_binding::Claims;
use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{IncomingPod, Score};
use crate::profile::Args;

struct Utilization {
    claims: Claims,
    /// The start of the claims' keys: `namespace/`.
    prefix: String,
    shape: Vec<(i64, i64)>,
}

/// The storage of one class on a node, in bytes.
#[derive(Default)]
struct Usage {
    requested: i128,
    capacity: i128,
}

impl Usage {
    fn percent(&self) -> i64 {
        let percent = (self.requested * 100).checked_div(self.capacity).unwrap_or(100);
        i64::try_from(percent).unwrap_or(100)
    }
}

pub(crate) fn pre_score(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> Option<Box<dyn Score>> {
    if pod.claims.is_empty() || !cluster.features().enabled(Feature::StorageCapacityScoring) {
        return None;
    }
    Some(Box::new(Utilization {
        claims: Claims::new(cluster, pod).ok().filter(Claims::has_waiting)?,
        prefix: pod.claim_key(""),
        shape: args.storage_shape.clone(),
    }))
}

impl Score for Utilization {
    /// Returns the mean of the classes' scores. As upstream, claims to provision count only if no claim binds to an
    /// existing volume.
    fn score(&self, cluster: &Cluster, node: &NodeInfo) -> i64 {
        let storage = &cluster.storage;
        let volumes = self.claims.plan(storage, node).unwrap_or_default();
        let claim_named = |name: &str| storage.claims.get(&format!("{}{name}", self.prefix));
        let mut classes: BTreeMap<&str, Usage> = BTreeMap::new();
        for (volume, claim) in &volumes.bind {
            if let Some((volume, claim)) = storage.volumes.get(volume).zip(claim_named(claim)) {
                let usage = classes.entry(&volume.class).or_default();
                usage.requested += i128::from(claim.requested);
                usage.capacity += i128::from(volume.capacity);
            }
        }
        let provisioned = volumes.provision.iter().filter(|_| volumes.bind.is_empty());
        for claim in provisioned.filter_map(|name| claim_named(name)) {
            if let Some((class, free)) = claim.class.as_deref().zip(storage.free_for(claim, &node.labels)) {
                let usage = classes.entry(class).or_default();
                usage.requested += i128::from(claim.requested);
                usage.capacity = i128::from(free);
            }
        }
        let sum: i64 = classes
            .values()
            .map(|usage| interpolate(&self.shape, usage.percent()))
            .sum();
        let count = i64::try_from(classes.len()).unwrap_or(i64::MAX).max(1);
        (sum + count / 2) / count
    }
}
