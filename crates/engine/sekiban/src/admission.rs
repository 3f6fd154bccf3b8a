//! The admission plugin: validates ImagePolicies, verifies the new images of workloads, and pins them to their digests.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, Loopback, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, object};
use engenho_content::{Reference, Version};
use engenho_tameshi::Verdict;
use engenho_tameshi::retention::RECEIPT_BYTES_MAX;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::checker::{Checker, ImageAccess};
use crate::policy::Policy;
use crate::{GROUP, existing_pods, receipt, workload};

/// Time for all images of one object.
const TIMEOUT: Duration = Duration::from_secs(12);

/// Maximum number of new images under a policy in one object, and the number that is checked at a time.
pub(crate) const IMAGES_MAX: usize = 256;
const CONCURRENCY_MAX: usize = 8;

/// Enforces the ImagePolicies. Without any, a write costs one empty range read.
pub struct ImageAdmission {
    checker: Checker,
    loaded: Mutex<LoadedPolicies>,
}

#[derive(Default)]
struct LoadedPolicies {
    /// The stored objects from which the policies were compiled.
    stored: Vec<bytes::Bytes>,
    policies: Vec<Arc<Policy>>,
}

/// An image that a write introduces, with the policies that cover it.
struct Covered {
    /// JSON pointer into the object.
    pointer: String,
    text: String,
    reference: Result<Reference, String>,
    policies: Vec<Arc<Policy>>,
}

impl ImageAdmission {
    /// Creates the plugin.
    pub fn new(access: Arc<dyn ImageAccess>) -> Self {
        Self {
            checker: Checker::new(access),
            loaded: Mutex::default(),
        }
    }

    fn policies(&self, server: &Loopback) -> Result<Vec<Arc<Policy>>, Status> {
        let (listed, mut loaded) = (
            server.storage().list(storage_key::IMAGE_POLICIES)?.kvs,
            self.loaded.lock(),
        );
        if !loaded.stored.iter().eq(listed.iter().map(|kv| &kv.value)) {
            let mut policies = Vec::new();
            for kv in &listed {
                let stored: Value =
                    serde_json::from_slice(&server.storage().open(kv)?.bytes).map_err(Status::internal)?;
                let unusable = |error| {
                    Status::internal(format!(
                        "ImagePolicy {:?} is invalid: {error}; correct or delete it",
                        object::name(&stored)
                    ))
                };
                policies.push(Arc::new(Policy::compile(&stored).map_err(unusable)?));
            }
            *loaded = LoadedPolicies {
                stored: listed.into_iter().map(|kv| kv.value).collect(),
                policies,
            };
        }
        Ok(loaded.policies.clone())
    }

    /// Returns the pod spec and its images that need a check, if there are any.
    fn covered(&self, write: &Write<'_>, object: &Value) -> Result<Option<(Value, Vec<Covered>)>, Status> {
        let resource = write.resource();
        let Some(root) = workload::pod_spec_pointer(&resource.group, &resource.plural) else {
            return Ok(None);
        };
        let is_exempt = match &*resource.plural {
            // A kubelet can only create mirror pods, which already run.
            "pods" => write.user().user.starts_with("system:node:") && workload::is_mirror(object),
            // A controller would undo a change of its template. Its pods are checked.
            _ => workload::controller(object).is_some(),
        };
        let mut policies = self.policies(&write.server())?;
        policies.retain(|policy| policy.covers_namespace(object::namespace(object)));
        let Some(spec) = object.pointer(root).filter(|_| !is_exempt && !policies.is_empty()) else {
            return Ok(None);
        };
        let (mut covered, mut bytes) = (Vec::new(), 0);
        for (field, text) in workload::images(spec) {
            let (pointer, reference) = (format!("{root}{field}"), parse(&text));
            // A name that is not a reference could stand for any image.
            let covers = |policy: &&Arc<Policy>| reference.as_ref().map_or(true, |image| policy.covers_image(image));
            let policies: Vec<_> = policies.iter().filter(covers).cloned().collect();
            if !policies.is_empty() && write.old.and_then(|old| old.pointer(&pointer)?.as_str()) != Some(&text) {
                bytes += text.len() * (1 + policies.len());
                if covered.len() == IMAGES_MAX || bytes > RECEIPT_BYTES_MAX {
                    return Err(write.forbidden(object, &receipt::too_large()));
                }
                covered.push(Covered {
                    pointer,
                    text,
                    reference,
                    policies,
                });
            }
        }
        Ok((!covered.is_empty()).then(|| (spec.clone(), covered)))
    }

