//! VolumeRestrictions filter plugin: conflicts of in-tree disks on a node, ReadWriteOncePod claims, and the
//! colocation of the pods of a built-in volume.

use std::sync::Arc;

use super::volume_colocation::Colocation;
use crate::class::Disk;
use crate::cluster::{Cluster, NodeInfo};
use crate::framework::{Filter, IncomingPod, OtherPod, PreFilterResult, Rejection};

#[derive(Clone)]
struct Restrictions {
    disks: Vec<Disk>,
    /// The pod's ReadWriteOncePod claims.
    alone: Vec<Arc<str>>,
    /// Number of uses of those claims by other pods.
    users: i64,
    colocation: Option<Colocation>,
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>) -> Result<PreFilterResult, Rejection> {
    let mut alone: Vec<Arc<str>> = Vec::new();
    for claim in pod.claims.iter().filter(|claim| !claim.ephemeral) {
        let key = pod.claim_key(&claim.name);
        let Some(row) = cluster.storage.claims.get(&key) else {
            return Err(Rejection::unresolvable(format!(
                "persistentvolumeclaim \"{}\" not found",
                claim.name
            )));
        };
        if row.modes.contains("ReadWriteOncePod") {
            alone.push(key.into());
        }
    }
    let colocation = Colocation::new(cluster, pod);
    if alone.is_empty() && pod.class.disks.is_empty() && colocation.is_none() {
        return Ok(PreFilterResult::skip());
    }
    let users = alone.iter().map(|claim| i64::from(cluster.users_of(claim))).sum();
    let disks = pod.class.disks.clone();
    Ok(PreFilterResult::filter(Restrictions {
        disks,
        alone,
        users,
        colocation,
    }))
}

impl Filter for Restrictions {
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if let Some(colocation) = &self.colocation {
            colocation.check(cluster, node)?;
        }
        let taken = |disk: &Disk| node.disks.iter().any(|other| disk.conflicts(other));
        if self.disks.iter().any(taken) {
            return Err(Rejection::unschedulable("node(s) had no available disk"));
        }
        if self.users > 0 {
            let reason = "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";
            return Err(Rejection::unschedulable(reason));
        }
        Ok(())
    }

    fn changed(&mut self, _cluster: &Cluster, other_pod: OtherPod<'_>, _node: &NodeInfo, by: i64) {
        let shared = other_pod
            .claims
            .iter()
            .filter(|claim| self.alone.contains(claim))
            .count();
        self.users += by * shared as i64;
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
