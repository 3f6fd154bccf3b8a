//! Restore of the volumes of `engenho.io/volume`.
//!
//! No replica is ever overwritten. The backup becomes a new Volume, the PersistentVolume is replaced by one that refers
//! to it, and the old Volume is deleted last.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_apimachinery::quantity::Quantity;
use engenho_client::Selector;
use engenho_volume_api::{ClaimRef, NodeStorage, Parameters, Volume, VolumeSpec, handle_of, persistent_volume};
use foundation::Wait;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use kube::ResourceExt;

use super::{Binding, Condition, HAS_DATA, Recovery, in_use, refusal};
use crate::catalog::Backup;
use crate::{api, hooks};

/// Time for a node to report that it has closed the device of a deleted pod.
const RELEASE_DEADLINE: Duration = Duration::from_secs(60);

impl Recovery {
    pub(super) async fn image_condition(&self, binding: &Binding) -> Result<Condition> {
        match self.volume_of(binding).await? {
            None if binding.volume_name().is_none() => Ok(Condition::Empty),
            // A node may still have newer data than the backup.
            None => {
                bail!("its PersistentVolume or Volume is missing: check `engenho volume list`, or restore it by name")
            }
            Some(volume) if self.is_lost(&volume).await? => Ok(Condition::Lost),
            Some(volume) if volume.status.state == "Unavailable" => bail!(
                "its volume is unavailable ({}): run `engenho expel` for lost machines, or restore it by name with --yes",
                volume.status.message
            ),
            Some(volume) => Ok(Condition::Intact(format!(
                "it has replicas on {}",
                volume.replica_nodes().join(", ")
            ))),
        }
    }

    pub(super) async fn restore_image(
        &self,
        binding: &mut Binding,
        backup: &Backup,
        may_replace: bool,
    ) -> Result<String> {
        let storage = self
            .get::<Node>(&self.node)
            .await?
            .and_then(|node| NodeStorage::of(&node));
        let storage =
            storage.context("this node offers no storage for volumes: check `engenho status` and --disable")?;
        if let Some(problem) = storage.problem {
            bail!("this node cannot hold volumes: {problem}");
        }
        let name = format!("restored-{:032x}", fastrand::u128(..));
        if binding.claim.metadata.uid.is_none() {
            // No provisioner serves a claim that names its volume, so its pods cannot start with an empty one.
            binding.claim.spec.get_or_insert_default().volume_name = Some(name.clone());
            let claims = self.claims(&binding.name);
            *binding.claim = api::call("create the claim", claims.create(&binding.claim)).await?;
        }
        let old = self.check_image(binding, may_replace).await?;
        let new = Box::new(Volume::new(
            &name,
            new_spec(binding, old.as_deref(), backup, &self.node)?,
        ));
        let recheck = Box::pin(async { self.check_image(binding, may_replace).await.map(drop) });
        Box::pin(self.import(&new, backup, recheck)).await?;

        let bound = Box::pin(self.bind(binding, Box::new(successor(binding, &new)))).await;
        bound.with_context(|| {
            format!(
                "failed to bind {} to the Volume {name}: repeat the restore on this node",
                binding.name
            )
        })?;
        if let Some(old) = old {
            Box::pin(self.retire(old.name(), may_replace)).await?;
        }
        Ok(new.spec.persistent_volume)
    }

