//! VolumeZone filter plugin: a node must match the zone and region labels of a pod's volumes.

use std::collections::BTreeSet;

use crate::cluster::storage::ZONE_LABELS;
use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};

/// Label keys, each with the values allowed on a node.
#[derive(Clone)]
struct Zones(Vec<(&'static str, BTreeSet<String>)>);

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>) -> Result<PreFilterResult, Rejection> {
    let (mut zones, storage) = (Vec::new(), &cluster.storage);
    for claim in pod.claims.iter().filter(|claim| !claim.ephemeral) {
        let Some(row) = storage.claims.get(&pod.claim_key(&claim.name)) else {
            return Err(Rejection::unresolvable(format!(
                "persistentvolumeclaim \"{}\" not found",
                claim.name
            )));
        };
        if row.volume.is_empty() {
            let name = row.class.as_deref().unwrap_or_default();
            if name.is_empty() {
                let reason = "PersistentVolumeClaim had no pv name and storageClass name";
                return Err(Rejection::unresolvable(reason));
            }
            match storage.classes.get(name) {
                None => {
                    let reason = format!("storageclass.storage.k8s.io \"{name}\" not found");
                    return Err(Rejection::unresolvable(reason));
                }
                Some(class) if !class.waits => return Err(Rejection::unresolvable("PersistentVolume had no name")),
                Some(_) => continue,
            }
        }
        let Some(volume) = storage.volumes.get(&row.volume) else {
            return Err(Rejection::unresolvable(format!(
                "persistentvolume \"{}\" not found",
                row.volume
            )));
        };
        for key in ZONE_LABELS {
            if let Some(value) = volume.labels.get(key) {
                zones.push((key, value.split("__").map(str::to_owned).collect()));
            }
        }
    }
    if zones.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::filter(Zones(zones)))
}

/// Maps a beta zone or region label to its replacement.
fn newer(key: &str) -> &str {
    let [old_zone, old_region, zone, region] = ZONE_LABELS;
    match key {
        _ if key == old_zone => zone,
        _ if key == old_region => region,
        _ => key,
    }
}

impl Filter for Zones {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        // A node without any zone or region label is assumed to be in a single-zone cluster.
        if ZONE_LABELS.iter().all(|key| node.label(key).is_none()) {
            return Ok(());
        }
        let elsewhere = |(key, values): &(&str, BTreeSet<String>)| {
            let value = node.label(key).or_else(|| node.label(newer(key)));
            value.is_none_or(|value| !values.contains(value))
        };
        if self.0.iter().any(elsewhere) {
            return Err(Rejection::unresolvable("node(s) had no available volume zone"));
        }
        Ok(())
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