    /// Checks one image, and returns its pinned name if it has passed a policy.
    async fn pin(
        &self,
        write: &Write<'_>,
        object: &Value,
        image: &Covered,
        secrets: &[Value],
        deadline: Instant,
    ) -> Result<Option<String>, Status> {
        let resolving = async {
            let reference = image.reference.clone()?;
            let resolved = self.checker.resolve(&reference, secrets).await;
            let (digest, warning) = resolved.map_err(|error| error.to_string())?;
            if let Some(reason) = warning {
                write.warn(format!(
                    "image {:?} may be pinned to an outdated build: {reason}",
                    image.text
                ));
            }
            Ok((digest, reference))
        };
        let (resolved, mut pinned) = (before(deadline, resolving).await, None);
        for policy in &image.policies {
            let checking = async {
                let (digest, reference) = resolved.clone()?;
                self.checker
                    .check(object::namespace(object), policy, &reference, &digest, secrets)
                    .await
                    .map(|_| digest)
                    .map_err(|error| error.to_string())
            };
            match before(deadline, checking).await {
                Ok(digest) => pinned = Some(format!("{}@{digest}", image.text.split('@').next().unwrap_or_default())),
                Err(reason) if policy.is_enforced => {
                    return Err(write.forbidden(object, &failure(image, policy, &reason)));
                }
                Err(reason) => write.warn(failure(image, policy, &reason)),
            }
        }
        Ok(pinned)
    }
}

/// Parses an image name. A runtime would also accept the ID of an image that it has, from any repository.
pub(crate) fn parse(image: &str) -> Result<Reference, String> {
    let digits = image.strip_prefix("sha256:").unwrap_or(image);
    if digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("an image ID has no repository; use the image's name".to_owned());
    }
    image
        .parse()
        .map_err(|error: engenho_content::InvalidReference| error.to_string())
}

async fn before<T>(deadline: Instant, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| Err(format!("the registry did not answer within {} s", TIMEOUT.as_secs()));
    timeout_at(deadline, Box::pin(work)).await.unwrap_or_else(late)
}

fn failure(image: &Covered, policy: &Policy, reason: &str) -> String {
    format!("image {:?} fails ImagePolicy {:?}: {reason}", image.text, policy.name)
}

#[async_trait]
impl Admitter for ImageAdmission {
    fn uses_managed_fields(&self) -> bool {
        false
    }

    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        matches!(subresource, "" | "ephemeralcontainers")
            && (group == GROUP || workload::pod_spec_pointer(group, plural).is_some())
    }

    async fn mutate(&self, write: &Write<'_>, object: &mut Value) -> Result<(), Status> {
        let Some((spec, covered)) = self.covered(write, object)? else {
            return Ok(());
        };
        let secrets = workload::pull_secrets(&write.server(), object::namespace(object), &spec)?;
        let deadline = Instant::now() + TIMEOUT;
        let checks = covered
            .iter()
            .map(|image| self.pin(write, object, image, &secrets, deadline));
        let checks = stream::iter(Vec::from_iter(checks)).buffered(CONCURRENCY_MAX);
        let pinned: Vec<_> = checks.try_collect().await?;
        for (image, pinned) in covered.iter().zip(pinned) {
            if let Some(pinned) = pinned
                && let Some(field) = object.pointer_mut(&image.pointer)
            {
                *field = pinned.into();
            }
        }
        Ok(())
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        if write.resource().group == GROUP {
            let policy = Policy::compile(object).map_err(|error| write.invalid(object, &error.field, &error.detail))?;
            if write.old.is_none_or(|old| old["spec"] != object["spec"]) {
                existing_pods::warn(write, &policy)?;
            }
        }
        let Some((spec, covered)) = self.covered(write, object)? else {
            return Ok(TxnExtras::default());
        };
        let mut verdicts = Vec::new();
        for (image, policy) in covered
            .iter()
            .flat_map(|image| image.policies.iter().map(move |policy| (image, policy)))
        {
            let signer = match image.reference.as_ref().map(Reference::version) {
                Ok(Version::Digest(digest)) => self.checker.known(policy, digest),
                _ => None,
            };
            if signer.is_none() && policy.is_enforced {
                return Err(write.forbidden(
                    object,
                    &failure(image, policy, "the policy changed during admission; try again"),
                ));
            }
            verdicts.push(Verdict {
                image: image.text.clone(),
                policy: policy.name.clone(),
                policy_hash: policy.hash,
                signer,
            });
        }
        receipt::write(write, object, &spec, verdicts)
    }
}