    async fn volume_of(&self, binding: &Binding) -> Result<Option<Box<Volume>>> {
        let Some(volume) = &binding.volume else {
            return Ok(None);
        };
        let owner = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.claim_ref.as_ref()?.uid.clone());
        ensure!(
            owner == binding.claim.uid(),
            "PersistentVolume {} is not bound to {}: check the claim's Events",
            volume.name_any(),
            binding.name
        );
        self.volume(handle_of(volume).unwrap_or_default()).await
    }

    /// Returns whether a volume had data, and no node of the cluster has a replica of it, not even a stale one.
    async fn is_lost(&self, volume: &Volume) -> Result<bool> {
        let here = self
            .store
            .inventory()?
            .into_iter()
            .find(|entry| entry.volume == volume.name());
        if !volume.is_populated() || here.is_some_and(|entry| entry.image.is_some() || entry.problem.is_some()) {
            return Ok(false);
        }
        for node in possible_holders(volume) {
            if node != self.node && self.get::<Node>(node).await?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks that the binding still holds and that its Volume may be replaced, and returns that Volume.
    async fn check_image(&self, binding: &Binding, may_replace: bool) -> Result<Option<Box<Volume>>> {
        let claim = &binding.name;
        let now = Box::new(api::call("read the claim", self.claims(claim).get(&claim.name)).await?);
        ensure!(
            now.metadata.deletion_timestamp.is_none(),
            "{claim} is being deleted: wait until it is gone"
        );
        let now = self.binding(claim, now).await?;
        let identity = |of: &Binding| {
            (
                of.claim.uid(),
                of.claim.spec.clone(),
                of.volume.as_ref().map(|volume| volume.uid()),
            )
        };
        ensure!(
            identity(&now) == identity(binding),
            "{claim} has changed meanwhile: repeat the restore"
        );
        let old = self.volume_of(binding).await?;
        if let Some(old) = &old
            && !self.is_lost(old).await?
        {
            let pods = self.client.namespaced::<Pod>(&claim.namespace);
            let pods = api::call("list the claim's pods", pods.list(&Selector::all())).await?;
            if let Some(pod) = pods.iter().find(|pod| hooks::uses(pod, &claim.name) && !has_ended(pod)) {
                return Err(refusal(claim, &in_use(&format!("pod {}", pod.name_any()))));
            }
            if !may_replace {
                return Err(refusal(claim, HAS_DATA));
            }
        }
        Ok(old)
    }

    /// Deletes the replaced Volume, unless a pod has started on it or a replica has returned since the last check.
    async fn retire(&self, name: &str, may_replace: bool) -> Result<()> {
        let wait = Wait::new("its release", RELEASE_DEADLINE).every(Duration::from_millis(500));
        let released = wait.until(async || -> Result<()> {
            if let Some(old) = self.volume(name).await?
                && !self.is_lost(&old).await?
            {
                ensure!(may_replace, "a replica has returned");
                ensure!(!old.status.nodes.values().any(|node| node.in_use), "a node uses it");
            }
            Ok(())
        });
        if let Err(error) = released.await {
            bail!("the claim is restored, but its old Volume {name} is kept ({error}): restart the claim's pods");
        }
        self.delete_volume(name).await
    }
}

fn has_ended(pod: &Pod) -> bool {
    matches!(
        pod.status.as_ref().and_then(|status| status.phase.as_deref()),
        Some("Succeeded" | "Failed")
    )
}

/// Returns the nodes that report a replica, or should have one and have not denied it.
fn possible_holders(volume: &Volume) -> Vec<&str> {
    let report = |node: &str| volume.status.nodes.get(node)?.report.as_ref();
    let mut nodes = volume.replica_nodes();
    nodes.retain(|node| report(node).is_none_or(|report| report.replica.is_none() && report.problem.is_some()));
    let reporting = volume.status.nodes.keys().map(String::as_str);
    nodes.extend(reporting.filter(|node| report(node).is_some_and(|report| report.replica.is_some())));
    nodes
}

/// Returns the spec of the new Volume. It has the settings of the old one, or else those of the StorageClass.
fn new_spec(binding: &Binding, old: Option<&Volume>, backup: &Backup, node: &str) -> Result<VolumeSpec> {
    let (replicas, fs_type, allowed_topologies) = match (old, &binding.class) {
        (Some(Volume { spec, .. }), _) => (spec.replicas, spec.fs_type.clone(), spec.allowed_topologies.clone()),
        (None, Some(class)) => {
            let parameters = Parameters::parse(class.parameters.as_ref())?;
            let fs_type = (!backup.source.block).then_some(parameters.fs_type);
            (
                parameters.replicas,
                fs_type,
                class.allowed_topologies.clone().unwrap_or_default(),
            )
        }
        (None, None) => bail!("the StorageClass of {} is missing: create it again", binding.name),
    };
    let bytes = |text: &str| anyhow::Ok(u64::try_from(Quantity::parse(text)?.value())?);
    let request = binding
        .claim
        .spec
        .as_ref()
        .and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let mut size_bytes = request
        .map_or(Ok(0), |request| bytes(&request.0))?
        .max(old.map_or(0, |old| old.spec.size_bytes));
    let uid = binding.claim.uid().unwrap_or_default();
    if backup.source.block {
        size_bytes = size_bytes.max(backup.bytes);
    } else if backup.source.claim_uid == uid {
        // The volume may have grown after the cluster's snapshot.
        size_bytes = size_bytes.max(bytes(&backup.source.capacity)?);
    }
    Ok(VolumeSpec {
        size_bytes: Parameters::size_for(size_bytes, fs_type.as_deref())?,
        replicas,
        fs_type,
        allowed_topologies,
        // The provisioner would choose the same name, so only one of both can succeed.
        persistent_volume: binding
            .volume_name()
            .map_or_else(|| format!("pvc-{uid}"), str::to_owned),
        claim: Some(ClaimRef {
            namespace: binding.name.namespace.clone(),
            name: binding.name.name.clone(),
            uid,
        }),
        first_node: node.to_owned(),
        ..VolumeSpec::default()
    })
}

/// Returns the PersistentVolume of the new Volume, with what an administrator may have changed in the old one.
fn successor(binding: &Binding, volume: &Volume) -> PersistentVolume {
    let modes = binding
        .claim
        .spec
        .as_ref()
        .and_then(|spec| spec.access_modes.as_deref());
    let mut new = persistent_volume(
        volume,
        &binding.class.clone().unwrap_or_default(),
        modes.unwrap_or_default(),
    );
    if let Some(old) = &binding.volume {
        new.labels_mut().extend(old.labels().clone());
        new.annotations_mut().extend(old.annotations().clone());
        let (spec, old) = (new.spec.get_or_insert_default(), old.spec.clone().unwrap_or_default());
        spec.persistent_volume_reclaim_policy = old.persistent_volume_reclaim_policy;
        spec.mount_options = old.mount_options;
        spec.storage_class_name = old.storage_class_name;
    }
    new
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn replica_counts_until_its_node_denies_it() {
        let volume = json!({
            "metadata": {},
            "spec": {"record": {"replicas": {"broken": {}, "silent": {}, "stale": {}, "wiped": {"state": "InSync"}}}},
            "status": {"nodes": {
                "broken": {"report": {"problem": "EIO"}}, "wiped": {"report": {}},
                "stale": {"report": {"replica": {}}}, "unlisted": {"report": {"replica": {}}},
            }},
        });
        assert_eq!(
            possible_holders(&from_value(volume).unwrap()),
            ["broken", "silent", "stale", "unlisted"]
        );
    }

    #[test]
    fn new_volume_fits_the_backup_and_keeps_the_old_settings() {
        let claim = json!({"metadata": {"uid": "u"}, "spec": {"volumeName": "v"}});
        let volume = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        let source = crate::catalog::tests::source();
        let binding = Binding {
            name: source.claim.clone(),
            claim: from_value(claim).unwrap(),
            volume: from_value(volume).unwrap(),
            class: from_value(json!({"reclaimPolicy": "Delete"})).unwrap(),
        };
        let old = json!({"metadata": {}, "spec": {"replicas": 3, "fsType": "xfs", "sizeBytes": 1, "blank": true}});
        let backup = Backup {
            id: String::new(),
            time_ms: 0,
            source,
            scheduled: false,
            bytes: 1,
            unknown_format: None,
        };
        let spec = new_spec(&binding, Some(&from_value(old).unwrap()), &backup, "n2").unwrap();
        assert_eq!((spec.size_bytes, spec.replicas, spec.blank), (1 << 30, 3, false));
        let new = json!(successor(&binding, &Volume::new("new", spec)));
        assert_eq!(new["metadata"]["name"], "v");
        assert_eq!(new["spec"]["csi"]["volumeHandle"], "new");
        assert_eq!(new["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    }
}
