//! VolumeBinding: nodes reach a pod's volumes, or volumes can be bound or made for them.

use std::collections::BTreeSet;

use crate::cluster::storage::{ClaimRow, VolumeRow};
use crate::cluster::{Cluster, NodeRow, Storage};
use crate::decide::Volumes;
use crate::framework::{Filter, Incoming, Prepared, Rejection};

/// A class with this provisioner makes nothing: its volumes are there or they are not.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// A claim that is bound when its pod has a node.
#[derive(Clone)]
struct Waiting {
    name: String,
    key: String,
    bytes: i64,
    /// The only node that it is made for, once that was said.
    selected_node: String,
    /// The volume that is kept for it.
    kept: Option<String>,
    /// Volumes that would do, the smallest first.
    fitting: Vec<String>,
}

/// The claims of one pod.
#[derive(Clone, Default)]
pub struct Claims {
    /// Volumes that are bound.
    bound: Vec<String>,
    waiting: Vec<Waiting>,
}

/// Why a pod's claims keep it off every node.
fn trouble(storage: &Storage, pod: &Incoming<'_>) -> Option<String> {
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
    /// Looks at the claims of a pod.
    ///
    /// # Errors
    /// They keep it off every node.
    pub fn new(cluster: &Cluster, pod: &Incoming<'_>) -> Result<Self, Rejection> {
        let storage = &cluster.storage;
        if let Some(trouble) = trouble(storage, pod) {
            return Err(Rejection::for_good(trouble));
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
                return Err(Rejection::for_good("pod has unbound immediate PersistentVolumeClaims"));
            }
            claims.waiting.push(Waiting::new(storage, claim.name.clone(), key, row));
        }
        // The smallest first, so that none takes a volume that only a larger one needs.
        claims.waiting.sort_by_key(|claim| claim.bytes);
        Ok(claims)
    }

    /// Which volumes to bind and which to make for a node.
    ///
    /// # Errors
    /// The node does not reach a volume, or none can be had there.
    pub fn plan(&self, storage: &Storage, node: &NodeRow) -> Result<Volumes, Rejection> {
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
            match claim.can_be_made(storage, node) {
                Made::Yes => volumes.provision.push(claim.name.clone()),
                Made::Never => unbound = true,
                Made::NoRoom => no_room = true,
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

enum Made {
    Yes,
    Never,
    NoRoom,
}

impl Waiting {
    fn new(storage: &Storage, name: String, key: String, row: &ClaimRow) -> Self {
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

    /// The volume that the claim gets on a node. One that is kept for it excludes all others.
    fn volume_on<'a>(&'a self, storage: &Storage, node: &NodeRow, taken: &BTreeSet<&str>) -> Option<&'a str> {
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

    fn can_be_made(&self, storage: &Storage, node: &NodeRow) -> Made {
        let name = storage.claims.get(&self.key).and_then(|claim| claim.class.as_deref());
        let Some((name, class)) = name.and_then(|name| Some((name, storage.classes.get(name)?))) else {
            return Made::Never;
        };
        if matches!(class.provisioner.as_str(), "" | NO_PROVISIONER) || !class.serves(&node.labels) {
            return Made::Never;
        }
        if self.bytes > 0 && !storage.has_room(name, &class.provisioner, self.bytes, &node.labels) {
            return Made::NoRoom;
        }
        Made::Yes
    }
}

/// Whether a volume could hold what is claimed, whoever it is for.
fn fits(volume: &VolumeRow, claim: &ClaimRow) -> bool {
    volume.capacity >= claim.requested
        && volume.volume_mode == claim.volume_mode
        && volume.attributes == claim.attributes
}

/// Whether a volume that nobody has is one that a claim accepts.
fn suits(volume: &VolumeRow, claim: &ClaimRow) -> bool {
    volume.class == claim.class.as_deref().unwrap_or_default()
        && claim.modes.is_subset(&volume.modes)
        && claim
            .selector
            .as_ref()
            .is_none_or(|selector| selector.matches(&volume.labels))
}

pub fn prepare(cluster: &Cluster, pod: &Incoming<'_>) -> Result<Prepared, Rejection> {
    if pod.claims.is_empty() {
        return Ok(Prepared::skip());
    }
    Claims::new(cluster, pod).map(Prepared::filter)
}

impl Filter for Claims {
    fn check(&self, cluster: &Cluster, node: &NodeRow) -> Result<(), Rejection> {
        self.plan(&cluster.storage, node).map(drop)
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}
