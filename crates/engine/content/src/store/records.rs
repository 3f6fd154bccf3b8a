//! Image records: the metadata of stored images and unpacked layers. Pure; [`Store`](super::Store) does the I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foundation::ordered::Order;
use serde::{Deserialize, Serialize};

use crate::digest::{Digest, is_lower_hex};
use crate::manifest::Layer;
use crate::reference::Reference;
use crate::tags::TagRecord;

/// Minimum length of an abbreviated image ID, which is the length that tools print.
const SHORT_ID_DIGITS_MIN: usize = 12;
/// Granularity of the recorded last use. Each update copies all records, so updates are rare.
const USE_RECORDED_EVERY_SECS: u64 = 600;
/// Maximum number of records of tags that name no stored image.
const ABSENT_TAGS_MAX: usize = 1024;
/// Maximum number of namespaces that are recorded for an image. Further ones ask the registry at each start.
const NAMESPACES_MAX: usize = 1024;

/// An image in the store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// The image ID: the digest of its config, which does not depend on where the image came from.
    pub id: Digest,
    /// Digest of the image manifest.
    pub manifest: Digest,
    /// Repo tags, such as `docker.io/library/busybox:latest`.
    pub names: BTreeSet<String>,
    /// Repo digests, such as `docker.io/library/busybox@sha256:HEX`.
    pub digests: BTreeSet<String>,
    /// Size in bytes as transferred, which is usually compressed.
    pub size: u64,
    /// The `User` of the image config: `nginx`, `1000:1000`, or empty for root.
    pub user: String,
    /// True if [`collect`](crate::Images::collect) must keep the image.
    #[serde(default)]
    pub pinned: bool,
    /// True if the image was only ever pulled with pod credentials. Other members cannot get such an image by name.
    /// Records that predate this field count as private.
    #[serde(default = "unknown_origin")]
    pub private: bool,
    /// True if the image came from another cluster's runtime, and nobody has shown that it needs no credentials. Members
    /// share it, with this mark.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// The namespaces whose pods may use the image, unless it [is open](Image::is_open).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub namespaces: BTreeSet<String>,
    /// Unix time in seconds at which the image was added.
    pub added_secs: u64,
    /// Unix time in seconds of the last use, accurate to ten minutes.
    pub used_secs: u64,
    /// The manifests and indexes that resolved to this image, with their sizes.
    pub(crate) documents: BTreeMap<Digest, u64>,
    /// Size of the config in bytes.
    pub(crate) config_size: u64,
    /// The layers, bottom first.
    pub(crate) layers: Vec<Layer>,
    /// Origin of each tag and repo digest. It is unknown for those that an older build recorded.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) origins: BTreeMap<String, Origin>,
    /// Unix time in seconds until which release 0.4.0 keeps an image from another cluster. Only that release reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reserved_secs: Option<u64>,
    /// The reason why the member has an image that it did not import.
    #[serde(default, skip_serializing_if = "Purpose::is_cache")]
    pub(crate) purpose: Purpose,
    /// The number that the copies of one import share. See [`crate::Inventory`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lineage: Option<u64>,
}

/// The reason why a member has an image that it did not import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// A pod needed it.
    #[default]
    Cache,
    /// It was fetched so that an imported image survives the loss of a member.
    SecondCopy,
    /// An operator pulled it.
    Requested,
}

impl Purpose {
    fn is_cache(&self) -> bool {
        *self == Self::Cache
    }
}

/// How a reference came to name an image on this member. If it came in several ways, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// Another member resolved it.
    Peer,
    /// A registry resolved it.
    Registry,
    /// An operator imported it.
    Import,
}

fn unknown_origin() -> bool {
    true
}

impl Image {
    /// Returns the image's UID, if its user is numeric.
    pub fn uid(&self) -> Option<i64> {
        self.user_part().parse().ok()
    }

    /// Returns the image's user name, or an empty string if the user is numeric or unset.
    pub fn username(&self) -> &str {
        match self.uid() {
            Some(_) => "",
            None => self.user_part(),
        }
    }

    /// Returns true if any pod may use the image. Another member's offer opens it, whatever credentials the pull had.
    pub fn is_open(&self) -> bool {
        !self.restricted && (!self.private || self.origins.values().any(|origin| *origin == Origin::Peer))
    }

