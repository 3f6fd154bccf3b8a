//! Adoption of an orphaned or retained image or directory as the volume of a claim.
//!
//! No data is deleted: the claim's former volume is kept, and can be adopted in turn. A directory is renamed. An image
//! enters a new Volume as a hard link, and loses its old name only once the claim is bound.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use engenho_client::only_uid;
use engenho_mounts::local_path::{LocalVolume, MOVED_TO, VolumeState, directory_of, is_on};
use engenho_replica_store::{Entry, Error as StoreError};
use engenho_volume_api::local_path::is_shared;
use engenho_volume_api::{Parameters, TOPOLOGY_KEY, Volume, handle_of, quantity};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;

use super::image::{new_spec, successor};
use super::import::{ImportLock, Plan, Replaced};
use super::rebind::{directory_volume, wait_for};
use super::{
    Binding, Kind, LocalNode, Rebound, blocking, foreign, has_ended, in_use, is_retained, new_claim, new_volume_name,
    refusal, volume_mode,
};
use crate::catalog::BLOCK_FILE;
use crate::notice::Notice;
use crate::orphans::{self, Orphan};
use crate::{ClaimName, api, tree};

const VERB: &str = "rebind";
const HAS_DATA: &str = "its volume has data; pass --yes to put the orphan in its place, which keeps that data too";
/// Replicas of one volume get their last write within this time of each other.
const REPLICA_LAG_MS: u64 = 60_000;
const EXT4_MAGIC_OFFSET: usize = 1080;

/// The arguments of an adoption.
struct Request<'a> {
    claim: Option<&'a ClaimName>,
    class: Option<&'a str>,
    may_replace: bool,
}

/// The settings of a claim that has to be created.
struct Defaults<'a> {
    claim: Option<String>,
    class: &'a str,
    size_bytes: u64,
    is_block: bool,
}

impl LocalNode {
    /// Makes the orphan `name` of this machine the volume of `claim`, by default of its last one. A missing claim is
    /// created, with `class` if that is given. `may_replace` allows a claim that has data, which is then set aside.
    pub async fn adopt(
        &self,
        name: &str,
        claim: Option<&ClaimName>,
        class: Option<&str>,
        may_replace: bool,
    ) -> Result<Rebound> {
        let request = Request {
            claim,
            class,
            may_replace,
        };
        let lock = Box::pin(self.lock_imports(Some(name))).await?;
        engenho_mounts::switch::check_admission(&self.client).await?;
        if let Some(entry) = self.entry(name).await? {
            return Box::pin(self.adopt_image(&lock, &entry, &request)).await;
        }
        match self.directories().await?.into_iter().find(|volume| volume.name == name) {
            Some(volume) => Box::pin(self.adopt_directory(&volume, &request)).await,
            None => {
                bail!("this machine has no volume {name}: run `engenho volume list` on the node that holds the data")
            }
        }
    }

    /// Returns the binding of the claim that is to get a volume of this kind. It changes nothing.
    async fn adopter(&self, request: &Request<'_>, defaults: Defaults<'_>, kind: Kind) -> Result<Binding> {
        let claim = request.claim.cloned().or_else(|| defaults.claim?.parse().ok());
        let claim = claim.context("the volume's last claim is unknown: give one as NAMESPACE/CLAIM after its name")?;
        let object = match self.claim(&claim).await? {
            Some(object) => object,
            None => {
                let class = request.class.unwrap_or(defaults.class);
                let size = quantity(defaults.size_bytes);
                new_claim(&claim, class, &size.0, "ReadWriteOnce", defaults.is_block)?
            }
        };
        ensure!(
            object.metadata.deletion_timestamp.is_none(),
            "{claim} is being deleted: wait until it is gone"
        );
        let class = object.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
        ensure!(
            request.class.is_none() || request.class == class,
            "{claim} exists with another StorageClass: omit --storage-class"
        );
        let binding = self.binding(&claim, object).await?;
        binding.require_own_volume()?;
        match binding.kind() {
            Kind::Foreign => Err(foreign(&binding)),
            found if found == kind => Ok(binding),
            _ => bail!(
                "{claim} has another kind of volume than the class {}: give the name of a new claim",
                defaults.class
            ),
        }
    }

