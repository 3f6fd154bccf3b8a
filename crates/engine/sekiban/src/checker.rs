//! Checks an image against a policy, with signatures from this member, then its peers, then the registry.

use std::sync::Arc;

use async_trait::async_trait;
use engenho_content::{ContentError, Credentials, Digest, Images, Reference, Signature};
use engenho_tameshi::tree::Hash;
use foundation::sync::KeyedMutex;
use quick_cache::sync::Cache;
use serde_json::Value;

use crate::policy::{Policy, Satisfied};

const VERDICTS_MAX: usize = 4_096;
/// Number of images of one namespace whose signatures are in memory at a time.
const LANES: u8 = 4;

/// This member's access to images.
#[async_trait]
pub trait ImageAccess: Send + Sync {
    /// Returns the image store.
    async fn store(&self) -> Result<Images, String>;

    /// Returns the credentials that a kubelet would try for an image, given the pod's pull Secrets.
    async fn credentials(&self, image: &Reference, secrets: &[Value]) -> Vec<Credentials>;
}

/// The reason why an image has not passed a policy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error("{0}")]
    Store(String),
    #[error(transparent)]
    Resolve(ContentError),
    #[error("{0}")]
    Unsatisfied(String),
    #[error("{reason}; {error}")]
    Fetch {
        reason: Box<CheckError>,
        error: ContentError,
    },
    #[error(transparent)]
    Interrupted(tokio::task::JoinError),
}

pub(crate) struct Checker {
    access: Arc<dyn ImageAccess>,
    /// Signers by policy and digest. Failures are not cached, so that an image passes as soon as it is signed.
    verified: Cache<(Hash, Digest), String>,
    /// By namespace and lane. The replicas of a workload wait for the first one's result, and no namespace waits for
    /// another's registry.
    checking: KeyedMutex<(String, u8)>,
}

impl Checker {
    pub(crate) fn new(access: Arc<dyn ImageAccess>) -> Self {
        Self {
            access,
            verified: Cache::new(VERDICTS_MAX),
            checking: KeyedMutex::default(),
        }
    }

    /// Returns the signer, if the digest has passed the policy recently.
    pub(crate) fn known(&self, policy: &Policy, digest: &Digest) -> Option<String> {
        self.verified.get(&(policy.hash, digest.clone()))
    }

    /// Returns the digest of an image, and the reason why it may be outdated.
    pub(crate) async fn resolve(
        &self,
        image: &Reference,
        secrets: &[Value],
    ) -> Result<(Digest, Option<String>), CheckError> {
        let store = self.access.store().await.map_err(CheckError::Store)?;
        self.with_credentials(image, secrets, |credentials| store.resolve(image, credentials))
            .await
            .map_err(CheckError::Resolve)
    }

    /// Returns the signer that satisfies the policy.
    pub(crate) async fn check(
        &self,
        namespace: &str,
        policy: &Arc<Policy>,
        image: &Reference,
        digest: &Digest,
        secrets: &[Value],
    ) -> Result<String, CheckError> {
        if let Some(signer) = self.known(policy, digest) {
            return Ok(signer);
        }
        let lane = digest.hex().bytes().fold(0, u8::wrapping_add) % LANES;
        let _first = self.checking.lock((namespace.to_owned(), lane)).await;
        if let Some(signer) = self.known(policy, digest) {
            return Ok(signer);
        }
        let store = self.access.store().await.map_err(CheckError::Store)?;
        let mut signatures = store.signatures(digest).await;
        let mut result = verify(policy, digest, &signatures).await;
        if result.is_err() {
            signatures.extend(store.peer_signatures(digest).await);
            result = verify(policy, digest, &signatures).await;
        }
        if let Err(reason) = result {
            let fetched = self.with_credentials(image, secrets, |credentials| {
                store.fetch_signatures(image, digest, credentials)
            });
            signatures.extend(fetched.await.map_err(|error| CheckError::Fetch {
                reason: Box::new(reason),
                error,
            })?);
            result = verify(policy, digest, &signatures).await;
        }
        let Satisfied { signer, signatures } = result?;
        if let Err(error) = store.keep_signatures(digest, signatures).await {
            tracing::warn!(%digest, %error, "failed to store verified signatures");
        }
        self.verified.insert((policy.hash, digest.clone()), signer.clone());
        Ok(signer)
    }

    /// Tries each of the pod's credentials, and then none.
    async fn with_credentials<T, F: Future<Output = Result<T, ContentError>>>(
        &self,
        image: &Reference,
        secrets: &[Value],
        request: impl Fn(Option<Credentials>) -> F,
    ) -> Result<T, ContentError> {
        for credentials in self.access.credentials(image, secrets).await {
            match request(Some(credentials)).await {
                Err(ContentError::Unauthorized { .. }) => {}
                result => return result,
            }
        }
        request(None).await
    }
}

async fn verify(policy: &Arc<Policy>, digest: &Digest, signatures: &[Signature]) -> Result<Satisfied, CheckError> {
    let (policy, digest, signatures) = (Arc::clone(policy), digest.clone(), signatures.to_vec());
    foundation::sync::try_blocking(
        move || policy.check(&digest, &signatures).map_err(CheckError::Unsatisfied),
        CheckError::Interrupted,
    )
    .await
}
