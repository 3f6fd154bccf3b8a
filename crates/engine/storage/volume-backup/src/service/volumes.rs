//! Lookup of the volumes on this node, their claims and their pods.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, bail};
use engenho_client::Selector;
use engenho_mounts::local_path::{VolumeState, is_on};
use engenho_volume_api::local_path::{is_shared, shared_node};
use engenho_volume_api::{Volume, former_claims, handle_of};
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use super::Service;
use crate::catalog::{BACKUP_ANNOTATION, Source};
use crate::{ClaimName, api};

/// Marks a PersistentVolume until its import finishes. The schedule skips it, because the source's pods may be writing,
/// and their hooks cannot run.
pub(crate) const IMPORT_PENDING: &str = "engenho.io/import-pending";

pub(crate) fn opts_out(object: &impl ResourceExt) -> bool {
    object
        .annotations()
        .get(BACKUP_ANNOTATION)
        .is_some_and(|value| value == "false")
}

/// A volume that should have data on this node.
pub(super) struct Held {
    /// Name of the PersistentVolume.
    pub volume: String,
    pub claim: ClaimName,
    pub storage: Storage,
}

impl Held {
    /// Returns whether it is the kept data of a deleted claim.
    pub(super) fn is_kept(&self) -> bool {
        matches!(&self.storage, Storage::Replica(volume) if volume.is_kept())
    }
}

pub(super) enum Storage {
    Directory(PathBuf),
    Replica(Box<Volume>),
}

/// A PersistentVolume that is bound to its claim.
pub(super) struct Bound {
    /// Its generation is still empty.
    pub source: Source,
    pub opts_out: bool,
}

/// Returns the nodes that can back up a volume, best first. The node of the pods can run their hooks.
pub(crate) fn holders(volume: &Volume) -> Vec<&str> {
    let mut nodes = volume.in_sync_nodes();
    let primary = volume.spec.record.as_ref().and_then(|record| record.primary.as_deref());
    nodes.order_by_key(|node| {
        (
            Some(*node) != volume.spec.attached_node.as_deref(),
            Some(*node) != primary,
        )
    });
    let is_blank = volume.spec.fs_type.is_some() && volume.may_format();
    if is_blank { Vec::new() } else { nodes }
}

/// Returns the node that is in charge of a volume's backups.
fn backup_node(volume: &Volume) -> Option<&str> {
    holders(volume).first().copied()
}

/// Describes a PersistentVolume on a node, if it is bound to the claim. The generation is left empty.
pub(crate) fn source_of(cluster: &str, node: &str, volume: &PersistentVolume, claim: &ClaimName) -> Option<Source> {
    let (spec, phase) = (volume.spec.as_ref()?, volume.status.as_ref()?.phase.as_deref()?);
    let owner = spec.claim_ref.as_ref()?;
    if phase != "Bound" || (owner.namespace.as_ref()?, owner.name.as_ref()?) != (&claim.namespace, &claim.name) {
        return None;
    }
    let claim_uid = owner.uid.clone().unwrap_or_default();
    Some(Source {
        cluster: cluster.to_owned(),
        claim: claim.clone(),
        line: former_claims(volume)
            .last()
            .map_or_else(|| claim_uid.clone(), |first| (*first).to_owned()),
        claim_uid,
        volume: volume.name_any(),
        generation: String::new(),
        node: node.to_owned(),
        storage_class: spec.storage_class_name.clone().unwrap_or_default(),
        capacity: spec.capacity.as_ref()?.get("storage")?.0.clone(),
        access_mode: spec.access_modes.as_ref()?.first()?.clone(),
        block: spec.volume_mode.as_deref() == Some("Block"),
    })
}

