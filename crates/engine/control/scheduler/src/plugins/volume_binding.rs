//! VolumeBinding filter plugin: bound volumes must be reachable from the node, and unbound claims must be bindable or
//! provisionable there.

use std::collections::BTreeSet;

use crate::cluster::storage::{PvInfo, PvcInfo};
use crate::cluster::{Cluster, NodeInfo, Storage};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection};
use crate::schedule_one::Volumes;

/// The provisioner of StorageClasses without dynamic provisioning.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// An unbound claim with binding mode `WaitForFirstConsumer`.
#[derive(Clone)]
struct Waiting {
    name: String,
    key: String,
    bytes: i64,
    /// The node already selected for provisioning; empty if none.
    selected_node: String,
    /// The volume pre-bound to the claim, if any.
    kept: Option<String>,
    /// Matching available volumes, smallest first.
    fitting: Vec<String>,
}

/// The PersistentVolumeClaims of one pod.
#[derive(Clone, Default)]
pub(crate) struct Claims {
    /// Names of the volumes of bound claims.
    bound: Vec<String>,
    waiting: Vec<Waiting>,
}

/// Returns the error if one of a pod's claims is missing, lost, terminating or not owned by the pod.
fn claim_error(storage: &Storage, pod: &IncomingPod<'_>) -> Option<String> {
    for claim in &pod.claims {
        let name = &claim.name;
        let Some(row) = storage.claims.get(&pod.claim_key(name)) else {
            return Some(if claim.ephemeral {
                format!("waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\"")
            } else {
                format!("persistentvolumeclaim \"{name}\" not found")
            });
        };
        if row.lost {
            let volume = &row.volume;
            return Some(format!(
                "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{volume}\""
            ));
        }
        if row.leaving {
            return Some(format!("persistentvolumeclaim \"{name}\" is being deleted"));
        }
        if claim.ephemeral && row.owner != pod.pod.metadata.uid {
            let namespace = &pod.class.namespace;
            let own = pod.pod.metadata.name.as_deref().unwrap_or_default();
            return Some(format!(
                "PVC {namespace}/{name} was not created for pod {namespace}/{own} (pod is not owner)"
            ));
        }
    }
    None
}

impl Claims {
    /// Classifies a pod's claims as bound or waiting.
    ///
    /// # Errors
    /// A claim makes the pod unschedulable on every node.
    pub(crate) fn new(cluster: &Cluster, pod: &IncomingPod<'_>) -> Result<Self, Rejection> {
        let storage = &cluster.storage;
        if let Some(claim_error) = claim_error(storage, pod) {
            return Err(Rejection::unresolvable(claim_error));
        }
        let mut claims = Self::default();
        for claim in &pod.claims {
            let key = pod.claim_key(&claim.name);
            let Some(row) = storage.claims.get(&key) else {
                continue;
            };
            if row.bound {
                claims.bound.push(row.volume.clone());
                continue;
            }
            let class = storage.classes.get(row.class.as_deref().unwrap_or_default());
            if !row.volume.is_empty() || !class.is_some_and(|class| class.waits) {
                return Err(Rejection::unresolvable(
                    "pod has unbound immediate PersistentVolumeClaims",
                ));
            }
            claims.waiting.push(Waiting::new(storage, claim.name.clone(), key, row));
        }
        // Smallest request first, so that no claim takes a volume that only a larger one needs.
        claims.waiting.sort_by_key(|claim| claim.bytes);
        Ok(claims)
    }

