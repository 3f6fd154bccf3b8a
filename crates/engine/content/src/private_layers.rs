//! Access to the layers of private images. Layers are stored by digest, and any registry's manifest can name a digest,
//! so a pull from another repository must show that its source has the layer too.

use futures_util::StreamExt as _;

use crate::digest::Digest;
use crate::images::Images;
use crate::manifest::Layer;
use crate::reference::Reference;
use crate::source::{Source, SourceError};
use crate::store::records::{Image, Records};

/// Returns the layers of `image` whose stored content belongs only to private images of other repositories.
pub(crate) fn foreign(records: &Records, image: &Image, reference: &Reference) -> Vec<Layer> {
    let repository = format!("{}@", reference.name());
    let (mut open, mut closed) = (Vec::<&Layer>::new(), Vec::<&Layer>::new());
    for stored in records.images.values() {
        match !stored.private || stored.digests.iter().any(|name| name.starts_with(&repository)) {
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
    /// Returns true if a blob belongs only to stored images that needed a pod's credentials.
    pub fn is_private(&self, digest: &Digest) -> bool {
        let records = self.0.store.records();
        let mut private = records.images.values().filter(|image| image.private);
        private.any(|image| image.blobs().any(|(blob, _)| blob == digest)) && !self.is_public(digest)
    }
}