    /// Deletes the PersistentVolumes of a retained volume, whose data stays.
    async fn release(&self, former: &[PersistentVolume]) -> Result<()> {
        let volumes = self.client.all::<PersistentVolume>();
        for volume in former {
            let name = volume.name_any();
            api::call(
                "delete a PersistentVolume",
                volumes.delete(&name, &only_uid(volume.uid())),
            )
            .await?;
            let gone = wait_for(format!("the deletion of PersistentVolume {name}")).until(async || {
                ensure!(
                    self.get::<PersistentVolume>(&name).await?.is_none(),
                    "check its finalizers"
                );
                Ok(())
            });
            gone.await?;
        }
        Ok(())
    }

    async fn adopt_image(&self, lock: &ImportLock, entry: &Entry, request: &Request<'_>) -> Result<Rebound> {
        let name = &entry.volume;
        let image = usable_image(entry)?;
        let retained = self.volume(name).await?.filter(|volume| volume.concerns(&self.node));
        let fs_type = match &retained {
            Some(volume) => volume.spec.fs_type.clone(),
            None => file_system_of(&image)?.map(str::to_owned),
        };
        let replica = entry.metadata.as_deref().map(engenho_replication::describe);
        let was_replicated = matches!(replica, Some(Ok(replica)) if replica.write_set.len() > 1);
        let defaults = Defaults {
            claim: orphans::claim_of(entry),
            class: if was_replicated { "replicated" } else { "sized" },
            size_bytes: entry.size_bytes,
            is_block: fs_type.is_none(),
        };
        let mut binding = self.adopter(request, defaults, Kind::Image).await?;
        let mut former = Vec::new();
        if let Some(volume) = &retained {
            former = self.persistent_volumes_of(name).await?;
            if binding.volume.as_deref().and_then(handle_of) == Some(name) && !former.is_empty() {
                return Ok(binding.rebound(binding.volume_name().unwrap_or_default(), false, Vec::new()));
            }
            check_unused(name, &former)?;
            ensure!(
                volume.metadata.deletion_timestamp.is_none() && volume.is_populated(),
                "the Volume {name} is being created or deleted: see `engenho volume status`"
            );
        }
        // A raw block volume can hold a file system, unless its Volume says otherwise.
        ensure!(
            binding.is_block() == fs_type.is_none() || (binding.is_block() && retained.is_none()),
            "{} cannot use this image: use a claim with the volumeMode {}",
            binding.name,
            volume_mode(fs_type.is_none())
        );
        self.check_storage().await?;
        let old = match binding.claim.metadata.uid {
            Some(_) => self.check_image(VERB, &binding, true).await?,
            None => None,
        };
        let mut notes = Box::pin(self.newer_replicas(entry)).await?;
        let mut replaced = None;
        match &old {
            Some(old) if self.is_lost(old).await? => {
                replaced = Some(Replaced {
                    volume: old.name().to_owned(),
                    may_have_data: false,
                    changed_ns: None,
                });
            }
            Some(_) if !request.may_replace => return Err(refusal(VERB, &binding.name, HAS_DATA)),
            Some(old) => notes.push(format!(
                "the claim's former data is kept: adopt it again, or run \
                 `kubectl delete volumes.storage.engenho.io {}`",
                old.name()
            )),
            None => {}
        }
        if retained.is_none() {
            notes.extend(self.verify_orphan(name, &image).await?);
        }
        let new_name = format!("adopted-{:032x}", fastrand::u128(..));
        self.reserve(&mut binding, &new_name).await?;
        let mut spec = new_spec(&binding, old.as_deref(), &self.node)?;
        let new = if let Some(mut volume) = retained {
            self.release(&former).await?;
            (volume.spec.persistent_volume, volume.spec.claim) = (spec.persistent_volume, spec.claim);
            volume
        } else {
            spec.fs_type = fs_type.filter(|_| !binding.is_block());
            ensure!(
                Parameters::size_for(entry.size_bytes, spec.fs_type.as_deref())? == entry.size_bytes,
                "the image has no valid size for a volume: copy its files out of {}",
                image.display()
            );
            let mut volume = Box::new(Volume::new(&new_name, spec));
            let plan = Box::pin(self.plan_for(lock, entry, image, replaced.take(), &mut notes)).await?;
            let recheck = Box::pin(async { self.check_image(VERB, &binding, true).await.map(drop) });
            Box::pin(self.import(lock, &mut volume, plan, recheck)).await?;
            volume
        };
        let bound = Box::new(successor(&binding, &new));
        Box::pin(self.bind_adopted(&binding, bound, &former)).await?;
        notes.extend(Box::pin(self.end_import(lock, None)).await?);
        if let Some(lost) = replaced {
            notes.extend(Box::pin(self.retire(&lost)).await?);
        }
        Ok(self.conclude(&binding, name, notes).await)
    }

