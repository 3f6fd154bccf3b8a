//! The store's part in keeping a second copy of each imported image: its inventory, and the making and removal of a copy.
//!
//! The copies that stem from an import share a *lineage*, a random number. A removal from the cluster leaves a tombstone
//! for that number, so it needs no clock, and never applies to a later import of the same image.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::gc::Disk;
use crate::images::Images;
use crate::irreplaceable::references;
use crate::pull;
use crate::reference::Reference;
use crate::store::records::{Image, Origin, Purpose, Records};

/// Maximum size of the images in an inventory, which must fit into one frame.
const INVENTORY_BYTES_MAX: usize = 384 << 10;
/// Upper bound of the encoded size of an entry without its references.
const ENTRY_BYTES: usize = 200;
/// Maximum number of tombstones, and of declined images. The oldest tombstone goes first.
const LISTED_MAX: usize = 256;
/// Estimated disk space of an image with its unpacked layers, as a multiple of its size.
const UNPACKED_FACTOR: u64 = 4;
/// Part of the disk that a second copy leaves free. The kubelet collects images and evicts pods below 15 %.
const FREE_PERCENT_MIN: u64 = 20;

/// The imported images of one member, and its copies of those that others imported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The images by ID.
    pub images: BTreeMap<Digest, InventoryEntry>,
    /// The IDs and lineages of the images that were removed from the cluster on this member.
    pub tombstones: BTreeSet<(Digest, u64)>,
    /// The images of which this member takes no copy for now.
    pub declined: BTreeSet<Digest>,
}

impl Inventory {
    /// Parses another member's answer.
    pub fn decode(answer: &[u8]) -> Option<Self> {
        serde_json::from_slice(answer).ok()
    }
}

/// One image in an [`Inventory`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InventoryEntry {
    /// Its fully qualified current tags and repo digests.
    pub references: BTreeSet<String>,
    /// Size as transferred.
    pub bytes: u64,
    /// True if it was imported on this member.
    pub is_imported: bool,
    /// True if a control member imported it under one of its current tags.
    pub is_vouched: bool,
    /// The reason why the member has it, unless it was imported there.
    pub purpose: Purpose,
    /// `None` until the member has adopted one.
    pub lineage: Option<u64>,
}

/// A value that stays equal while the store's [`Inventory`] does, and is much cheaper to get.
pub struct InventoryVersion {
    records: Arc<Records>,
    declined: BTreeSet<Digest>,
}

impl PartialEq for InventoryVersion {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.records, &other.records) && self.declined == other.declined
    }
}

/// The decisions about second copies that are not stored.
#[derive(Default)]
pub(crate) struct CopyDecisions {
    /// The images that garbage collection keeps as one of two copies.
    pub kept: BTreeSet<Digest>,
    /// The time until which each image is declined.
    declined: BTreeMap<Digest, Instant>,
}

fn is_imported(image: &Image) -> bool {
    image.origins.values().any(|origin| *origin == Origin::Import)
}

fn entry(records: &Records, image: &Image) -> Option<InventoryEntry> {
    let changes = image.names.iter().filter_map(|name| records.tags.get(name));
    let imports = Vec::from_iter(changes.filter(|latest| latest.change.is_import && latest.build.is(image)));
    if !is_imported(image) && imports.is_empty() && image.lineage.is_none() {
        return None;
    }
    let references = BTreeSet::from_iter(references(records, image).cloned());
    (!references.is_empty()).then(|| InventoryEntry {
        references,
        bytes: image.size,
        is_imported: is_imported(image),
        is_vouched: imports.iter().any(|latest| !latest.change.is_untrusted),
        purpose: image.purpose,
        lineage: image.lineage,
    })
}

/// Returns true if the disk can take `needed_bytes` without coming closer to the kubelet's thresholds than it may.
fn has_room(disk: &Disk, needed_bytes: u64) -> bool {
    let is_negligible = needed_bytes <= disk.available / 100;
    is_negligible || disk.available.saturating_sub(needed_bytes) >= disk.capacity / 100 * FREE_PERCENT_MIN
}

