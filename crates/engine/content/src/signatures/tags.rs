//! Resolution of a tag to the digest that signatures cover: that of the top-level manifest or index.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::files;
use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Images;
use crate::pull::{pull_error, sources};
use crate::reference::{Reference, Version};
use crate::registry::credentials::Credentials;
use crate::source::SourceError;
use crate::store::now_secs;
use crate::tags::{SurveyScope, TagSource};

/// Time for the registry before the members are asked. Admission has 12 s, also for the signatures.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(7);
/// Time for the members to name a later import and its signatures.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(4500);

/// The digest of a tag, and the time at which a member learned it. The latest is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct KnownTag {
    secs: u64,
    /// Within one second, the registry's word counts.
    is_from_registry: bool,
    digest: Digest,
}

impl Images {
    /// Resolves a reference at its registry. If that fails or is slow, returns the digest that a member saw last. A
    /// later import wins if it has signatures.
    ///
    /// Also returns the reason why the digest may not be the tag's latest.
    pub async fn resolve(
        &self,
        reference: &Reference,
        credentials: Option<Credentials>,
    ) -> Result<(Digest, Option<String>), ContentError> {
        if let Version::Digest(digest) = reference.version() {
            return Ok((digest.clone(), None));
        }
        let is_public = credentials.is_none();
        let resolved = tokio::select! {
            resolved = self.resolve_at_registry(reference, credentials) => resolved,
            Some(digest) = self.resolve_at_members(reference, REGISTRY_TIMEOUT) => {
                let warning = format!("the registry did not answer within {} s", REGISTRY_TIMEOUT.as_secs());
                return Ok((digest, Some(warning)));
            }
        };
        let records = self.0.store.records();
        let change = records.tags.get(&reference.to_string()).map(|record| &record.change);
        let import = change.filter(|change| change.is_import && !change.is_untrusted);
        match resolved {
            Ok(digest) => {
                let is_replaced = import.is_some_and(|import| import.registry.as_ref() == Some(&digest));
                if is_public
                    && !is_replaced
                    && let Err(error) = self.remember_tag(reference, digest.clone()).await
                {
                    tracing::warn!(%reference, %error, "failed to store the digest of a tag");
                }
                let choosing = Box::pin(self.prefer_signed_import(reference, digest.clone()));
                let chosen = tokio::time::timeout(MEMBERS_TIMEOUT, choosing).await;
                Ok(chosen.unwrap_or_else(|_| {
                    (
                        digest,
                        import.map(|_| "the members did not answer about an import of the tag".to_owned()),
                    )
                }))
            }
            Err(error) => {
                let Some(known) = self.latest_known(reference).await else {
                    return Err(error);
                };
                let is_only_imported =
                    import.is_some_and(|import| import.registry.is_none() && import.stamp == known.secs);
                Ok((known.digest, (!is_only_imported).then(|| error.to_string())))
            }
        }
    }

    /// Chooses between the registry's digest and a later import on a trusted member, with the reason for any doubt. An
    /// import without signatures could pass no policy, and may be a `docker save` of the registry's signed image.
    async fn prefer_signed_import(&self, tag: &Reference, pushed: Digest) -> (Digest, Option<String>) {
        let survey = self.0.survey_once(tag, SurveyScope::Responsive).await;
        let imported = survey.latest_digests();
        if imported.contains(&pushed) {
            return (pushed, None);
        }
        let choice = survey.choose(&Ok(pushed.clone()));
        let warning = match choice.source {
            TagSource::Fallback(reason) => Some(reason),
            _ => None,
        };
        if choice.manifest.is_none() {
            return (pushed, warning);
        }
        for digest in imported {
            if !self.signatures(&digest).await.is_empty() || !self.peer_signatures(&digest).await.is_empty() {
                return (digest, warning);
            }
        }
        let warning = "the registry's build is used, because a later import has no signatures; import it with them";
        (pushed, Some(warning.to_owned()))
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
        Some(self.latest_known(reference).await?.digest)
    }

    async fn latest_known(&self, reference: &Reference) -> Option<KnownTag> {
        let mut known: Vec<KnownTag> = self.ask_peers(&format!("tag {reference}")).await;
        known.extend(self.known_tag(reference).await);
        known.into_iter().max()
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
        let remembered: Option<KnownTag> = blocking(move |_| Ok(files::read(&path))).await.ok().flatten();
        let stored = self.offer(reference).and_then(|image| {
            let digest = image.repository_digests(reference).into_iter().next()?;
            Some(KnownTag {
                secs: self.tagged_secs(reference, &image),
                is_from_registry: false,
                digest,
            })
        });
        let records = self.0.store.records();
        let import = records
            .tags
            .get(&reference.to_string())
            .filter(|record| record.change.is_import);
        let replaced = import.and_then(|import| import.change.registry.as_ref());
        remembered.filter(|known| Some(&known.digest) != replaced).max(stored)
    }
}