impl Service {
    /// Returns the local-path volumes on this node.
    pub(super) async fn directories_held(&self) -> Result<Vec<Held>> {
        let inventory = self.node.inventory.clone();
        let mut volumes = tokio::task::spawn_blocking(move || inventory.list(&[])).await?;
        volumes.retain(|volume| matches!(volume.state, VolumeState::Present | VolumeState::Missing));
        let held = volumes.into_iter().filter_map(|volume| {
            Some(Held {
                claim: volume.claim?.parse().ok()?,
                volume: volume.name,
                storage: Storage::Directory(volume.path),
            })
        });
        Ok(held.collect())
    }

    /// Returns the volumes of both kinds on this node.
    pub(super) async fn held(&self) -> Result<Vec<Held>> {
        let (mut held, state) = (self.directories_held().await?, self.directories().state);
        if !tokio::task::spawn_blocking(move || engenho_datapath::has_assignments(&state)).await? {
            return Ok(held);
        }
        let volumes = self.node.client.custom::<Volume>("");
        for volume in api::call("list the Volumes", volumes.list(&Selector::all())).await? {
            if let Some(claim) = &volume.spec.claim
                && let Ok(claim) = format!("{}/{}", claim.namespace, claim.name).parse()
                && volume.replica_nodes().contains(&self.node.name.as_str())
            {
                held.push(Held {
                    volume: volume.spec.persistent_volume.clone(),
                    claim,
                    storage: Storage::Replica(Box::new(volume)),
                });
            }
        }
        Ok(held)
    }

    /// Returns whether a volume's backups are this node's job.
    pub(super) fn backs_up(&self, held: &Held) -> bool {
        match &held.storage {
            Storage::Directory(_) => true,
            Storage::Replica(volume) => backup_node(volume) == Some(&self.node.name),
        }
    }

    /// Returns a volume's PersistentVolume, if it is bound to the claim and still refers to the data here.
    pub(super) async fn bound(&self, held: &Held) -> Result<Option<Bound>> {
        let Some(volume) = self.persistent_volume(&held.volume).await? else {
            return Ok(None);
        };
        let nodes = self.node.reader.all::<Node>();
        // A node that returns after its volume was restored elsewhere has a stale copy.
        let is_current = match &held.storage {
            Storage::Directory(_) => {
                let node = api::call("read the Node", nodes.get(&self.node.name)).await?;
                is_on(&volume, &node) || shared_node(&volume) == Some(self.node.name.as_str())
            }
            Storage::Replica(replica) => handle_of(&volume) == Some(replica.name()),
        };
        Ok(self.bound_to(&volume, &held.claim).filter(|_| is_current))
    }

    pub(super) async fn persistent_volume(&self, name: &str) -> Result<Option<Box<PersistentVolume>>> {
        let volumes = self.node.reader.all::<PersistentVolume>();
        let found = api::call("read the PersistentVolume", volumes.get_opt(name)).await?;
        Ok(found.map(Box::new))
    }

    /// Describes a PersistentVolume, wherever its data is, if it is bound to the claim.
    pub(super) fn bound_to(&self, volume: &PersistentVolume, claim: &ClaimName) -> Option<Bound> {
        Some(Bound {
            source: source_of(&self.node.cluster, &self.node.name, volume, claim)?,
            opts_out: opts_out(volume) || volume.annotations().contains_key(IMPORT_PENDING),
        })
    }

    /// Returns the volume of a claim. Retained volumes of earlier claims can have the same claim name.
    pub(super) async fn find(&self, claim: &ClaimName) -> Result<Option<(Held, Bound)>> {
        for held in self.held().await? {
            if held.claim == *claim
                && let Some(bound) = self.bound(&held).await?
            {
                return Ok(Some((held, bound)));
            }
        }
        Ok(None)
    }

    /// Returns the node in charge of a claim's shared volume, if pods have used that here.
    async fn node_of_shared(&self, claim: &ClaimName) -> Result<Option<String>> {
        for held in self.directories_held().await? {
            if held.claim == *claim
                && let Some(volume) = self.persistent_volume(&held.volume).await?
                && self.bound_to(&volume, claim).is_some()
            {
                return Ok(shared_node(&volume).map(str::to_owned));
            }
        }
        Ok(None)
    }