    /// Fails if an orphan is damaged, which the import's new checksums would hide. Returns a note on any doubt.
    async fn verify_orphan(&self, name: &str, image: &Path) -> Result<Option<String>> {
        let store = self.store.clone();
        let volume = name.to_owned();
        match blocking(move || Ok(store.verify(&volume))).await? {
            Ok(Some(0)) => Ok(None),
            Ok(Some(regions)) => Ok(Some(format!(
                "{regions} MiB of the image differ from their checksums where it was last written, as after a crash \
                 or from damage: check the application's data"
            ))),
            Ok(None) => Ok(Some("the image had no checksums, so it was not verified".to_owned())),
            Err(StoreError::Corrupt { offset, .. }) => bail!(
                "the image of {name} differs from its checksums, first at byte {offset}: use another node's replica or \
                 a backup, or run `truncate -s 0 {}` to adopt it as it is",
                image.with_file_name("checksums").display()
            ),
            Err(StoreError::InUse(_)) => bail!("the image of {name} is still open: stop the pods that use it"),
            Err(error) => Err(error).context("failed to verify the image"),
        }
    }

    /// Returns the plan that gives an orphan's image to a new Volume.
    async fn plan_for(
        &self,
        lock: &ImportLock,
        entry: &Entry,
        image: PathBuf,
        replaced: Option<Replaced>,
        notes: &mut Vec<String>,
    ) -> Result<Plan> {
        let name = &entry.volume;
        let metadata = image.metadata()?;
        // Snapshots may depend on the image, and another link may be that of a Volume, so neither may see a write.
        let is_exclusive = entry.snapshots.is_empty() && metadata.nlink() == 1;
        if !is_exclusive {
            self.require_image_space(lock, metadata.blocks() * 512).await?;
            notes.push(format!(
                "the image was copied, because snapshots or other links depend on it: \
                 run `engenho volume delete {name}` when you no longer need them"
            ));
        }
        let build = move |work: &Path| {
            let path = work.join(BLOCK_FILE);
            if is_exclusive {
                fs::hard_link(&image, &path)?;
            } else {
                tree::copy_file(&image, &path)?.sync_all()?;
                tree::compare_files(&image, &path)?;
            }
            Ok(path)
        };
        Ok(Plan {
            build: Box::new(build),
            bytes: entry.used_bytes,
            replaced,
            adopted: is_exclusive.then(|| name.clone()),
        })
    }

    /// Returns a note for each other node whose replica of an orphan has later writes.
    async fn newer_replicas(&self, entry: &Entry) -> Result<Vec<String>> {
        let own_ms = Orphan::of_image(entry).map_or(0, |own| own.changed_ms);
        let is_newer =
            |other: &Orphan| other.name == entry.volume && other.changed_ms.saturating_sub(own_ms) > REPLICA_LAG_MS;
        let mut nodes = self.nodes().await?;
        nodes.retain(|node| node.name_any() != self.node && Notice::of(node).orphans.iter().any(is_newer));
        let note = |node: &Node| {
            format!(
                "node {} has a replica with later writes: run `engenho volume adopt {} --yes` there to use that one",
                node.name_any(),
                entry.volume
            )
        };
        Ok(nodes.iter().map(note).collect())
    }

