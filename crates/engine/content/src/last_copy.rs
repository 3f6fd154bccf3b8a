//! Protection of images that garbage collection could not get back.
//!
//! An image is removed only if a registry has it, or if it was copied from a member that still holds it. That member
//! in turn never relies on a copy, so members that collect at the same time cannot remove the last one between them.
//! The second copy of an imported image is kept too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use futures_util::future::{BoxFuture, select_ok};

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::gc;
use crate::images::Images;
use crate::pull::{REGISTRY_HEAD_START, sources};
use crate::reference::Reference;
use crate::source::SourceError;
use crate::store::records::{Image, Origin};

/// Time for which a decision to keep an image is reused. The kubelet asks every few seconds under disk pressure.
const KEPT_FOR: Duration = Duration::from_secs(30);

impl Images {
    /// Like [`Images::remove`], for garbage collection by the kubelet.
    ///
    /// # Errors
    /// [`ContentError::Invalid`] if the image may be the cluster's last copy.
    pub fn remove_unless_last<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, ContentError>> {
        Box::pin(async move {
            let Some(image) = self.find(name) else {
                return Ok(false);
            };
            if self.must_keep(&image).await || self.remove_unchanged(vec![image]).await?.is_empty() {
                return Err(ContentError::Invalid(format!(
                    "image {name} is kept, because this may be the last or second copy; remove it with `engenho image rm`"
                )));
            }
            Ok(true)
        })
    }

    /// Removes and returns those of `images` that have not been imported or tagged again in the meantime.
    pub(crate) async fn remove_unchanged(&self, mut images: Vec<Arc<Image>>) -> Result<Vec<Arc<Image>>, ContentError> {
        let store = self.0.store.clone();
        blocking(move |_| {
            let records = store.records();
            images.retain(|image| {
                records
                    .images
                    .get(&image.id)
                    .is_some_and(|now| now.origins == image.origins)
            });
            let ids: Vec<Digest> = images.iter().map(|image| image.id.clone()).collect();
            gc::remove(&store, &ids)?;
            Ok(images)
        })
        .await
    }

    /// Returns true if garbage collection must not remove `image`.
    pub(crate) async fn must_keep(&self, image: &Image) -> bool {
        disposal::decide(self.copies(image).await, Custody::Impossible, Consent::Implied) != Verdict::Destroy
    }

    async fn copies(&self, image: &Image) -> Copies {
        if image.origins.values().any(|origin| *origin == Origin::Import) {
            return Copies::Last;
        }
        if image.is_from_registry() {
            return Copies::Redundant;
        }
        if self.0.second_copies.lock().kept.contains(&image.id) {
            return Copies::Last;
        }
        {
            let mut kept = self.0.kept.lock();
            kept.retain(|_, since| since.elapsed() < KEPT_FOR);
            if kept.contains_key(&image.id) {
                return Copies::Last;
            }
        }
        // Each repository must still have the build. A tag may have moved on, so its digest counts too.
        let texts = image.names.iter().chain(&image.digests);
        let references = Vec::from_iter(texts.filter_map(|text| text.parse::<Reference>().ok()));
        let mut missing = BTreeSet::from_iter(references.iter().map(Reference::name));
        for reference in &references {
            if missing.contains(&reference.name()) && self.is_replaceable(image, reference).await {
                missing.remove(&reference.name());
            }
        }
        if missing.is_empty() && !references.is_empty() {
            return Copies::Redundant;
        }
        self.0.kept.lock().insert(image.id.clone(), std::time::Instant::now());
        Copies::Last
    }

    async fn is_replaceable(&self, image: &Image, reference: &Reference) -> bool {
        let documents = Vec::from_iter(image.documents.keys().cloned());
        match image.origins.get(&reference.to_string()) {
            Some(Origin::Registry) => true,
            Some(Origin::Import) => false,
            Some(Origin::Peer) => {
                let answers: Vec<bool> = self.ask_peers(&format!("keeps {} {reference}", image.id)).await;
                answers.contains(&true) || self.is_in_registry(reference, &documents).await
            }
            None => self.is_in_registry(reference, &documents).await,
        }
    }

    /// Answers a peer's question `ID REFERENCE`: whether this member shares the image under that reference, and does not
    /// rely on another member's copy.
    pub(crate) fn keeps(&self, question: &str) -> Option<bool> {
        let (id, reference) = question.split_once(' ')?;
        let (id, reference): (Digest, Reference) = (id.parse().ok()?, reference.parse().ok()?);
        let image = self.offer(&reference).filter(|image| image.id == id)?;
        let is_original = matches!(image.origins.get(&reference.to_string()), None | Some(Origin::Import));
        Some(
            is_original
                && !self.is_removal_announced(&reference)
                && image.blobs().all(|(blob, _)| self.0.store.blobs.has(blob)),
        )
    }

    /// Returns true if a registry resolves the reference to one of `manifests` now.
    pub fn is_in_registry<'a>(&'a self, reference: &'a Reference, manifests: &'a [Digest]) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(sources) = sources(&self.0, reference, None).await else {
                return false;
            };
            let asking = select_ok(sources.iter().map(|source| {
                Box::pin(async move {
                    let digest = source.digest(reference.version()).await?;
                    let same = digest.filter(|digest| manifests.contains(digest));
                    same.ok_or_else(|| SourceError::NotFound(reference.to_string()))
                })
            }));
            matches!(tokio::time::timeout(REGISTRY_HEAD_START, asking).await, Ok(Ok(_)))
        })
    }
}
