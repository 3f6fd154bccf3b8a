//! Images that no registry supplied, for the guards of commands that remove an image, a member or the whole store.
//!
//! A command first announces a removal, and then asks the other members for their copies. Of two simultaneous commands,
//! at least one therefore sees the other, and does not count on that member's copy.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::error::ContentError;
use crate::images::Images;
use crate::program::EMPTY_IMAGE;
use crate::reference::Reference;
use crate::store::index;
use crate::store::records::{Image, Origin, Records};

/// Lifetime of an announcement. It outlasts the request, whose outcome may be unknown.
const ANNOUNCED_FOR: Duration = Duration::from_secs(180);
/// Maximum number of references in an answer to a peer, which must fit into one frame.
const ANSWERED_MAX: usize = 1000;

/// Returns the tags and repo digests of an image that a registry may lack. A tag that has moved on does not count.
pub(crate) fn references<'a>(records: &'a Records, image: &'a Image) -> impl Iterator<Item = &'a String> {
    let is_shared = !image.private && !image.names.contains(EMPTY_IMAGE);
    image.names.iter().chain(&image.digests).filter(move |name| {
        let is_pulled = image.origins.get(*name) == Some(&Origin::Registry);
        let is_latest = records.tags.get(*name).is_none_or(|latest| latest.build.is(image));
        is_shared && is_latest && !is_pulled
    })
}

/// Returns one name of each image that no registry supplied, in the store of a stopped member. It changes nothing, and
/// blocks.
pub fn irreplaceable_images(dir: &Path) -> Result<Vec<String>, ContentError> {
    let records = index::peek(dir)?;
    let images = records.images.values();
    let mut names = Vec::from_iter(images.filter_map(|image| references(&records, image).next().cloned()));
    names.sort();
    Ok(names)
}

impl Images {
    /// Returns the fully qualified references that a registry may lack, of one image or of all.
    pub fn irreplaceable(&self, only: Option<&Image>) -> BTreeSet<String> {
        let records = self.0.store.records();
        let mut found = BTreeSet::new();
        for image in records.images.values() {
            if only.is_none_or(|only| only.id == image.id) {
                found.extend(references(&records, image).cloned());
            }
        }
        found
    }

    /// Tells members that ask in the next minutes not to count on this member's copy of an image.
    pub fn announce_removal(&self, reference: &Reference) {
        if let Some(image) = self.offer(reference) {
            let mut announced = self.0.removals.lock();
            announced.retain(|_, since| since.elapsed() < ANNOUNCED_FOR);
            announced.insert(image.id.clone(), Instant::now());
        }
    }

    /// Undoes [`Images::announce_removal`].
    pub fn withdraw_removal(&self, reference: &Reference) {
        if let Some(image) = self.offer(reference) {
            self.0.removals.lock().remove(&image.id);
        }
    }

    /// Returns true if the removal of an image [is announced](Images::announce_removal).
    pub fn is_removal_announced(&self, reference: &Reference) -> bool {
        let since = self
            .offer(reference)
            .and_then(|image| self.0.removals.lock().get(&image.id).copied());
        since.is_some_and(|since| since.elapsed() < ANNOUNCED_FOR)
    }

    /// Answers a peer's question for [`Images::irreplaceable`], with one reference a line.
    pub(crate) fn answer_irreplaceable(&self) -> Vec<u8> {
        let lines = Vec::from_iter(self.irreplaceable(None).into_iter().take(ANSWERED_MAX));
        lines.join("\n").into_bytes()
    }
}
