//! Image garbage collection. [`choose`] selects images and is pure; [`remove`] deletes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use foundation::ordered::Order;

use crate::digest::Digest;
use crate::error::ContentError;
use crate::store::Store;
use crate::store::records::{Image, Records};

/// Image garbage collection policy: thresholds, quota and minimum age.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GcPolicy {
    /// Usage of the whole file system, in percent, at which garbage collection starts.
    pub high_percent: u8,
    /// Usage of the file system, in percent, that garbage collection aims for.
    pub low_percent: u8,
    /// Free bytes that satisfy both thresholds, however large the file system is.
    pub enough_free_bytes: Option<u64>,
    /// Optional quota of the store in bytes, counting blobs and unpacked layers.
    pub bytes_max: Option<u64>,
    /// Minimum time that an image is kept after it was added, or last sent to another member.
    pub age_min: Duration,
}

impl Default for GcPolicy {
    /// Returns the kubelet's defaults.
    fn default() -> GcPolicy {
        GcPolicy {
            high_percent: 85,
            low_percent: 80,
            enough_free_bytes: None,
            bytes_max: None,
            age_min: Duration::from_secs(120),
        }
    }
}

/// Disk usage of images.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of blobs and unpacked layers.
    pub bytes: u64,
    /// Number of inodes.
    pub inodes: u64,
}

/// Result of a garbage collection run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GcResult {
    /// The removed images.
    pub images: Vec<Arc<Image>>,
    /// Bytes freed.
    pub bytes: u64,
    /// Bytes that could not be freed because all remaining images are protected.
    pub missing_bytes: u64,
}

/// Capacity and free space of the store's file system, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Disk {
    pub(crate) capacity: u64,
    pub(crate) available: u64,
}