    async fn adopt_directory(&self, orphan: &LocalVolume, request: &Request<'_>) -> Result<Rebound> {
        let name = &orphan.name;
        match orphan.state {
            VolumeState::Orphaned | VolumeState::Present => {}
            VolumeState::Missing => bail!("the directory of {name} does not exist: mount its disk"),
            VolumeState::Unknown => bail!(
                "{name} may belong to another claim or cluster: wait a minute after the member has started; on a \
                 network file system, create its PersistentVolume yourself"
            ),
        }
        let defaults = Defaults {
            claim: orphan.claim.clone(),
            class: "local-path",
            size_bytes: 1 << 30,
            is_block: false,
        };
        let mut binding = self.adopter(request, defaults, Kind::Directory).await?;
        let node = self.own_node().await?;
        let mut former = Vec::from_iter(self.get::<PersistentVolume>(name).await?.map(|volume| *volume));
        if binding.volume_name() == Some(name) {
            let is_in_place = |old: &PersistentVolume| {
                (is_shared(old) || is_on(old, &node)) && directory_of(old) == Some(&orphan.path)
            };
            if former.iter().any(is_in_place) {
                return Ok(binding.rebound(name, false, Vec::new()));
            }
            former.clear();
        }
        check_unused(name, &former)?;
        ensure!(
            !binding.is_block() && !orphan.path.is_symlink(),
            "a local-path volume needs a directory, and a claim with the volumeMode Filesystem"
        );
        let volume = binding.volume_name().unwrap_or(name).to_owned();
        ensure!(
            crate::claim::is_subdomain(&volume),
            "the claim has an invalid volumeName"
        );
        let mut locks = vec![self.inventory.lock_for_writing(name)?];
        if volume != *name {
            locks.push(self.inventory.lock_for_writing(&volume)?);
        }
        // An imported directory keeps its place and its name.
        let target = if orphan.path.ends_with(name) {
            orphan.path.with_file_name(&volume)
        } else {
            orphan.path.clone()
        };
        let old_path = binding.volume.as_deref().and_then(directory_of).map(Path::to_owned);
        let mut displaced = Vec::from_iter(old_path.into_iter().chain([target.clone()]));
        displaced.dedup();
        displaced.retain(|path| *path != orphan.path && path.symlink_metadata().is_ok());
        let mut notes = Box::pin(self.check_directories(&binding, orphan, &displaced, request.may_replace)).await?;

        self.reserve(&mut binding, &volume).await?;
        self.release(&former).await?;
        let old = binding.volume.as_deref();
        let is_local = old
            .into_iter()
            .chain(&former)
            .any(|old| old.spec.iter().any(|spec| spec.local.is_some()));
        let mut new = directory_volume(&binding, &volume, &target, &node, is_local)?;
        if old.is_some_and(|old| !is_on(old, &node)) {
            // The other machine then keeps its copy for good.
            let hostname = node.labels().get(TOPOLOGY_KEY).cloned().unwrap_or_default();
            new.annotations_mut().insert(MOVED_TO.into(), hostname);
        }
        for path in &displaced {
            notes.extend(self.set_aside(&binding, &volume, path, &node)?);
        }
        // Pods wait while the directory is missing, and a repeated command finds the orphan until it is renamed.
        Box::pin(self.bind_adopted(&binding, new.clone(), &former)).await?;
        if target != orphan.path {
            foundation::file::rename(&orphan.path, &target).context("failed to rename the directory")?;
        }
        self.inventory.register(&new)?;
        if volume != *name {
            self.inventory.unregister(name)?;
        }
        drop(locks);
        Ok(self.conclude(&binding, name, notes).await)
    }