    /// Returns true if the pods of a namespace may use the image without asking its registry.
    pub fn admits(&self, namespace: &str) -> bool {
        self.is_open() || self.namespaces.contains(namespace)
    }

    /// Returns the namespaces of a restricted image.
    pub(crate) fn audience(&self) -> Option<BTreeSet<String>> {
        self.restricted.then(|| self.namespaces.clone())
    }

    pub(crate) fn add_namespaces(&mut self, namespaces: impl IntoIterator<Item = String>) {
        for namespace in namespaces {
            if self.namespaces.len() < NAMESPACES_MAX {
                self.namespaces.insert(namespace);
            }
        }
    }

    /// Records an origin of one of the image's references.
    pub(crate) fn add_origin(&mut self, reference: String, origin: Origin) {
        let known = self.origins.entry(reference).or_insert(origin);
        *known = origin.max(*known);
    }

    /// Returns true if an operator imported the image on this member under a short or fully qualified reference.
    pub fn is_imported_as(&self, reference: &str) -> bool {
        let parsed = reference.parse::<Reference>();
        parsed.is_ok_and(|reference| self.origins.get(&reference.to_string()) == Some(&Origin::Import))
    }

    /// Returns true if a registry resolved every reference of the image.
    pub(crate) fn is_from_registry(&self) -> bool {
        let mut references = self.names.iter().chain(&self.digests);
        !self.origins.is_empty() && references.all(|name| self.origins.get(name) == Some(&Origin::Registry))
    }

    /// Returns the image's digests in the repository of `tag`. An index comes before the manifest of this platform.
    pub(crate) fn repository_digests(&self, tag: &Reference) -> Vec<Digest> {
        let repository = format!("{}@", tag.name());
        let names = self.digests.iter().rev();
        let mut digests: Vec<Digest> = names
            .filter_map(|name| name.strip_prefix(&repository)?.parse().ok())
            .collect();
        digests.order_by_key(|digest| *digest == self.manifest);
        digests
    }

    fn user_part(&self) -> &str {
        self.user.split_once(':').map_or(self.user.as_str(), |(user, _)| user)
    }

    /// Returns all blobs of the image, with their sizes.
    pub fn blobs(&self) -> impl Iterator<Item = (&Digest, u64)> {
        let documents = self.documents.iter().map(|(digest, size)| (digest, *size));
        let layers = self.layers.iter().map(|layer| (&layer.blob, layer.size));
        documents.chain([(&self.id, self.config_size)]).chain(layers)
    }

    /// Returns the chain IDs of the layers, bottom first.
    pub(crate) fn chain(&self) -> impl DoubleEndedIterator<Item = &Digest> {
        self.layers.iter().map(|layer| &layer.chain_id)
    }
}

/// The record of an unpacked layer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct UnpackedLayer {
    /// Number of the layer's directory. Numbers keep paths short, because mount options must fit into one page.
    pub(crate) folder: u64,
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
    /// ID of the boot in which the layer was unpacked, or `None` once the layer is synced to disk.
    pub(crate) boot: Option<String>,
    /// True if opaque directories are marked for a mount with the `userxattr` option. Releases up to 0.3.0 did not
    /// record it.
    pub(crate) userxattr: Option<bool>,
}

/// All images and unpacked layers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Records {
    /// Images by ID.
    pub(crate) images: BTreeMap<Digest, Arc<Image>>,
    /// Unpacked layers by chain ID.
    pub(crate) layers: BTreeMap<Digest, UnpackedLayer>,
    /// The latest known change of each tag. Older releases ignore and drop these.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tags: BTreeMap<String, TagRecord>,
    /// The IDs and lineages of the images that were removed from the cluster here, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tombstones: Vec<(Digest, u64)>,
}

impl Records {
    /// Adds an image, or merges it into the record with the same ID. Its tags are removed from other images.
    pub(crate) fn add(&mut self, image: Image) -> Arc<Image> {
        for other in self.images.values_mut() {
            if other.id != image.id && !other.names.is_disjoint(&image.names) {
                Arc::make_mut(other).names.retain(|name| !image.names.contains(name));
            }
        }
        let known = self
            .images
            .entry(image.id.clone())
            .or_insert_with(|| Arc::new(image.clone()));
        let merged = Arc::make_mut(known);
        merged.restricted = (merged.restricted || image.restricted) && !merged.is_open() && !image.is_open();
        merged.add_namespaces(image.namespaces);
        merged.names.extend(image.names);
        merged.digests.extend(image.digests);
        merged.documents.extend(image.documents);
        for (reference, origin) in image.origins {
            merged.add_origin(reference, origin);
        }
        merged.pinned |= image.pinned;
        merged.private &= image.private;
        merged.used_secs = merged.used_secs.max(image.used_secs);
        known.clone()
    }

