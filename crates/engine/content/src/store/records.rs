//! What is known of the images on this machine. Pure: files are [`Store`](super::Store)'s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::digest::{Digest, is_lower_hex};
use crate::manifest::Layer;
use crate::reference::Reference;

/// Fewest digits by which an image is found without its whole id: as many as tools print.
const SHORT_ID_DIGITS_MIN: usize = 12;
/// How far the recorded time of the last use may lag behind. Each new record copies the list of all of them.
const USE_RECORDED_EVERY_SECS: u64 = 600;

/// An image on this machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// Digest of its configuration: the same for the same image, wherever it comes from.
    pub id: Digest,
    /// Digest of its manifest.
    pub manifest: Digest,
    /// Complete names with a tag, like `docker.io/library/busybox:latest`.
    pub names: BTreeSet<String>,
    /// Complete names with a digest, like `docker.io/library/busybox@sha256:HEX`.
    pub digests: BTreeSet<String>,
    /// Bytes as they were transferred, mostly compressed.
    pub size: u64,
    /// User of its processes, as the image says it: `nginx`, `1000:1000`, or "" for root.
    pub user: String,
    /// Whether [`collect`](crate::Images::collect) has to keep it.
    #[serde(default)]
    pub pinned: bool,
    /// Whether it came only with credentials of a pod: then no other machine gets it by its name. So are images that
    /// were recorded before this was.
    #[serde(default = "unknown_origin")]
    pub private: bool,
    /// When it came here, in seconds since 1970.
    pub added_secs: u64,
    /// When it was last used, in seconds since 1970, give or take ten minutes.
    pub used_secs: u64,
    /// Manifests and indexes that led here, with their sizes.
    pub(crate) documents: BTreeMap<Digest, u64>,
    /// Bytes of its configuration.
    pub(crate) config_size: u64,
    /// Bottom first.
    pub(crate) layers: Vec<Layer>,
}

fn unknown_origin() -> bool {
    true
}

impl Image {
    /// The number of the user that its processes run as, if it is one.
    pub fn uid(&self) -> Option<i64> {
        self.user_part().parse().ok()
    }

    /// The name of the user that its processes run as, if it isn't a number; "" if none is said.
    pub fn username(&self) -> &str {
        match self.uid() {
            Some(_) => "",
            None => self.user_part(),
        }
    }

    fn user_part(&self) -> &str {
        self.user.split_once(':').map_or(self.user.as_str(), |(user, _)| user)
    }

    /// All blobs that it is made of, with their sizes.
    pub fn blobs(&self) -> impl Iterator<Item = (&Digest, u64)> {
        let documents = self.documents.iter().map(|(digest, size)| (digest, *size));
        let layers = self.layers.iter().map(|layer| (&layer.blob, layer.size));
        documents.chain([(&self.id, self.config_size)]).chain(layers)
    }

    /// What its layers are named by once they are unpacked, bottom first.
    pub(crate) fn chain(&self) -> impl DoubleEndedIterator<Item = &Digest> {
        self.layers.iter().map(|layer| &layer.chain_id)
    }
}

/// A layer that is unpacked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unpacked {
    /// Number of its folder. Numbers are short: the options of a mount have to fit into a page.
    pub(crate) folder: u64,
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
    /// The machine's boot in which it was written, until it is certain to be on the disk.
    pub(crate) boot: Option<String>,
}

/// All images and unpacked layers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Records {
    /// By id.
    pub(crate) images: BTreeMap<Digest, Arc<Image>>,
    /// By chain id.
    pub(crate) layers: BTreeMap<Digest, Unpacked>,
}

impl Records {
    /// Adds an image, or what is new of one that is here. Its names stop being those of other images.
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
        merged.names.extend(image.names);
        merged.digests.extend(image.digests);
        merged.documents.extend(image.documents);
        merged.pinned |= image.pinned;
        merged.private &= image.private;
        merged.used_secs = merged.used_secs.max(image.used_secs);
        known.clone()
    }

    /// Marks the images that have one of these names as pinned, and no others.
    pub(crate) fn pin(&mut self, names: &BTreeSet<String>) {
        for image in self.images.values_mut() {
            let pinned = !image.names.is_disjoint(names);
            if image.pinned != pinned {
                Arc::make_mut(image).pinned = pinned;
            }
        }
    }

    /// Whether the use of an image now is worth a record.
    pub(crate) fn is_use_news(&self, id: &Digest, now_secs: u64) -> bool {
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

    /// Finds an image by its id, the beginning of it, the digest of a manifest, or a name in any form.
    pub(crate) fn find(&self, text: &str) -> Option<&Arc<Image>> {
        // First: `sha256:HEX` could also be read as a name with a tag.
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

    /// Blobs that some image is made of, with their sizes.
    pub(crate) fn needed_blobs(&self) -> BTreeMap<&Digest, u64> {
        self.images.values().flat_map(|image| image.blobs()).collect()
    }

    /// Chain ids of layers that some image is made of.
    pub(crate) fn needed_layers(&self) -> BTreeSet<&Digest> {
        self.images.values().flat_map(|image| image.chain()).collect()
    }
}

#[cfg(test)]
#[path = "records_tests.rs"]
pub(crate) mod tests;
