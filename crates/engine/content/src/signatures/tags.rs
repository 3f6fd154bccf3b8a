//! Resolution of a tag to the digest that signatures cover: that of the top-level manifest or index.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::files;
use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Images;
use crate::pull::{REGISTRY_HEAD_START, pull_error, sources};
use crate::reference::{Reference, Version};
use crate::registry::credentials::Credentials;
use crate::source::SourceError;
use crate::store::now_secs;

/// The digest of a tag, and the time at which a member learned it. The latest is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct KnownTag {
    secs: u64,
    /// Within one second, the registry's word counts.
    is_from_registry: bool,
    digest: Digest,
}

impl Images {
    /// Resolves a reference at its registry. If that fails or is slow, returns the digest that a member saw last.
    pub async fn resolve(
        &self,
        reference: &Reference,
        credentials: Option<Credentials>,
    ) -> Result<Digest, ContentError> {
        if let Version::Digest(digest) = reference.version() {
            return Ok(digest.clone());
        }
        let is_public = credentials.is_none();
        let resolved = tokio::select! {
            resolved = self.resolve_at_registry(reference, credentials) => resolved,
            Some(digest) = self.resolve_at_members(reference, REGISTRY_HEAD_START) => return Ok(digest),
        };
        match resolved {
            Ok(digest) if is_public => {
                if let Err(error) = self.remember_tag(reference, digest.clone()).await {
                    tracing::warn!(%reference, %error, "failed to store the digest of a tag");
                }
                Ok(digest)
            }
            Ok(digest) => Ok(digest),
            Err(error) => self.resolve_at_members(reference, Duration::ZERO).await.ok_or(error),
        }
    }

    async fn resolve_at_registry(
        &self,
        reference: &Reference,
        credentials: Option<Credentials>,
    ) -> Result<Digest, ContentError> {
        let mut errors: Vec<SourceError> = Vec::new();
        for source in sources(&self.0, reference, credentials).await? {
            let resolved = match source.digest(reference.version()).await.transpose() {
                Some(resolved) => resolved,
                None => source
                    .manifest(reference.version())
                    .await
                    .map(|document| Digest::of(&document)),
            };
            match resolved {
                Ok(digest) => return Ok(digest),
                Err(error) => errors.push(error),
            }
        }
        Err(pull_error(reference, errors))
    }

    async fn resolve_at_members(&self, reference: &Reference, delay: Duration) -> Option<Digest> {
        tokio::time::sleep(delay).await;
        let mut known: Vec<KnownTag> = self.ask_peers(&format!("tag {reference}")).await;
        known.extend(self.known_tag(reference).await);
        Some(known.into_iter().max()?.digest)
    }

    async fn remember_tag(&self, reference: &Reference, digest: Digest) -> Result<(), ContentError> {
        let _guard = self.0.signing.lock(Digest::of(reference.to_string().as_bytes())).await;
        let path = files::of_tag(&self.0.store, reference);
        blocking(move |_| match files::read::<KnownTag>(&path) {
            Some(known) if known.digest == digest => Ok(()),
            _ => files::write(
                &path,
                &KnownTag {
                    secs: now_secs(),
                    is_from_registry: true,
                    digest,
                },
            ),
        })
        .await
    }

    pub(super) async fn known_tag(&self, reference: &Reference) -> Option<KnownTag> {
        let path = files::of_tag(&self.0.store, reference);
        let remembered = blocking(move |_| Ok(files::read(&path))).await.ok().flatten();
        let stored = self.offer(reference).and_then(|image| {
            let repository = format!("{}@", reference.name());
            let digests = image
                .digests
                .iter()
                .filter_map(|name| name.strip_prefix(&repository)?.parse::<Digest>().ok());
            // An index is preferred to the manifest of this platform.
            let digest = digests.max_by_key(|digest| *digest != image.manifest)?;
            Some(KnownTag {
                secs: image.added_secs,
                is_from_registry: false,
                digest,
            })
        });
        remembered.max(stored)
    }
}
