//! Restore of the volumes of `engenho.io/volume`.
//!
//! No replica is ever overwritten. The backup becomes a new Volume, the PersistentVolume is replaced by one that refers
//! to it, and the leader keeps the old Volume like that of a deleted claim.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use engenho_apimachinery::quantity::Quantity;
use engenho_restic::Repository;
use engenho_volume_api::{
    ClaimRef, NodeStorage, Parameters, Volume, VolumeSpec, handle_of, persistent_volume, record_replaced_data,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;

use super::filesystem::{self, Layout};
use super::import::{ImportLock, Plan, Replaced};
use super::kept::room_to_keep;
use super::rebind::wait_for;
use super::{Binding, Condition, Content, HAS_DATA, LocalNode, has_ended, in_use, refusal, unchanged};
use crate::catalog::{BLOCK_FILE, Backup};
use crate::tree::Usage;

impl LocalNode {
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

    /// Returns the name of the PersistentVolume, and that of the replaced data.
    pub(super) async fn restore_image(
        &self,
        lock: &ImportLock,
        binding: &mut Binding,
        content: Content<'_>,
        may_replace: bool,
    ) -> Result<(String, Option<String>)> {
        self.check_storage().await?;
        engenho_mounts::switch::check_admission(&self.client).await?;
        let name = format!("restored-{:032x}", fastrand::u128(..));
        if binding.claim.metadata.uid.is_none() {
            self.reserve(binding, &name).await?;
        }
        let old = self.check_image("restore", binding, may_replace).await?;
        let mut new = Box::new(Volume::new(&name, new_spec(binding, old.as_deref(), &self.node)?));
        let backup = content.backup.clone();
        let usage = content.usage;
        let size_bytes_max = fit(&mut new.spec, &backup)?;
        let old_name = old.as_ref().map(|old| old.name().to_owned());
        let (kept, lost) = match &old {
            Some(old) if self.is_lost(old).await? => (None, old_name),
            _ => (old_name, None),
        };
        let space = self.require_image_space(lock, usage.bytes.min(size_bytes_max)).await;
        match kept {
            Some(_) => room_to_keep(&binding.name, space).map_err(unchanged)?,
            None => space.map_err(unchanged)?,
        }
        let repository = Arc::clone(content.repository);
        let spec = new.spec.clone();
        let plan = Plan {
            build: Box::new(move |work| build(&repository, &backup.id, &spec, size_bytes_max, usage, work)),
            bytes: usage.bytes,
            replaced: lost.map(|volume| Replaced {
                volume,
                may_have_data: false,
                changed_ns: None,
            }),
            adopted: None,
        };
        let recheck = Box::pin(async { self.check_image("restore", binding, may_replace).await.map(drop) });
        Box::pin(self.import(lock, &mut new, plan, recheck)).await?;

        let mut next = Box::new(successor(binding, &new));
        binding.continue_line(&mut next, content.backup);
        if let (Some(_), Some(former)) = (&kept, &binding.volume) {
            record_replaced_data(former, &mut next);
        }
        let bound = Box::pin(self.bind(binding, next)).await;
        bound.with_context(|| {
            format!(
                "failed to bind {} to the Volume {name}: repeat the restore on this node",
                binding.name
            )
        })?;
        if let Some(kept) = Box::pin(self.end_import(lock, None)).await? {
            bail!("the claim is restored, but {kept}: restart the claim's pods");
        }
        if let Some(old) = &kept {
            let released = wait_for(format!("the release of the old Volume {old}")).until(async || {
                let mut nodes = self
                    .volume(old)
                    .await?
                    .map(|old| old.status.nodes)
                    .unwrap_or_default()
                    .into_values();
                ensure!(!nodes.any(|node| node.in_use), "a node uses it");
                Ok(())
            });
            let released = released.await;
            released.context("the claim is restored, but a pod may use its former data: restart the claim's pods")?;
        }
        Ok((new.spec.persistent_volume, kept))
    }

    /// Fails unless this node can take a replica.
    pub(super) async fn check_storage(&self) -> Result<()> {
        let storage = NodeStorage::of(&*self.own_node().await?);
        let storage =
            storage.context("this node offers no storage for volumes: check `engenho status` and --disable")?;
        match storage.problem {
            Some(problem) => bail!("this node cannot hold volumes: {problem}"),
            None => Ok(()),
        }
    }

    pub(super) async fn volume_of(&self, binding: &Binding) -> Result<Option<Box<Volume>>> {
        let Some(volume) = &binding.volume else {
            return Ok(None);
        };
        binding.require_own_volume()?;
        self.volume(handle_of(volume).unwrap_or_default()).await
    }

    /// Returns whether a volume had data, and no node of the cluster has a replica of it, not even a stale one.
    pub(super) async fn is_lost(&self, volume: &Volume) -> Result<bool> {
        let here = self
            .store
            .inventory()?
            .into_iter()
            .find(|entry| entry.volume == volume.name());
        if !volume.is_populated() || here.is_some_and(|entry| entry.image.is_some() || entry.problem.is_some()) {
            return Ok(false);
        }
        for node in volume.possible_holders() {
            if node != self.node && self.get::<Node>(node).await?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks that the binding still holds and that its Volume may be replaced, and returns that Volume.
    pub(super) async fn check_image(
        &self,
        verb: &str,
        binding: &Binding,
        may_replace: bool,
    ) -> Result<Option<Box<Volume>>> {
        let claim = &binding.name;
        let now = self.claim(claim).await?;
        let now = now.with_context(|| format!("{claim} was deleted meanwhile: repeat the command"))?;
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
            "{claim} has changed meanwhile: repeat the command"
        );
        let old = self.volume_of(binding).await?;
        if let Some(old) = &old
            && !self.is_lost(old).await?
        {
            if let Some(pod) = self.pods_of(claim).await?.iter().find(|pod| !has_ended(pod)) {
                return Err(refusal(verb, claim, &in_use(&format!("pod {}", pod.name_any()))));
            }
            if !may_replace {
                return Err(refusal(verb, claim, HAS_DATA));
            }
        }
        Ok(old)
    }
}

/// Returns the spec of the new Volume. It has the settings of the old one, or else those of the StorageClass.
pub(super) fn new_spec(binding: &Binding, old: Option<&Volume>, node: &str) -> Result<VolumeSpec> {
    let (replicas, fs_type, allowed_topologies) = match (old, &binding.class) {
        (Some(Volume { spec, .. }), _) => (spec.replicas, spec.fs_type.clone(), spec.allowed_topologies.clone()),
        (None, Some(class)) => {
            let parameters = Parameters::parse(class.parameters.as_ref())?;
            let fs_type = (!binding.is_block()).then_some(parameters.fs_type);
            (
                parameters.replicas,
                fs_type,
                class.allowed_topologies.clone().unwrap_or_default(),
            )
        }
        (None, None) => bail!("the StorageClass of {} is missing: create it again", binding.name),
    };
    let size_bytes = binding
        .request()
        .map_or(Ok(0), parse_bytes)?
        .max(old.map_or(0, |old| old.spec.size_bytes));
    let uid = binding.claim.uid().unwrap_or_default();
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

pub(crate) fn parse_bytes(quantity: &str) -> Result<u64> {
    Ok(u64::try_from(Quantity::parse(quantity)?.value())?)
}

/// Raises the size of a new Volume to that of its backup, and returns the size to which it may still be enlarged.
pub(super) fn fit(spec: &mut VolumeSpec, backup: &Backup) -> Result<u64> {
    let source = &backup.source;
    let capacity_bytes = parse_bytes(&source.capacity);
    let is_same_claim = spec.claim.as_ref().is_some_and(|claim| claim.uid == source.claim_uid);
    let needed_bytes = match &capacity_bytes {
        _ if source.block => backup.bytes,
        // The volume may have grown after the cluster's snapshot.
        Ok(bytes) if is_same_claim => *bytes,
        _ => 0,
    };
    spec.size_bytes = Parameters::size_for(spec.size_bytes.max(needed_bytes), spec.fs_type.as_deref())?;
    // The generation of a directory is a number, and its capacity is no limit.
    let was_image = source.generation.parse::<u128>().is_err();
    let did_fit = was_image && capacity_bytes.is_ok_and(|bytes| bytes <= spec.size_bytes);
    Ok(if did_fit && !source.block {
        filesystem::size_for_any_history(spec.size_bytes)
    } else {
        spec.size_bytes
    })
}

/// Writes a backup into a raw image in the empty directory `work`, and returns the image. Blocks.
pub(super) fn build(
    repository: &Repository,
    id: &str,
    spec: &VolumeSpec,
    size_bytes_max: u64,
    usage: Usage,
    work: &Path,
) -> Result<PathBuf> {
    let path = work.join(BLOCK_FILE);
    let Some(fs_type) = &spec.fs_type else {
        repository.restore(id, work)?;
        let fits = path
            .symlink_metadata()
            .is_ok_and(|found| found.is_file() && found.len() <= spec.size_bytes);
        ensure!(
            fits,
            "the backup has no {BLOCK_FILE} that fits into the volume: choose another with --backup"
        );
        let image = File::options().write(true).open(&path)?;
        image.set_len(spec.size_bytes)?;
        image.sync_all()?;
        return Ok(path);
    };
    let layout = Layout {
        fs_type,
        size_bytes: spec.size_bytes,
        size_bytes_max,
        usage,
        advice: "increase the claim's size, or create a larger one",
    };
    filesystem::create(&path, &layout, &|root| Ok(repository.restore(id, root).map(drop)?))?;
    Ok(path)
}

/// Returns the PersistentVolume of the new Volume, with what an administrator may have changed in the old one.
pub(super) fn successor(binding: &Binding, volume: &Volume) -> PersistentVolume {
    let class = binding.class.clone().unwrap_or_default();
    let mut new = persistent_volume(volume, &class, binding.access_modes());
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
    use std::fs;

    use engenho_restic::{BackupRequest, Location};
    use serde_json::{from_value, json};

    use super::*;
    use crate::mount::MountedImage;

    #[test]
    fn files_pass_through_an_image_and_its_block_backup() {
        if File::options().write(true).open("/dev/loop-control").is_err() {
            return println!("skipped: needs root and loop devices");
        }
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let repository = Repository::open_or_create(Location::Directory(at("repository")), "secret").unwrap();
        let request = BackupRequest {
            path: "/shop/data".into(),
            ..BackupRequest::default()
        };
        let image_of = |saved: engenho_restic::Backup, fs_type: Option<&str>, size_bytes: u64| {
            let spec = VolumeSpec {
                size_bytes,
                fs_type: fs_type.map(str::to_owned),
                ..VolumeSpec::default()
            };
            let work = at(&size_bytes.to_string());
            fs::create_dir(&work).unwrap();
            build(
                &repository,
                &saved.snapshot.id,
                &spec,
                size_bytes,
                Usage::default(),
                &work,
            )
        };
        for name in ["in", "out"] {
            fs::create_dir(at(name)).unwrap();
        }
        fs::write(at("in/file"), "data").unwrap();
        let image = image_of(repository.backup(&at("in"), &request).unwrap(), Some("ext4"), 16 << 20).unwrap();
        let blocks = repository.backup_file(&image, BLOCK_FILE, &request).unwrap();
        image_of(blocks.clone(), None, 15 << 20).expect_err("it would be cut off");
        let mounted = MountedImage::new(&image_of(blocks, None, 17 << 20).unwrap(), "ext4", &["ro"]).unwrap();
        let files = repository.backup(&mounted.root(), &request).unwrap();
        repository.restore(&files.snapshot.id, &at("out")).unwrap();
        assert_eq!(fs::read(at("out/file")).unwrap(), b"data");

        for index in 0..1100 {
            fs::write(at(&format!("in/{index}")), "").unwrap();
        }
        let error = image_of(repository.backup(&at("in"), &request).unwrap(), Some("ext4"), 14 << 20).unwrap_err();
        assert!(error.to_string().contains("increase the claim's size"), "{error}");
    }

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
            from_value::<Volume>(volume).unwrap().possible_holders(),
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
        let mut backup = Backup {
            id: String::new(),
            time_ms: 0,
            source,
            ..crate::catalog::tests::backup()
        };
        let mut spec = new_spec(&binding, Some(&from_value(old).unwrap()), "n2").unwrap();
        assert_eq!(
            fit(&mut spec, &backup).unwrap(),
            1 << 30,
            "a directory may never have fitted"
        );
        backup.source.generation = "pvc-u".into();
        assert!(fit(&mut spec, &backup).unwrap() > 1 << 30);
        assert_eq!((spec.size_bytes, spec.replicas, spec.blank), (1 << 30, 3, false));
        let new = json!(successor(&binding, &Volume::new("new", spec)));
        assert_eq!(new["metadata"]["name"], "v");
        assert_eq!(new["spec"]["csi"]["volumeHandle"], "new");
        assert_eq!(new["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    }
}