impl Images {
    /// Returns this member's inventory. If that is too large, the oldest images are left out.
    pub fn inventory(&self) -> Inventory {
        let records = self.0.store.records();
        let entries = records
            .images
            .values()
            .filter_map(|image| Some((image, entry(&records, image)?)));
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|(image, _)| Reverse(image.added_secs));
        let mut bytes = 0;
        entries.retain(|(_, entry)| {
            bytes += ENTRY_BYTES + entry.references.iter().map(|text| text.len() + 3).sum::<usize>();
            bytes <= INVENTORY_BYTES_MAX
        });
        Inventory {
            images: entries.into_iter().map(|(image, it)| (image.id.clone(), it)).collect(),
            tombstones: records.tombstones.iter().cloned().collect(),
            declined: self.declined(),
        }
    }

    /// Returns the version of the inventory.
    pub fn inventory_version(&self) -> InventoryVersion {
        InventoryVersion {
            records: self.0.store.records(),
            declined: self.declined(),
        }
    }

    fn declined(&self) -> BTreeSet<Digest> {
        let declined = &mut self.0.second_copies.lock().declined;
        declined.retain(|_, until| Instant::now() < *until);
        declined.keys().take(LISTED_MAX).cloned().collect()
    }

    /// Returns true if this member knows that a control member imported the image `id` under a fully qualified tag.
    pub fn is_vouched(&self, tag: &str, id: &Digest) -> bool {
        self.0.store.records().tags.get(tag).is_some_and(|latest| {
            latest.change.is_import && !latest.change.is_untrusted && latest.build.id.as_ref() == Some(id)
        })
    }

    /// Sets the images that garbage collection keeps, although their importer has them too.
    pub fn keep_second_copies(&self, ids: BTreeSet<Digest>) {
        self.0.second_copies.lock().kept = ids;
    }

    /// Tells the other members to keep the second copy of an image elsewhere for some time.
    pub fn decline(&self, id: Digest, time: Duration) {
        self.0.second_copies.lock().declined.insert(id, Instant::now() + time);
    }

    /// Returns true if the disk and the store's quota have room for the second copy of an image of this size.
    pub async fn has_room_for(&self, bytes: u64, quota_bytes: Option<u64>) -> Result<bool, ContentError> {
        let store = self.0.store.clone();
        let disk = blocking(move |_| Disk::of(store.dir())).await?;
        let needed_bytes = bytes.saturating_mul(UNPACKED_FACTOR);
        let total_bytes = self.usage().bytes.saturating_add(needed_bytes);
        Ok(has_room(&disk, needed_bytes) && quota_bytes.is_none_or(|quota| total_bytes <= quota))
    }

    /// Fetches the image `id` from other members under each of the references that means it. Never contacts a registry.
    ///
    /// The copy is open to the same pods as the members' image. It gets a tag only on the word of a control member.
    pub fn make_second_copy<'a>(
        &'a self,
        id: &'a Digest,
        references: &'a BTreeSet<String>,
        lineage: u64,
    ) -> BoxFuture<'a, Result<(), ContentError>> {
        Box::pin(async move {
            let mut references = Vec::from_iter(references.iter().filter_map(|text| text.parse::<Reference>().ok()));
            // A tag brings its repo digest.
            references.sort_by_key(|reference| reference.to_string().contains('@'));
            for reference in references {
                if self.offer(&reference).is_some_and(|image| image.id == *id) {
                    continue;
                }
                if let Some(resolution) = self.0.resolve_second_copy(&reference, id, lineage).await {
                    pull::from_members(self.0.clone(), reference, resolution).await?;
                }
            }
            // A private image with this ID is no copy that others can use.
            let records = self.0.store.records();
            match records
                .images
                .get(id)
                .is_some_and(|image| entry(&records, image).is_some())
            {
                true => Ok(()),
                false => Err(ContentError::NotPresent(id.to_string())),
            }
        })
    }

    /// Sets the lineage of an image, if it is stored.
    pub async fn set_lineage(&self, id: Digest, lineage: u64) -> Result<(), ContentError> {
        self.amend(id, move |image| image.lineage = Some(lineage)).await
    }

    /// Records that an operator asked for this member's copy of an image, so that only a removal here takes it away.
    pub async fn mark_requested(&self, id: Digest) -> Result<(), ContentError> {
        self.amend(id, |image| image.purpose = Purpose::Requested).await
    }

    async fn amend(&self, id: Digest, change: impl FnOnce(&mut Image) + Send + 'static) -> Result<(), ContentError> {
        let store = self.0.store.clone();
        blocking(move |_| {
            store.change(|records| {
                if let Some(image) = records.images.get_mut(&id) {
                    change(Arc::make_mut(image));
                }
            })
        })
        .await
    }

    /// Records that an operator removed an image from the cluster, with the lineages that its copies have.
    pub async fn add_tombstones(&self, id: Digest, lineages: BTreeSet<u64>) -> Result<(), ContentError> {
        let store = self.0.store.clone();
        blocking(move |_| {
            store.change(|records| {
                let tombstones = &mut records.tombstones;
                tombstones.extend(lineages.into_iter().map(|lineage| (id.clone(), lineage)));
                tombstones.drain(..tombstones.len().saturating_sub(LISTED_MAX));
            })
        })
        .await
    }

    /// Removes this member's copy of an image with a tombstone, unless it was imported, pulled or pinned here.
    pub async fn remove_copy(&self, id: &Digest, lineage: u64) -> Result<(), ContentError> {
        let image = self.0.store.records().images.get(id).cloned();
        let is_copy = |image: &Arc<Image>| {
            image.lineage == Some(lineage)
                && image.purpose != Purpose::Requested
                && !image.pinned
                && image.origins.values().all(|origin| *origin == Origin::Peer)
        };
        self.remove_unchanged(Vec::from_iter(image.filter(is_copy)))
            .await
            .map(drop)
    }

    /// Returns true if this member has the image of a reference only as a second copy.
    pub(crate) fn is_second_copy(&self, reference: &Reference) -> bool {
        let image = self.offer(reference);
        image.is_some_and(|image| image.purpose == Purpose::SecondCopy && !is_imported(&image))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_copy_leaves_a_fifth_of_the_disk_free_unless_it_is_negligible() {
        let room = |available, needed| {
            let capacity = 10_000;
            has_room(&Disk { capacity, available }, needed)
        };
        assert!(room(5_000, 3_000) && !room(5_000, 3_001));
        assert!(room(1_000, 10) && !room(1_000, 11));
    }
}