    /// Returns whether any claim is still to be bound or provisioned.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the volumes to bind and the claims to provision on a node.
    ///
    /// # Errors
    /// The node cannot reach a bound volume, or a claim cannot be satisfied there.
    pub(crate) fn plan(&self, storage: &Storage, node: &NodeInfo) -> Result<Volumes, Rejection> {
        let (mut missing, mut unreached, mut unbound, mut no_room) = (false, false, false, false);
        for name in &self.bound {
            match storage.volumes.get(name) {
                None => missing = true,
                Some(volume) => unreached |= !volume.reached_from(&node.name, &node.labels),
            }
        }
        let mut volumes = Volumes::default();
        let mut taken: BTreeSet<&str> = BTreeSet::new();
        for claim in &self.waiting {
            let selected = claim.selected_node.as_str();
            if !selected.is_empty() && *selected != *node.name {
                unbound = true;
                break;
            }
            if let Some(volume) = claim.volume_on(storage, node, &taken).filter(|_| selected.is_empty()) {
                taken.insert(volume);
                volumes.bind.push((volume.to_owned(), claim.name.clone()));
                continue;
            }
            match claim.can_provision(storage, node) {
                Provisioning::Yes => volumes.provision.push(claim.name.clone()),
                Provisioning::Never => unbound = true,
                Provisioning::NoRoom => no_room = true,
            }
        }
        let reasons = [
            (unreached, "node(s) didn't match PersistentVolume's node affinity"),
            (unbound, "node(s) didn't find available persistent volumes to bind"),
            (no_room, "node(s) did not have enough free storage"),
            (
                missing,
                "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)",
            ),
        ];
        let reasons: Vec<_> = reasons
            .iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, reason)| (*reason).into())
            .collect();
        if reasons.is_empty() {
            return Ok(volumes);
        }
        Err(Rejection {
            resolvable: false,
            is_error: false,
            reasons,
        })
    }
}

enum Provisioning {
    Yes,
    Never,
    NoRoom,
}

impl Waiting {
    fn new(storage: &Storage, name: String, key: String, row: &PvcInfo) -> Self {
        let (mut kept, mut fitting) = (None, Vec::new());
        for (volume, candidate) in &storage.volumes {
            if candidate.leaving || !fits(candidate, row) {
                continue;
            }
            match &candidate.claim {
                Some((claim, uid)) if *claim == key && (uid.is_empty() || *uid == row.uid) => {
                    kept = Some(volume.clone());
                }
                Some(_) => {}
                None if candidate.available && suits(candidate, row) => {
                    fitting.push((candidate.capacity, volume.clone()))
                }
                None => {}
            }
        }
        fitting.sort();
        Self {
            name,
            key,
            bytes: row.requested,
            selected_node: row.selected_node.clone(),
            kept,
            fitting: fitting.into_iter().map(|(_, volume)| volume).collect(),
        }
    }

    /// Returns the volume that the claim would bind to on a node. A pre-bound volume excludes all others.
    fn volume_on<'a>(&'a self, storage: &Storage, node: &NodeInfo, taken: &BTreeSet<&str>) -> Option<&'a str> {
        let reached = |name: &&str| {
            let volume = storage.volumes.get(*name);
            volume.is_some_and(|volume| volume.reached_from(&node.name, &node.labels))
        };
        if let Some(kept) = &self.kept {
            return Some(kept.as_str()).filter(reached);
        }
        let free = self
            .fitting
            .iter()
            .map(String::as_str)
            .filter(|name| !taken.contains(name));
        free.into_iter().find(reached)
    }

    fn can_provision(&self, storage: &Storage, node: &NodeInfo) -> Provisioning {
        let name = storage.claims.get(&self.key).and_then(|claim| claim.class.as_deref());
        let Some((name, class)) = name.and_then(|name| Some((name, storage.classes.get(name)?))) else {
            return Provisioning::Never;
        };
        if matches!(class.provisioner.as_str(), "" | NO_PROVISIONER) || !class.serves(&node.labels) {
            return Provisioning::Never;
        }
        if self.bytes > 0 && !storage.has_room(name, &class.provisioner, self.bytes, &node.labels) {
            return Provisioning::NoRoom;
        }
        Provisioning::Yes
    }
}

/// Returns whether a volume's capacity, volume mode and attributes class fit a claim.
fn fits(volume: &PvInfo, claim: &PvcInfo) -> bool {
    volume.capacity >= claim.requested
        && volume.volume_mode == claim.volume_mode
        && volume.attributes == claim.attributes
}

/// Returns whether an unclaimed volume's class, access modes and labels match a claim.
fn suits(volume: &PvInfo, claim: &PvcInfo) -> bool {
    volume.class == claim.class.as_deref().unwrap_or_default()
        && claim.modes.is_subset(&volume.modes)
        && claim
            .selector
            .as_ref()
            .is_none_or(|selector| selector.matches(&volume.labels))
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>) -> Result<PreFilterResult, Rejection> {
    if pod.claims.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Claims::new(cluster, pod).map(PreFilterResult::filter)
}

impl Filter for Claims {
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        self.plan(&cluster.storage, node).map(drop)
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
