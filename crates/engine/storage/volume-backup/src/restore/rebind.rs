//! Replacement of a claim's PersistentVolume. The leader carries it out.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_client::{Kind as _, Patch};
use engenho_mounts::local_path::{ADOPTED, PROVISIONERS, directory_of, recreate_volume, saved_volume};
use engenho_volume_api::local_path::{SHARED, SHARED_NODE};
use engenho_volume_api::{TOPOLOGY_KEY, handle_of};
use foundation::Wait;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;
use serde_json::json;

use super::{Binding, LocalNode, reclaim_policy};
use crate::api;
use crate::claim::is_subdomain;

const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Time for the leader's controllers to bind or remove an object.
const CONTROLLER_DEADLINE: Duration = Duration::from_secs(60);

pub(super) fn wait_for(what: String) -> Wait {
    Wait::new(what, CONTROLLER_DEADLINE).every(Duration::from_millis(200))
}

impl LocalNode {
    fn journal(&self, binding: &Binding) -> Result<PathBuf> {
        let uid = binding.claim.uid().unwrap_or_default();
        Ok(self.store.restore_directory()?.join(format!("replaced-{uid}.json")))
    }

    /// Has the leader create or replace the claim's PersistentVolume, and waits until it is bound.
    pub(super) async fn bind(&self, binding: &Binding, new: Box<PersistentVolume>) -> Result<()> {
        let Some(old) = &binding.volume else {
            return Ok(Box::pin(engenho_mounts::switch::rebind(&self.client, None, &new)).await?);
        };
        // A restore of a local-path volume looks for its journal there.
        let journal = match directory_of(old) {
            Some(_) => self.inventory.journal_file(&old.name_any()),
            None => self.journal(binding)?,
        };
        Ok(Box::pin(recreate_volume(&self.client, old, &new, journal)).await?)
    }

    /// Gives a binding the PersistentVolume that an interrupted command of an earlier release has changed or deleted.
    pub(super) async fn resume(&self, binding: &mut Binding) -> Result<()> {
        let Some(name) = binding.volume_name().filter(|name| is_subdomain(name)) else {
            return Ok(());
        };
        let live = binding.volume.as_deref();
        let mut saved = saved_volume(self.inventory.journal_file(name), live).await?;
        if saved.is_none() && live.is_none_or(|live| handle_of(live).is_some()) {
            saved = saved_volume(self.journal(binding)?, live).await?;
        }
        if saved.is_some() {
            binding.volume = saved;
        }
        Ok(())
    }

    /// Creates a missing claim, or gives an unbound one the `volumeName`. No provisioner serves a claim that names its
    /// volume, so its pods cannot start with an empty one.
    pub(super) async fn reserve(&self, binding: &mut Binding, volume: &str) -> Result<()> {
        let claims = self.claims(&binding.name);
        if binding.claim.metadata.uid.is_none() {
            binding.claim.spec.get_or_insert_default().volume_name = Some(volume.to_owned());
            *binding.claim = api::call("create the claim", claims.create(&binding.claim)).await?;
        } else if binding.volume_name().is_none() {
            // The API refuses this if the claim was bound meanwhile.
            let patch = json!({"metadata": {"uid": binding.claim.uid()}, "spec": {"volumeName": volume}});
            let patched = claims.patch(&binding.name.name, Patch::Merge(&patch));
            *binding.claim = api::call("update the claim", patched).await?;
        }
        Ok(())
    }
}