    /// Stores the record of a tag. Returns false if a later one is known.
    pub(crate) fn merge_tag(&mut self, name: String, record: TagRecord) -> bool {
        if self.tags.get(&name).is_some_and(|known| known.rank() > record.rank()) {
            return false;
        }
        self.tags.remove(&name);
        self.trim_absent_tags(ABSENT_TAGS_MAX - 1);
        self.tags.insert(name, record);
        true
    }

    /// Keeps `count_max` records of tags that name no stored image: imports first, and then the latest.
    fn trim_absent_tags(&mut self, count_max: usize) {
        if self.tags.len() <= count_max {
            return;
        }
        let stored: BTreeSet<&String> = self.images.values().flat_map(|image| &image.names).collect();
        let mut absent: Vec<_> = self.tags.iter().filter(|(name, _)| !stored.contains(name)).collect();
        if absent.len() <= count_max {
            return;
        }
        absent.select_nth_unstable_by_key(count_max, |(_, record)| {
            Reverse((record.change.is_import, record.change.stamp))
        });
        let excess: Vec<String> = absent.drain(count_max..).map(|(name, _)| name.clone()).collect();
        for name in excess {
            self.tags.remove(&name);
        }
    }

    /// Pins the images that have one of these tags, and unpins all others.
    pub(crate) fn pin(&mut self, names: &BTreeSet<String>) {
        for image in self.images.values_mut() {
            let pinned = !image.names.is_disjoint(names);
            if image.pinned != pinned {
                Arc::make_mut(image).pinned = pinned;
            }
        }
    }

    /// Returns true if the recorded last use is old enough to be updated.
    pub(crate) fn should_record_use(&self, id: &Digest, now_secs: u64) -> bool {
        self.images
            .get(id)
            .is_some_and(|image| image.used_secs.saturating_add(USE_RECORDED_EVERY_SECS) <= now_secs)
    }

    /// Records the last use of an image.
    pub(crate) fn used(&mut self, id: &Digest, now_secs: u64) {
        if let Some(image) = self.images.get_mut(id) {
            Arc::make_mut(image).used_secs = now_secs;
        }
    }

    /// Adds a namespace to those that may use an image.
    pub(crate) fn admit(&mut self, id: &Digest, namespace: String) {
        if let Some(image) = self.images.get_mut(id) {
            Arc::make_mut(image).add_namespaces([namespace]);
        }
    }

    /// Finds an image by ID, ID prefix, manifest digest, or short or fully qualified reference.
    pub(crate) fn find(&self, text: &str) -> Option<&Arc<Image>> {
        // Try a digest first, because `sha256:HEX` also parses as a name with a tag.
        if let Ok(digest) = text.parse::<Digest>() {
            let leads_there = |image: &&Arc<Image>| image.documents.contains_key(&digest);
            return self
                .images
                .get(&digest)
                .or_else(|| self.images.values().find(leads_there));
        }
        if let Ok(reference) = text.parse::<Reference>() {
            let name = reference.to_string();
            let has = |image: &&Arc<Image>| image.names.contains(&name) || image.digests.contains(&name);
            if let Some(image) = self.images.values().find(has) {
                return Some(image);
            }
        }
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        if digits.len() < SHORT_ID_DIGITS_MIN || !digits.bytes().all(is_lower_hex) {
            return None;
        }
        let mut matching = self.images.values().filter(|image| image.id.hex().starts_with(digits));
        let first = matching.next();
        first.filter(|_| matching.next().is_none())
    }

    /// Returns the blobs that any image refers to, with their sizes.
    pub(crate) fn needed_blobs(&self) -> BTreeMap<&Digest, u64> {
        self.images.values().flat_map(|image| image.blobs()).collect()
    }

    /// Returns the chain IDs of the layers that any image refers to.
    pub(crate) fn needed_layers(&self) -> BTreeSet<&Digest> {
        self.images.values().flat_map(|image| image.chain()).collect()
    }
}

#[cfg(test)]
#[path = "records_tests.rs"]
pub(crate) mod tests;
