//! Download of signatures from a registry, in cosign's three layouts: OCI referrers, the referrers tag `sha256-HEX`, and
//! the legacy tags `sha256-HEX.sig` and `.att`.

use futures_util::StreamExt as _;

use super::{BYTES_MAX, Document, SIGNATURES_MAX, Signature};
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Images;
use crate::pull::{pull_error, sources};
use crate::reference::{Reference, Version};
use crate::registry::credentials::Credentials;
use crate::source::{Source, SourceError};

impl Images {
    /// Downloads the signatures of `subject` from the first mirror or registry of the repository that has any.
    pub async fn fetch_signatures(
        &self,
        repository: &Reference,
        subject: &Digest,
        credentials: Option<Credentials>,
    ) -> Result<Vec<Signature>, ContentError> {
        let mut errors = Vec::new();
        for source in sources(&self.0, repository, credentials).await? {
            let mut download = Download {
                source: &*source,
                found: Vec::new(),
                room: BYTES_MAX,
                errors: &mut errors,
            };
            download.all(subject).await;
            if !download.found.is_empty() {
                return Ok(download.found);
            }
        }
        match errors.is_empty() {
            true => Ok(Vec::new()),
            false => Err(pull_error(repository, errors)),
        }
    }
}

struct Download<'a> {
    source: &'a dyn Source,
    found: Vec<Signature>,
    /// Bytes that may still be downloaded.
    room: usize,
    errors: &'a mut Vec<SourceError>,
}

impl Download<'_> {
    async fn all(&mut self, subject: &Digest) {
        let tag = |suffix: &str| Version::Tag(format!("{}-{}{suffix}", subject.algorithm(), subject.hex()));
        self.manifest(&tag(".sig")).await;
        // Registries without the referrers API answer with all kinds of errors.
        let listed = Document::parse(&self.source.referrers(subject).await.unwrap_or_default());
        for index in [listed, self.document(&tag("")).await] {
            // An entry's `artifactType` is often that of the empty config, so every manifest is opened.
            for entry in index
                .manifests
                .unwrap_or_default()
                .into_iter()
                .rev()
                .take(SIGNATURES_MAX)
            {
                self.manifest(&Version::Digest(entry.digest)).await;
            }
        }
        self.manifest(&tag(".att")).await;
    }

    async fn document(&mut self, version: &Version) -> Document {
        match self.source.manifest(version).await {
            Ok(content) => return Document::parse(&content),
            Err(SourceError::NotFound(_)) => {}
            Err(error) => self.errors.push(error),
        }
        Document::default()
    }

    async fn manifest(&mut self, version: &Version) {
        let document = self.document(version).await;
        for layer in document.signature_layers() {
            if layer.size <= self.room && self.found.len() < SIGNATURES_MAX {
                self.room -= layer.size;
                match blob(self.source, &layer.digest, layer.size).await {
                    Ok(content) => self.found.extend(layer.signature(content)),
                    Err(error) => self.errors.push(error),
                }
            }
        }
    }
}

async fn blob(source: &dyn Source, digest: &Digest, size: usize) -> Result<Vec<u8>, SourceError> {
    let (mut content, mut pieces) = (Vec::new(), source.blob(digest, 0).await?.pieces);
    while content.len() <= size
        && let Some(piece) = pieces.next().await
    {
        content.extend_from_slice(&piece?);
    }
    match digest.matches(&content) {
        true => Ok(content),
        false => Err(SourceError::Failed(format!(
            "{}: a signature does not match its digest {digest}",
            source.name()
        ))),
    }
}