    /// Returns the other nodes with pods of a claim whose volume is on a shared file system.
    pub(super) async fn sharing_nodes(&self, held: &Held) -> Result<BTreeSet<String>> {
        let volume = self.persistent_volume(&held.volume).await?;
        if !volume.is_some_and(|volume| is_shared(&volume)) {
            return Ok(BTreeSet::new());
        }
        let pods = self.node.reader.namespaced::<Pod>(&held.claim.namespace);
        let mut pods = api::call("list the claim's pods", pods.list(&Selector::all())).await?;
        pods.retain(|pod| crate::hooks::uses(pod, &held.claim.name));
        let nodes = pods.into_iter().filter_map(|pod| pod.spec?.node_name);
        Ok(nodes.filter(|node| *node != self.node.name).collect())
    }

    /// As [`Self::find`], but fails unless this node backs the volume up. The schedule may stand in for another.
    pub(super) async fn find_own(&self, claim: &ClaimName, is_scheduled: bool) -> Result<(Held, Source)> {
        let Some((held, bound)) = self.find(claim).await? else {
            if let Some(node) = Box::pin(self.node_of_shared(claim)).await? {
                bail!("node {node} backs up {claim}: run the command there");
            }
            bail!(
                "{claim} is not bound to a volume on this machine: check its name, and run the command on the node that \
                 `kubectl -n {} get pods -o wide` shows for its pods",
                claim.namespace
            );
        };
        if let Storage::Replica(volume) = &held.storage
            && !self.backs_up(&held)
            && !(is_scheduled && holders(volume).contains(&self.node.name.as_str()))
        {
            match backup_node(volume) {
                Some(node) => bail!("node {node} backs up {claim}: run the command there"),
                None => bail!("the volume of {claim} has no data yet: start a pod that uses it"),
            }
        }
        // A backup of older data would become the claim's newest.
        if let Some(volume) = self.persistent_volume(&held.volume).await? {
            let inventory = self.node.inventory.clone();
            if let Some(hold) = tokio::task::spawn_blocking(move || inventory.hold_of(&volume)).await?? {
                bail!("{hold}");
            }
        }
        Ok((held, bound.source))
    }

    /// Returns the bound claims that this node backs up.
    pub(super) async fn own_claims(&self) -> Result<Vec<ClaimName>> {
        let mut claims = Vec::new();
        for held in self.held().await? {
            if self.backs_up(&held) && self.bound(&held).await?.is_some() {
                claims.push(held.claim);
            }
        }
        claims.sort();
        Ok(claims)
    }

    /// Returns whether a claim has opted out. A node can tell only while one of its pods refers to the claim.
    pub(super) async fn claim_opts_out(&self, claim: &ClaimName) -> Option<bool> {
        let claims = self.node.client.namespaced::<PersistentVolumeClaim>(&claim.namespace);
        Some(opts_out(
            &api::call("read the claim", claims.get(&claim.name)).await.ok()?,
        ))
    }

    /// Returns a namespace's pods on a node.
    pub(super) async fn pods(&self, namespace: &str, node: &str) -> Result<Vec<Pod>> {
        let pods = self.node.reader.namespaced::<Pod>(namespace);
        let on_node = Selector::fields(&format!("spec.nodeName={node}"));
        api::call("list the claim's pods", pods.list(&on_node)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_of_the_pods_backs_up_a_volume_only_with_a_current_replica() {
        for (attached, is_blank, expected) in [("c", false, Some("c")), ("a", false, Some("b")), ("c", true, None)] {
            let replicas = serde_json::json!({"a": {}, "b": {"state": "InSync"}, "c": {"state": "InSync"}});
            let volume = serde_json::json!({"metadata": {}, "spec": {
                "attachedNode": attached, "fsType": "ext4", "blank": is_blank, "record": {"replicas": replicas},
            }});
            assert_eq!(backup_node(&serde_json::from_value(volume).unwrap()), expected);
        }
    }
}