/// Returns a local-path PersistentVolume for a directory that has data, with the settings of the binding's own one.
/// `is_local` selects the type `local` in place of `hostPath`.
pub(super) fn directory_volume(
    binding: &Binding,
    name: &str,
    path: &Path,
    node: &Node,
    is_local: bool,
) -> Result<Box<PersistentVolume>> {
    let hostname = node.labels().get(TOPOLOGY_KEY);
    let hostname = hostname.with_context(|| format!("this Node has no label {TOPOLOGY_KEY}: add it"))?;
    let path_text = path.to_str().context("the volume's path is not UTF-8")?;
    let old = binding.volume.as_deref();
    let mut annotations = old.map_or_else(BTreeMap::new, |old| old.annotations().clone());
    annotations.retain(|key, _| ![ADOPTED, PROVISIONED_BY, SHARED, SHARED_NODE].contains(&key.as_str()));
    annotations.insert("engenho.io/local-path-directory".into(), "created".into());
    let of_class = binding.class.as_ref().and_then(|class| class.reclaim_policy.as_deref());
    let mut policy = old.and_then(reclaim_policy).or(of_class);
    // A node deletes only a directory that has the name of its volume.
    if path.ends_with(name) {
        annotations.insert(PROVISIONED_BY.into(), PROVISIONERS[0].into());
    } else {
        annotations.insert(ADOPTED.into(), path_text.into());
        policy = Some("Retain");
    }
    let on_node = json!({"matchExpressions": [{"key": TOPOLOGY_KEY, "operator": "In", "values": [hostname]}]});
    let volume = json!({
        "metadata": {"name": name, "annotations": annotations},
        "spec": {
            "accessModes": binding.access_modes(),
            "capacity": {"storage": binding.request().unwrap_or("1Gi")},
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": binding.name.namespace, "name": binding.name.name,
                "uid": binding.claim.uid().unwrap_or_default(),
            },
            if is_local { "local" } else { "hostPath" }: {"path": path_text},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            "persistentVolumeReclaimPolicy": policy.unwrap_or("Retain"),
            "volumeMode": "Filesystem",
        },
    });
    let mut volume = Box::new(PersistentVolume::from_exact_json(&serde_json::to_vec(&volume)?)?);
    volume.metadata.labels = old.and_then(|old| old.metadata.labels.clone());
    volume.spec.get_or_insert_default().storage_class_name = binding
        .claim
        .spec
        .as_ref()
        .and_then(|spec| spec.storage_class_name.clone());
    Ok(volume)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engenho_client::fake;
    use engenho_mounts::local_path::Inventory;
    use parking_lot::Mutex;
    use serde_json::{Value, from_value, json};

    use super::*;

    const FIXTURE: &str = include_str!("../../fixtures/replaced-1.json");

    /// An API server with at most one PersistentVolume. It fails requests for other kinds.
    struct Server {
        volume: Option<Box<PersistentVolume>>,
    }

    fn recovery(home: &Path) -> (LocalNode, Arc<Mutex<Server>>) {
        let volume = from_value(FIXTURE.parse::<Value>().unwrap()["persistentVolume"].take()).unwrap();
        let server = Arc::new(Mutex::new(Server { volume }));
        let shared = Arc::clone(&server);
        let client = fake::scripted(move |request| {
            let server = shared.lock();
            match (request.method.as_str(), request.path.rsplit('/').next()) {
                (_, Some("v")) if server.volume.is_none() => fake::failure(404),
                (_, Some("v")) => (200, json!(server.volume)),
                ("GET", Some("persistentvolumes")) => (200, json!({"metadata": {}, "items": server.volume.as_slice()})),
                _ => fake::failure(500),
            }
        });
        let local = LocalNode::with_client(client, "n1", home, Inventory::new(home, home));
        (local, server)
    }

    #[tokio::test]
    async fn journal_of_an_earlier_release_resumes_with_the_old_settings() {
        let home = tempfile::tempdir().unwrap();
        let (recovery, server) = recovery(home.path());
        let binding = async || {
            let claim = from_value(json!({"metadata": {"uid": "u"}, "spec": {"volumeName": "v"}})).unwrap();
            recovery.binding(&"shop/data".parse().unwrap(), claim).await.unwrap()
        };
        let first = binding().await;
        std::fs::write(recovery.journal(&first).unwrap(), FIXTURE).unwrap();
        server.lock().volume = None;
        assert!(first.volume.is_some());
        assert_eq!(binding().await.volume, first.volume);

        let mut other = first.volume.clone().unwrap();
        other.metadata.uid = Some("restored-elsewhere".into());
        server.lock().volume = Some(other.clone());
        assert_eq!(binding().await.volume, Some(other));
    }

    #[tokio::test]
    async fn volume_with_another_persistent_volume_is_not_deleted() {
        let home = tempfile::tempdir().unwrap();
        let (recovery, _) = recovery(home.path());
        recovery.delete_volume("old").await.unwrap();
        recovery
            .delete_volume("unused")
            .await
            .expect_err("a request for the Volume is sent");
    }
}
