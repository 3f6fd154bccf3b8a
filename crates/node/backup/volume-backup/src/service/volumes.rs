//! Lookup of the volumes on this node, their claims and their pods.

use anyhow::{Result, bail};
use engenho_mounts::local_path::{LocalVolume, VolumeState, is_on};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use super::Service;
use crate::catalog::Source;
use crate::protocol::Grant;
use crate::{ClaimName, api};

/// With the value `false` on a claim or a PersistentVolume, the schedule skips the volume.
const BACKUP_ANNOTATION: &str = "engenho.io/backup";

fn opts_out(object: &impl ResourceExt) -> bool {
    object
        .annotations()
        .get(BACKUP_ANNOTATION)
        .is_some_and(|value| value == "false")
}

/// A PersistentVolume that is bound to its claim.
pub(super) struct Bound {
    /// Its generation is still empty.
    pub source: Source,
    pub opts_out: bool,
}

impl Service {
    /// Returns the volumes that should have data here.
    pub(super) async fn local_volumes(&self) -> Result<Vec<LocalVolume>> {
        let inventory = self.node.inventory.clone();
        let mut volumes = tokio::task::spawn_blocking(move || inventory.list(&[])).await?;
        volumes.retain(|volume| matches!(volume.state, VolumeState::Present | VolumeState::Missing));
        Ok(volumes)
    }

    /// Returns the PersistentVolume with this name, if it is bound to `claim`.
    pub(super) async fn bound(&self, name: &str, claim: &ClaimName) -> Result<Option<Bound>> {
        let volumes = Api::<PersistentVolume>::all(self.node.reader.clone());
        let Some(volume) = api::call("read the PersistentVolume", volumes.get_opt(name))
            .await?
            .map(Box::new)
        else {
            return Ok(None);
        };
        let nodes = Api::<Node>::all(self.node.reader.clone());
        let node = api::call("read the Node", nodes.get(&self.node.name)).await?;
        // A node that returns after its volume was restored elsewhere has a stale copy.
        let source = self.source(&volume, claim).filter(|_| is_on(&volume, &node));
        Ok(source.map(|source| Bound {
            source,
            opts_out: opts_out(&*volume),
        }))
    }

    fn source(&self, volume: &PersistentVolume, claim: &ClaimName) -> Option<Source> {
        let (spec, phase) = (volume.spec.as_ref()?, volume.status.as_ref()?.phase.as_deref()?);
        let owner = spec.claim_ref.as_ref()?;
        if phase != "Bound" || (owner.namespace.as_ref()?, owner.name.as_ref()?) != (&claim.namespace, &claim.name) {
            return None;
        }
        Some(Source {
            cluster: self.node.cluster.clone(),
            claim: claim.clone(),
            claim_uid: owner.uid.clone().unwrap_or_default(),
            volume: volume.name_any(),
            generation: String::new(),
            node: self.node.name.clone(),
            storage_class: spec.storage_class_name.clone().unwrap_or_default(),
            capacity: spec.capacity.as_ref()?.get("storage")?.0.clone(),
            access_mode: spec.access_modes.as_ref()?.first()?.clone(),
        })
    }

    /// Returns the volume of a claim. Retained volumes of earlier claims can have the same claim name.
    pub(super) async fn find(&self, claim: &ClaimName) -> Result<Grant> {
        let wanted = Some(claim.to_string());
        for volume in self.local_volumes().await? {
            if volume.claim == wanted
                && let Some(bound) = self.bound(&volume.name, claim).await?
            {
                return Ok(Grant {
                    source: bound.source,
                    directory: volume.path,
                });
            }
        }
        bail!("{claim} is not bound to a local-path volume on this machine: run the command on the node of its pods")
    }

    /// Returns whether a claim has opted out. A node can tell only while one of its pods refers to the claim.
    pub(super) async fn claim_opts_out(&self, claim: &ClaimName) -> Option<bool> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.node.client.clone(), &claim.namespace);
        Some(opts_out(
            &api::call("read the claim", claims.get(&claim.name)).await.ok()?,
        ))
    }

    /// Returns a namespace's pods on this node.
    pub(super) async fn pods(&self, namespace: &str) -> Result<Vec<Pod>> {
        let pods = Api::<Pod>::namespaced(self.node.reader.clone(), namespace);
        let params = ListParams::default().fields(&format!("spec.nodeName={}", self.node.name));
        Ok(api::call("list the claim's pods", pods.list(&params)).await?.items)
    }
}
