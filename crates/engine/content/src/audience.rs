//! The namespaces whose pods may use an image that is not open to all: one that was pulled with a pod's credentials, or
//! one of unknown origin.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Images;
use crate::pull::{self, pull_error};
use crate::reference::{Reference, Version};
use crate::registry::credentials::Credentials;
use crate::source::SourceError;
use crate::store::records::Image;
use crate::tags;

/// Time for the registry's first response.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of an image's digests that the registry is asked for.
const DIGESTS_MAX: usize = 4;

impl Images {
    /// Fails unless the registry of `reference` lets the holder of `credentials` pull a stored image. Members are not
    /// asked.
    pub fn check_pull_right<'a>(
        &'a self,
        image: &'a Image,
        reference: &'a str,
        credentials: Option<Credentials>,
    ) -> BoxFuture<'a, Result<(), ContentError>> {
        Box::pin(async move {
            let reference: Reference = reference.parse()?;
            let mut sources = pull::sources(&self.0, &reference, credentials).await?;
            let mut refusal = SourceError::NotFound("the image has no digest in this repository".to_owned());
            for digest in image.repository_digests(&reference).into_iter().take(DIGESTS_MAX) {
                match tags::resolve_at_registry(&mut sources, &Version::Digest(digest), SILENCE_MAX).await {
                    Ok(_) => return Ok(()),
                    Err(error) => refusal = error,
                }
            }
            Err(pull_error(&reference, vec![refusal]))
        })
    }

    /// Lets the pods of a namespace use an image from now on.
    pub fn admit(&self, id: Digest, namespace: String) -> BoxFuture<'static, Result<(), ContentError>> {
        let store = self.0.store.clone();
        Box::pin(blocking(move |_| store.change(|records| records.admit(&id, namespace))))
    }
}
