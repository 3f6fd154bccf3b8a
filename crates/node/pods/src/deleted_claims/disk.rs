//! The kept directories and images on this node's disks. Everything here blocks.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use engenho_kubelet::{DiskCharges, Signal, Thresholds};
use engenho_mounts::local_path::{Inventory, VolumeState, used_bytes};
use engenho_replica_store::Store;
use engenho_volume_api::{DeletedClaim, KeptCopy};
use tokio_util::sync::CancellationToken;

use super::plan::{self, Disk, LiveData};

/// Time for which the size of an image is remembered. It changes with a resync, or when a snapshot is deleted.
const IMAGE_SIZE_AGE_MAX: Duration = Duration::from_secs(30);
/// Time for a file system to show the space of erased data as free.
const SETTLING: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Size {
    used_bytes: u64,
    snapshot_bytes: u64,
    measured: Instant,
}

/// Measures and erases kept data.
pub(super) struct Keeper {
    inventory: Inventory,
    /// Root of the replica store.
    images: PathBuf,
    thresholds: Thresholds,
    /// The size of each entry that was present at the last pass.
    sizes: BTreeMap<String, Size>,
    last_erased: Option<Instant>,
    /// Cancelled once the inventory knows which directories are kept.
    marked: CancellationToken,
    /// The claims whose data stayed at the last pass, although its disk is nearly full.
    pub spared: Vec<String>,
}

fn device_of(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.dev())
}

fn read_disk(path: &Path, thresholds: &Thresholds) -> Option<Disk> {
    let status = rustix::fs::statvfs(path).ok()?;
    let total_bytes = status.f_blocks.saturating_mul(status.f_frsize);
    let threshold = |signal| thresholds.highest(signal, total_bytes);
    Some(Disk {
        total_bytes,
        threshold_bytes: threshold(Signal::NodefsAvailable).max(threshold(Signal::ImagefsAvailable)),
        available_bytes: status.f_bavail.saturating_mul(status.f_frsize),
        total_inodes: status.f_files,
        available_inodes: status.f_favail,
    })
}

impl Keeper {
    pub(crate) fn new(
        inventory: Inventory,
        images: PathBuf,
        thresholds: Thresholds,
        marked: CancellationToken,
    ) -> Self {
        Self {
            inventory,
            images,
            thresholds,
            sizes: BTreeMap::new(),
            last_erased: None,
            marked,
            spared: Vec::new(),
        }
    }

    /// Erases a directory if that is due. Returns the report, and the path of data that is present.
    ///
    /// The path to erase comes from this node's own record, which must also show that the PersistentVolume is gone.
    fn visit(&self, deleted: &DeletedClaim) -> (KeptCopy, Option<PathBuf>) {
        let name = deleted.name();
        let mut copy = KeptCopy::default();
        let Some(path) = &deleted.spec.path else {
            let directory = self.images.join(name);
            return (copy, directory.join("replica").exists().then_some(directory));
        };
        let Some(volume) = self.inventory.recorded(name) else {
            copy.is_absent = matches!(Path::new(path).try_exists(), Ok(false));
            return (copy, None);
        };
        if deleted.is_erasing() && volume.state == VolumeState::Orphaned {
            match self.inventory.delete(&volume) {
                Ok(()) => {
                    tracing::info!(
                        volume = name,
                        claim = deleted.title(),
                        "erased the data of a deleted claim"
                    );
                    copy.is_absent = true;
                    return (copy, None);
                }
                Err(error) => copy.problem = Some(format!("{:.500}", error.to_string())),
            }
        }
        (copy, (volume.state != VolumeState::Missing).then_some(volume.path))
    }