    /// Fails unless the claim's present directories may give way to the orphan. Returns notes on those kept.
    async fn check_directories(
        &self,
        binding: &Binding,
        orphan: &LocalVolume,
        displaced: &[PathBuf],
        may_replace: bool,
    ) -> Result<Vec<String>> {
        let mut holders = self.nodes().await?;
        holders.retain(|node| node.name_any() != self.node && binding.volume.iter().any(|old| is_on(old, node)));
        let mut user = self.inventory.user_of(&orphan.name);
        if !holders.is_empty() || !displaced.is_empty() {
            let pods = self.pods_of(&binding.name).await?;
            let pod = pods.iter().find(|pod| !has_ended(pod));
            let named = pod.map(|pod| format!("pod {}", pod.name_any()));
            user = named
                .or(user)
                .or_else(|| self.inventory.user_of(binding.volume_name()?));
        }
        if let Some(user) = user {
            return Err(refusal(VERB, &binding.name, &in_use(&user)));
        }
        let is_empty = |path: &PathBuf| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
        if !(may_replace || holders.is_empty() && displaced.iter().all(is_empty)) {
            return Err(refusal(VERB, &binding.name, HAS_DATA));
        }
        let note = |node: &Node| format!("the claim's former data is kept on node {}", node.name_any());
        Ok(holders.iter().map(note).collect())
    }

    /// Makes the directory of the PersistentVolume `volume` an orphan with a new name, or removes it if it is empty.
    fn set_aside(&self, binding: &Binding, volume: &str, path: &Path, node: &Node) -> Result<Option<String>> {
        let name = new_volume_name();
        let mut kept = path.to_owned();
        if path.ends_with(volume) {
            if fs::remove_dir(path).is_ok() {
                return Ok(None);
            }
            kept.set_file_name(&name);
            foundation::file::rename(path, &kept).with_context(|| format!("failed to rename {}", path.display()))?;
        }
        self.inventory
            .register(&*directory_volume(binding, &name, &kept, node, false)?)?;
        Ok(Some(format!(
            "the claim's former data is kept in {}: adopt it again, or run `engenho volume delete {name}`",
            kept.display()
        )))
    }

    /// Binds the claim. A retained volume stays one.
    async fn bind_adopted(
        &self,
        binding: &Binding,
        mut new: Box<PersistentVolume>,
        former: &[PersistentVolume],
    ) -> Result<()> {
        if !former.is_empty() {
            new.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some("Retain".to_owned());
        }
        let bound = Box::pin(self.bind(binding, new)).await;
        bound.context("failed to bind the claim: repeat the command")
    }

    async fn conclude(&self, binding: &Binding, orphan: &str, notes: Vec<String>) -> Rebound {
        let message = format!("Adopted the data of {orphan} on node {}", self.node);
        self.record_event(binding, "VolumeAdopted", &message).await;
        binding.rebound(binding.volume_name().unwrap_or_default(), true, notes)
    }
}

/// Fails if one of a volume's PersistentVolumes has a claim, or is about to delete the data.
fn check_unused(name: &str, persistent_volumes: &[PersistentVolume]) -> Result<()> {
    match persistent_volumes.iter().find(|volume| !is_retained(volume)) {
        None => Ok(()),
        Some(volume) => Err(foundation::failure::refused(format!(
            "refusing to adopt {name}, which is not orphaned or retained: see `kubectl get pv {}`",
            volume.name_any()
        ))),
    }
}

fn usable_image(entry: &Entry) -> Result<PathBuf> {
    let name = &entry.volume;
    let image = entry.image.clone();
    let image = image.with_context(|| format!("only snapshots are left of {name}: use another node's replica"))?;
    if let Some(problem) = &entry.problem {
        bail!("the image of {name} is not usable ({problem}): use another node's replica, or a backup");
    }
    ensure!(
        !orphans::is_incomplete(entry),
        "the image of {name} was being resynced, and is incomplete: use another node's replica, or a backup"
    );
    Ok(image)
}

/// Returns the file system that an image begins with.
fn file_system_of(image: &Path) -> Result<Option<&'static str>> {
    let mut block = [0; EXT4_MAGIC_OFFSET + 2];
    File::open(image)?.read_exact(&mut block)?;
    Ok(if block.starts_with(b"XFSB") {
        Some("xfs")
    } else {
        block.ends_with(&[0x53, 0xef]).then_some("ext4")
    })
}
