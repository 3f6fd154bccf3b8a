//! Access to the layers of private images. Layers are stored by digest, and any registry's manifest can name a digest,
//! so a pull from another repository must show that its source has the layer too.

use std::sync::Arc;

use futures_util::StreamExt as _;
use parking_lot::Mutex;

use crate::digest::Digest;
use crate::images::{Images, Inner};
use crate::manifest::Layer;
use crate::reference::Reference;
use crate::source::{Source, SourceError};
use crate::store::records::Image;

/// The images of pulls with a pod's credentials that are running, or that failed and left layers in the store.
#[derive(Default)]
pub(crate) struct PrivatePulls(Mutex<Vec<Arc<Image>>>);

impl PrivatePulls {
    /// Registers a pull, which counts as running until the returned value is dropped. Forgets its earlier attempts, and
    /// failed pulls of which no layer is stored.
    pub(crate) fn add(&self, image: &Image, is_stored: impl Fn(&Digest) -> bool) -> Arc<Image> {
        let (image, mut pulls) = (Arc::new(image.clone()), self.0.lock());
        pulls.retain(|pull| {
            Arc::strong_count(pull) > 1
                || (pull.digests != image.digests && pull.layers.iter().any(|layer| is_stored(&layer.blob)))
        });
        pulls.push(image.clone());
        image
    }

    /// Forgets a pull whose image is now stored.
    pub(crate) fn finish(&self, image: &Arc<Image>) {
        self.0.lock().retain(|pull| !Arc::ptr_eq(pull, image));
    }
}

/// Returns the layers of `image` that belong only to private or restricted images of other repositories, stored or being
/// pulled.
pub(crate) fn foreign(inner: &Inner, image: &Image, reference: &Reference) -> Vec<Layer> {
    let repository = format!("{}@", reference.name());
    let is_own = |other: &Image| other.digests.iter().any(|name| name.starts_with(&repository));
    // The order matters: an image is stored before its pull ends.
    let unfinished = inner.private_pulls.0.lock().clone();
    let records = inner.store.records();
    let (mut open, mut closed) = (Vec::<&Layer>::new(), Vec::<&Layer>::new());
    for pulled in unfinished.iter().filter(|pulled| !is_own(pulled)) {
        closed.extend(&pulled.layers);
    }
    for stored in records.images.values() {
        match !(stored.private || stored.restricted) || is_own(stored) {
            true => open.extend(&stored.layers),
            false => closed.extend(&stored.layers),
        }
    }
    let is_foreign = |layer: &&Layer| {
        closed
            .iter()
            .any(|had| had.blob == layer.blob || had.chain_id == layer.chain_id)
            && !open
                .iter()
                .any(|had| had.blob == layer.blob && had.diff_id == layer.diff_id)
    };
    image.layers.iter().filter(is_foreign).cloned().collect()
}

/// Returns the layers of `image` that no stored image has, and that another member has only for restricted images. That
/// member sends them to any pull.
pub(crate) async fn restricted_on_peers(inner: &Inner, image: &Image) -> Vec<Layer> {
    let mut layers = image.layers.clone();
    {
        let records = inner.store.records();
        let stored = records.needed_blobs();
        layers.retain(|layer| !stored.contains_key(&layer.blob));
    }
    let Some(peers) = inner.peers().filter(|_| !layers.is_empty()) else {
        return Vec::new();
    };
    let digests = Vec::from_iter(layers.iter().map(|layer| layer.blob.to_string()));
    let answers = peers.ask(&format!("restricted {}", digests.join(" "))).await;
    let named = String::from_iter(answers.iter().map(|answer| String::from_utf8_lossy(answer)));
    layers.retain(|layer| named.contains(&layer.blob.to_string()));
    layers
}

/// Answers the question of [`restricted_on_peers`].
pub(crate) fn answer_restricted(inner: &Inner, digests: &str) -> Vec<u8> {
    let records = inner.store.records();
    let is_restricted = |text: &&str| {
        text.parse::<Digest>().is_ok_and(|digest| {
            let has_it = |image: &&Arc<Image>| !image.private && image.blobs().any(|(blob, _)| *blob == digest);
            let mut holders = records.images.values().filter(has_it).peekable();
            holders.peek().is_some() && holders.all(|image| image.restricted)
        })
    };
    let restricted = Vec::from_iter(digests.split(' ').filter(is_restricted));
    restricted.join(" ").into_bytes()
}

/// Reads a layer from `source` without storing it, and fails unless it matches its digest.
pub(crate) async fn check_source(source: &dyn Source, layer: &Layer) -> Result<(), SourceError> {
    let mut pieces = source.blob(&layer.blob, 0).await?.pieces;
    let (mut hasher, mut bytes) = (layer.blob.hasher(), 0);
    while bytes < layer.size
        && let Some(piece) = pieces.next().await
    {
        let piece = piece?;
        hasher.update(&piece);
        bytes += piece.len() as u64;
    }
    match hasher.finish() == layer.blob {
        true => Ok(()),
        false => Err(SourceError::Failed(format!(
            "{}: the layer {} does not match its digest",
            source.name(),
            layer.blob
        ))),
    }
}

impl Images {
    /// Returns true if a blob belongs to an image that needs a pod's credentials, stored or being pulled, and to no
    /// stored public image. A running public pull proves nothing, because its manifest can name any digest.
    pub fn is_private(&self, digest: &Digest) -> bool {
        let has_it = |image: &Arc<Image>| image.blobs().any(|(blob, _)| blob == digest);
        // The order matters: an image is stored before its pull ends.
        let mut is_private = self.0.private_pulls.0.lock().iter().any(has_it);
        let records = self.0.store.records();
        for image in records.images.values().filter(|image| has_it(image)) {
            if !image.private {
                return false;
            }
            is_private = true;
        }
        is_private
    }
}