impl Disk {
    pub(crate) fn of(folder: &Path) -> Result<Disk, ContentError> {
        let disk = rustix::fs::statvfs(folder)
            .map_err(|error| ContentError::io("failed to get file system usage of", folder, error))?;
        Ok(Disk {
            capacity: disk.f_blocks.saturating_mul(disk.f_frsize),
            available: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }
}

/// Returns the disk usage of all images.
pub(crate) fn usage(records: &Records) -> Usage {
    let blobs = records.needed_blobs();
    let layers = records.layers.values();
    Usage {
        bytes: blobs
            .values()
            .chain(layers.clone().map(|layer| &layer.bytes))
            .fold(0, |sum, bytes| sum.saturating_add(*bytes)),
        inodes: layers.fold(blobs.len() as u64, |sum, layer| sum.saturating_add(layer.inodes)),
    }
}

/// Returns the number of bytes that must be freed to satisfy `policy`.
fn bytes_to_free(disk: &Disk, usage: Usage, policy: &GcPolicy) -> u64 {
    let used = disk.capacity.saturating_sub(disk.available);
    let percent = |percent: u8| (u128::from(disk.capacity) * u128::from(percent) / 100) as u64;
    let by_disk = match used >= percent(policy.high_percent) {
        true => used.saturating_sub(percent(policy.low_percent)),
        false => 0,
    };
    let shortfall = policy
        .enough_free_bytes
        .map_or(u64::MAX, |enough| enough.saturating_sub(disk.available));
    let by_store = policy.bytes_max.map_or(0, |max| usage.bytes.saturating_sub(max));
    by_disk.min(shortfall).max(by_store)
}

/// Selects images to remove, least recently used first, until enough space is freed. `held` has the numbers of the
/// layer directories that containers use.
pub(crate) fn choose(
    records: &Records,
    in_use: &BTreeSet<Digest>,
    held: &BTreeSet<u64>,
    disk: &Disk,
    policy: &GcPolicy,
    now_secs: u64,
) -> GcResult {
    let wanted = bytes_to_free(disk, usage(records), policy);
    // Reference count of each blob and layer. Its space is freed with the last image that needs it.
    let mut needs: BTreeMap<&Digest, usize> = BTreeMap::new();
    for image in records.images.values() {
        for part in parts(records, image).keys() {
            *needs.entry(part).or_default() += 1;
        }
    }
    let is_held = |image: &Image| {
        let mut folders = image
            .chain()
            .filter_map(|chain_id| Some(records.layers.get(chain_id)?.folder));
        // Only the top layer counts, because lower layers are shared with other images.
        folders.next_back().is_some_and(|folder| held.contains(&folder))
    };
    let mut candidates: Vec<&Arc<Image>> = records
        .images
        .values()
        .filter(|image| !image.pinned && !in_use.contains(&image.id) && !is_held(image))
        .filter(|image| image.added_secs.saturating_add(policy.age_min.as_secs()) <= now_secs)
        .collect();
    candidates.order_by_key(|image| (image.used_secs, image.added_secs));

    let mut collected = GcResult::default();
    for image in candidates {
        if collected.bytes >= wanted {
            break;
        }
        for (part, bytes) in parts(records, image) {
            if let Some(count) = needs.get_mut(part) {
                *count -= 1;
                if *count == 0 {
                    collected.bytes = collected.bytes.saturating_add(bytes);
                }
            }
        }
        collected.images.push(image.clone());
    }
    collected.missing_bytes = wanted.saturating_sub(collected.bytes);
    collected
}

/// Returns the blobs and unpacked layers of an image with their sizes. A repeated layer counts once.
fn parts<'a>(records: &'a Records, image: &'a Image) -> BTreeMap<&'a Digest, u64> {
    let layers = image
        .chain()
        .filter_map(|chain_id| Some((chain_id, records.layers.get(chain_id)?.bytes)));
    let mut parts: BTreeMap<&Digest, u64> = image.blobs().collect();
    for (chain_id, bytes) in layers {
        // For an uncompressed bottom layer, the blob digest equals the chain ID.
        *parts.entry(chain_id).or_default() += bytes;
    }
    parts
}

/// Removes images, and the blobs and layers that no other image needs.
pub(crate) fn remove(store: &Store, ids: &[Digest]) -> Result<(), ContentError> {
    let removed: Vec<Arc<Image>> =
        store.change(|records| ids.iter().filter_map(|id| records.images.remove(id)).collect())?;
    let blobs: Vec<Digest> = removed
        .iter()
        .flat_map(|image| image.blobs().map(|(digest, _)| digest.clone()))
        .collect();
    let layers: Vec<Digest> = removed.iter().flat_map(|image| image.chain().cloned()).collect();
    for image in &removed {
        tracing::info!(id = %image.id, names = %Vec::from_iter(image.names.iter().cloned()).join(","), "removed image");
    }
    store.remove_blobs(&blobs);
    match layers.is_empty() {
        true => Ok(()),
        false => store.remove_layers(&layers),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::records::UnpackedLayer;
    use crate::store::records::tests::image;

    /// Builds records from (layers, name, last use). Every layer is unpacked to 1000 bytes.
    fn records(images: &[(&[&str], &str, u64)]) -> Records {
        let mut records = Records::default();
        for (layers, name, used_secs) in images {
            let image = records.add(Image {
                used_secs: *used_secs,
                ..image(layers, &[name])
            });
            for chain_id in image.chain() {
                let layer = UnpackedLayer {
                    folder: records.layers.len() as u64 + 1,
                    bytes: 1000,
                    inodes: 10,
                    boot: None,
                    userxattr: None,
                };
                records.layers.entry(chain_id.clone()).or_insert(layer);
            }
        }
        records
    }

    fn policy(bytes_max: u64) -> GcPolicy {
        GcPolicy {
            bytes_max: Some(bytes_max),
            age_min: Duration::ZERO,
            ..GcPolicy::default()
        }
    }

    const ROOMY: Disk = Disk {
        capacity: 100_000,
        available: 90_000,
    };

    fn names(collected: &GcResult) -> Vec<&str> {
        let names = collected.images.iter().filter_map(|image| image.names.first());
        names
            .filter_map(|name| name.strip_prefix("docker.io/library/")?.strip_suffix(":latest"))
            .collect()
    }

    #[test]
    fn bytes_to_free_follows_thresholds_and_quota() {
        let free = |available: u64, bytes: u64, bytes_max: Option<u64>| {
            let disk = Disk {
                capacity: 1000,
                available,
            };
            let policy = GcPolicy {
                bytes_max,
                ..GcPolicy::default()
            };
            bytes_to_free(&disk, Usage { bytes, inodes: 0 }, &policy)
        };
        assert_eq!(free(151, 500, None), 0);
        assert_eq!(free(150, 500, None), 50);
        assert_eq!(free(0, 500, Some(100)), 400);
        assert_eq!(free(500, 90, Some(100)), 0);
    }

    #[test]
    fn enough_free_space_overrides_the_thresholds_but_not_the_quota() {
        let policy = GcPolicy {
            enough_free_bytes: Some(40),
            ..policy(100)
        };
        let free = |capacity, available, bytes| {
            bytes_to_free(&Disk { capacity, available }, Usage { bytes, inodes: 0 }, &policy)
        };
        assert_eq!(free(1000, 40, 100), 0);
        assert_eq!(free(1000, 30, 100), 10);
        assert_eq!(free(1000, 40, 107), 7);
        // On a small disk, the percentages ask for less.
        assert_eq!(free(100, 30, 50), 0);
        assert_eq!(free(100, 15, 50), 5);
    }

    #[test]
    fn least_recently_used_image_is_chosen_first() {
        let records = records(&[(&["a"], "old", 1), (&["b"], "older", 0), (&["c"], "new", 2)]);
        let choose = |bytes_max: u64, in_use: &BTreeSet<Digest>, held: &BTreeSet<u64>| {
            choose(&records, in_use, held, &ROOMY, &policy(bytes_max), 100)
        };
        let (all, none) = (usage(&records).bytes, BTreeSet::new());
        assert_eq!(names(&choose(all, &none, &BTreeSet::new())), [""; 0]);
        assert_eq!(names(&choose(all - 1, &none, &BTreeSet::new())), ["older"]);
        assert_eq!(names(&choose(all - 1200, &none, &BTreeSet::new())), ["older", "old"]);
        let older = BTreeSet::from([records.find("older").unwrap().id.clone()]);
        assert_eq!(names(&choose(all - 1, &older, &BTreeSet::new())), ["old"]);
        let old = records.layers[records.find("old").unwrap().chain().next().unwrap()].folder;
        let collected = choose(0, &older, &BTreeSet::from([old]));
        assert_eq!(names(&collected), ["new"]);
        assert!(collected.missing_bytes > 0);
    }

    #[test]
    fn shared_layers_do_not_count_as_freed() {
        let mut records = records(&[(&["base", "a"], "a", 0), (&["base", "b"], "b", 1)]);
        let choose = |records: &Records, now_secs: u64| {
            let age_min = Duration::from_secs(50);
            let policy = GcPolicy { age_min, ..policy(0) };
            choose(records, &BTreeSet::new(), &BTreeSet::new(), &ROOMY, &policy, now_secs)
        };
        let both = choose(&records, 100);
        assert_eq!((both.images.len(), both.bytes), (2, usage(&records).bytes));
        assert_eq!(
            choose(&records, 49).images.len(),
            0,
            "images below the minimum age are kept"
        );
        records.pin(&BTreeSet::from(["docker.io/library/b:latest".to_owned()]));
        let one = choose(&records, 100);
        // Frees the image's own layer (blob and unpacked), its config and its manifest.
        assert_eq!((names(&one), one.bytes), (vec!["a"], 100 + 1000 + 10 + 10));
    }

    fn some_layers() -> impl Strategy<Value = Vec<&'static str>> {
        proptest::collection::vec(prop::sample::select(vec!["a", "b", "c", "d", "e"]), 1..4)
    }

    proptest! {
        #[test]
        fn image_in_use_is_never_chosen(
            images in proptest::collection::vec((some_layers(), 0..9_u64, any::<bool>()), 0..8),
            bytes_max in 0..9000_u64,
        ) {
            let given: Vec<(&[&str], &str, u64)> =
                images.iter().map(|(layers, used, _)| (layers.as_slice(), "x", *used)).collect();
            let records = records(&given);
            let needed = images.iter().filter(|(.., needed)| *needed);
            let in_use: BTreeSet<Digest> = needed.map(|(layers, ..)| image(layers, &["x"]).id).collect();
            let collected = choose(&records, &in_use, &BTreeSet::new(), &ROOMY, &policy(bytes_max), 100);
            prop_assert!(collected.images.iter().all(|image| !in_use.contains(&image.id)));
            // The remaining usage is the original usage minus the bytes reported as freed.
            let mut left = records.clone();
            for image in &collected.images {
                left.images.remove(&image.id);
            }
            let needed: BTreeSet<Digest> = left.needed_layers().into_iter().cloned().collect();
            left.layers.retain(|chain_id, _| needed.contains(chain_id));
            prop_assert_eq!(usage(&left).bytes + collected.bytes, usage(&records).bytes);
            prop_assert!(collected.missing_bytes == 0 || usage(&left).bytes > bytes_max);
        }
    }
}