    /// Returns the report on each entry. `shared` names the kept directories that all nodes see. Another node may be in
    /// charge of them, but they are no orphans here either.
    pub(crate) fn pass(
        &mut self,
        own: &[Arc<DeletedClaim>],
        shared: &[String],
        charges_of: &dyn Fn(&Path) -> Option<DiskCharges>,
    ) -> Vec<KeptCopy> {
        let mut names = BTreeSet::from_iter(own.iter().map(|deleted| deleted.name()));
        names.extend(shared.iter().map(String::as_str));
        if let Err(error) = self.inventory.set_kept(&names) {
            tracing::debug!(%error, "failed to mark the volumes of deleted claims");
        }
        self.marked.cancel();
        let store = Store::new(&self.images);
        let volumes = LazyCell::new(|| store.account().map(|account| account.volumes).unwrap_or_default());
        let snapshot_bytes = |name: &str| {
            let usage = volumes.iter().find(|usage| usage.volume == name);
            usage.map_or(0, |usage| usage.snapshot_bytes)
        };
        let images_device = device_of(&self.images);
        let mut copies = Vec::new();
        let mut sizes = BTreeMap::new();
        let mut by_device: BTreeMap<u64, (PathBuf, Vec<usize>)> = BTreeMap::new();
        for (index, deleted) in own.iter().enumerate() {
            let (mut copy, path) = self.visit(deleted);
            if let Some((device, path)) = path.and_then(|path| Some((device_of(&path)?, path))) {
                let known = self.sizes.get(deleted.name()).copied();
                let known =
                    known.filter(|size| deleted.spec.path.is_some() || size.measured.elapsed() < IMAGE_SIZE_AGE_MAX);
                let size = known.unwrap_or_else(|| Size {
                    used_bytes: used_bytes(&path).unwrap_or(0),
                    snapshot_bytes: snapshot_bytes(deleted.name()),
                    measured: Instant::now(),
                });
                sizes.insert(deleted.name().to_owned(), size);
                copy.is_present = true;
                copy.used_bytes = size.used_bytes;
                copy.snapshot_bytes = size.snapshot_bytes;
                copy.is_beside_images = images_device == Some(device);
                if copy.problem.is_none() {
                    by_device.entry(device).or_insert((path, Vec::new())).1.push(index);
                }
            }
            copies.push(copy);
        }
        if self.sizes.keys().any(|name| !sizes.contains_key(name)) {
            self.last_erased = Some(Instant::now());
        }
        self.sizes = sizes;
        if self.last_erased.is_some_and(|at| at.elapsed() < SETTLING) {
            return copies;
        }
        self.spared.clear();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        for (device, (path, indexes)) in by_device {
            let Some(mut disk) = read_disk(&path, &self.thresholds) else {
                continue;
            };
            let Some(charges) = charges_of(&path) else {
                continue;
            };
            disk.available_bytes += charges.reservation_bytes;
            let entries = Vec::from_iter(indexes.iter().map(|&index| (&*own[index], copies[index].used_bytes)));
            if plan::choose(disk, &entries).is_empty() {
                continue;
            }
            let mut live = LiveData {
                by_namespace: charges.by_namespace,
                free_bytes: charges.free_bytes,
            };
            if images_device == Some(device) {
                for usage in volumes.iter().filter(|usage| !names.contains(usage.volume.as_str())) {
                    let namespace = usage.label.as_ref().map(|label| label.namespace.clone());
                    let bytes = usage.data_bytes + usage.snapshot_bytes + usage.temporary_bytes;
                    *live.by_namespace.entry(namespace.unwrap_or_default()).or_default() += bytes;
                }
            }
            let choice = plan::give_way(disk, &live, &entries, now);
            self.spared
                .extend(choice.spared.iter().map(|index| entries[*index].0.title()));
            for chosen in choice.yielding {
                copies[indexes[chosen]].must_yield = true;
            }
        }
        copies
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn directory_is_erased_only_when_the_leader_says_so_and_it_has_no_persistent_volume() {
        let home = tempfile::tempdir().unwrap();
        let inventory = Inventory::new(home.path(), &home.path().join("saved"));
        let path = home.path().join("pvc-kept");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("file"), [1; 8192]).unwrap();
        let marked = CancellationToken::new();
        let images = home.path().join("images");
        let mut keeper = Keeper::new(inventory.clone(), images, Thresholds::default(), marked.clone());
        assert!(!marked.is_cancelled());
        let mut pass = |state: &str, missed: Option<u64>| {
            let record = inventory.journal_file("pvc-kept").with_extension("json");
            fs::create_dir_all(record.parent().unwrap()).unwrap();
            fs::write(
                record,
                json!({"path": path, "isDeleted": false, "missedUnixS": missed}).to_string(),
            )
            .unwrap();
            let deleted = json!({"metadata": {"name": "pvc-kept"}, "spec": {"path": path}, "status": {"state": state}});
            keeper
                .pass(&[Arc::new(from_value(deleted).unwrap())], &[], &|_| None)
                .remove(0)
        };
        assert!(pass("Kept", Some(1)).used_bytes > 0 && inventory.is_kept("pvc-kept"));
        assert!(marked.is_cancelled());
        assert!(pass("Erasing", None).is_present && path.exists());
        assert!(pass("Erasing", Some(1)).is_absent && !path.exists());
        keeper.pass(&[], &["pvc-shared".to_owned()], &|_| None);
        assert!(!inventory.is_kept("pvc-kept") && inventory.is_kept("pvc-shared"));
    }
}
