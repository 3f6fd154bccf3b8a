//! NodeVolumeLimits filter plugin: enforces each CSI driver's attach limit on a node, and its presence if the driver
//! asks for that.

use std::collections::{BTreeMap, BTreeSet};

use engenho_features::Feature;

use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};

/// The pod's volumes, as CSI driver and volume handle.
#[derive(Clone)]
struct Attached(BTreeSet<(String, String)>);

/// Returns the driver and handle of a claim's volume. A volume that is not provisioned yet is identified by the claim's
/// name.
fn volume_of(cluster: &Cluster, claim: &str) -> Option<(String, String)> {
    let row = cluster.storage.claims.get(claim)?;
    if let Some(volume) = cluster.storage.volumes.get(&row.volume) {
        return volume.csi.clone();
    }
    let class = cluster.storage.classes.get(row.class.as_deref()?)?;
    Some((class.provisioner.clone(), format!("claim {claim}")))
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>) -> PreFilterResult {
    let claims = pod.claims.iter().map(|claim| pod.claim_key(&claim.name));
    let volumes: BTreeSet<_> = claims.filter_map(|claim| volume_of(cluster, &claim)).collect();
    if volumes.is_empty() {
        return PreFilterResult::skip();
    }
    PreFilterResult::filter(Attached(volumes))
}

impl Filter for Attached {
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        let installed = cluster.storage.drivers.get(&*node.name);
        let is_missing = |driver: &String| {
            cluster.storage.required.contains(driver) && !installed.is_some_and(|all| all.contains_key(driver))
        };
        if cluster.features().enabled(Feature::VolumeLimitScaling)
            && let Some((driver, _)) = self.0.iter().find(|(driver, _)| is_missing(driver))
        {
            let reason = format!("{driver} CSI driver is not installed on the node");
            return Err(Rejection::unschedulable(reason));
        }
        let Some(limits) = installed.filter(|limits| limits.values().any(Option::is_some)) else {
            return Ok(());
        };
        let residents = node.pods.iter().filter_map(|pod| cluster.resident(*pod));
        let claims = residents.flat_map(|pod| pod.claims.iter());
        let mut all: BTreeSet<_> = claims.filter_map(|claim| volume_of(cluster, claim)).collect();
        let fresh: BTreeSet<_> = self.0.difference(&all).map(|(driver, _)| driver.clone()).collect();
        all.extend(self.0.iter().cloned());
        let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
        for (driver, _) in &all {
            *counts.entry(driver).or_default() += 1;
        }
        let over = |driver: &String| {
            limits
                .get(driver)
                .copied()
                .flatten()
                .is_some_and(|most| counts[driver.as_str()] > most)
        };
        if fresh.iter().any(over) {
            return Err(Rejection::unschedulable("node(s) exceed max volume count"));
        }
        Ok(())
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
