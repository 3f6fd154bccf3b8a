//! Image manager: applies the image pull policy, pulls images with back-off, and records the pull Events.

pub(crate) mod access;
mod credentials;
pub(crate) mod gc;
pub(crate) mod gc_policy;
pub(crate) mod keyring;
mod name;
pub(crate) mod providers;
mod pull_records;
pub(crate) mod verification;
pub(crate) mod verifier;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_apimachinery::duration::format_truncated;
use engenho_content::{Images, TagSource};
use engenho_cri::{IMPORTED_ANNOTATION, Runtime, RuntimeError, v1};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use k8s_openapi::api::core::v1::{Pod, Secret};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::keyring::Keyring;
use self::pull_records::PullSecret;
use self::verifier::{RecordedPull, Verifier};
use crate::backoff::Backoff;
use crate::clock;
use crate::events::{Kind, Recorder};

/// Returns the member's image store, or `None` while it is not open.
pub type ImageStoreLookup = Arc<dyn Fn() -> Option<Images> + Send + Sync>;

/// The image that a container needs.
pub(crate) struct ImageRequest<'a> {
    /// The pod.
    pub pod: &'a Arc<Pod>,
    /// Field path of the container, for Events.
    pub path: &'a str,
    /// The image name as written in the pod spec.
    pub image: &'a str,
    /// `imagePullPolicy`: `Always`, `IfNotPresent` or `Never`.
    pub policy: Option<&'a str>,
    /// Handler of the pod's RuntimeClass.
    pub handler: &'a str,
    /// Configuration of the pod's sandbox.
    pub sandbox: &'a v1::PodSandboxConfig,
}

/// An image that is present on the node.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LocalImage {
    /// The image reference to create containers from.
    pub reference: String,
    /// The image status from the runtime.
    pub image: v1::Image,
}

/// A failure to get an image, as the container's waiting reason and message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImageError {
    pub reason: &'static str,
    pub message: String,
    /// Time of the next attempt, in milliseconds since the Unix epoch; `None` for the default delay.
    pub until_ms: Option<u64>,
}

/// Image reference, start, duration and source of a pull, shared by all its waiters.
type PullResult = Result<(String, Instant, Duration, TagSource), RuntimeError>;
/// Image, runtime handler, and the UIDs and resource versions of the pull secrets.
type PullKey = (String, String, Vec<(String, String)>);

/// Pulls images in parallel. Concurrent requests for the same image share one pull.
pub(crate) struct ImageManager {
    runtime: Arc<dyn Runtime>,
    store: ImageStoreLookup,
    keyring: Keyring,
    /// `None` if KubeletEnsureSecretPulledImages is off.
    verifier: Option<Arc<Verifier>>,
    recorder: Recorder,
    permits: Arc<Semaphore>,
    /// Pulls in progress. A pull is cancelled when its last waiter is dropped.
    pulling: Mutex<BTreeMap<PullKey, WeakShared<BoxFuture<'static, PullResult>>>>,
    failed: Mutex<PullFailures>,
}

/// Failed pulls, by pod UID and image.
#[derive(Default)]
struct PullFailures {
    backoff: Backoff,
    /// The last error, and the time at which the back-off ends.
    problems: BTreeMap<String, (String, u64)>,
}

impl ImageManager {
    /// Creates a manager that runs at most `parallel` pulls at once. `config` is the path of an optional file in the
    /// format of Docker's `config.json`.
    pub(crate) fn new(runtime: Arc<dyn Runtime>, recorder: Recorder, config: PathBuf, parallel: usize) -> Self {
        Self {
            runtime,
            keyring: Keyring::new(config, Vec::new()),
            store: Arc::new(|| None),
            verifier: None,
            recorder,
            permits: Arc::new(Semaphore::new(parallel.max(1))),
            pulling: Mutex::default(),
            failed: Mutex::default(),
        }
    }

    /// Adds image credential provider plugins.
    pub(crate) fn with_providers(self, providers: Vec<providers::CredentialProvider>) -> Self {
        let keyring = Keyring::new(self.keyring.config, providers);
        Self { keyring, ..self }
    }

    /// Makes tags follow the cluster's latest build.
    pub(crate) fn with_store(self, store: ImageStoreLookup) -> Self {
        Self { store, ..self }
    }

    /// Makes pods prove their access to cached images.
    pub(crate) fn with_verifier(self, verifier: Option<Arc<Verifier>>) -> Self {
        Self { verifier, ..self }
    }

    /// Resets the image pull back-off of a pod.
    pub(crate) fn forget(&self, uid: &str) {
        let mut failed = self.failed.lock();
        let prefix = format!("{uid}_");
        let keys: Vec<String> = failed
            .problems
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix))
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            failed.problems.remove(&key);
            failed.backoff.forget(&key);
        }
    }

    /// Ensures that an image is present, according to the pull policy. `secrets` yields the pod's image pull secrets,
    /// and is awaited only if credentials are needed.
    pub(crate) async fn ensure(
        &self,
        request: &ImageRequest<'_>,
        secrets: impl Future<Output = Vec<Arc<Secret>>> + Send,
    ) -> Result<LocalImage, ImageError> {
        let named = match name::parse(request.image) {
            Ok(named) => named,
            Err(problem) => {
                let message = format!("Failed to apply default image tag {:?}: {problem}", request.image);
                return Err(self.missing(request, "InspectFailed", "InvalidImageName", message));
            }
        };
        let mut spec = v1::ImageSpec {
            image: named.image.clone(),
            annotations: request.pod.metadata.annotations.clone().unwrap_or_default(),
            user_specified_image: request.image.to_owned(),
            runtime_handler: request.handler.to_owned(),
        };
        // A runtime may echo these annotations in the image status.
        spec.annotations.remove(IMPORTED_ANNOTATION);
        if request.policy != Some("Always") {
            let mut found = self.runtime.image_status(&spec).await;
            if request.policy == Some("Never")
                && matches!(found, Ok(None))
                && let Some(store) = (self.store)()
                // An import is for the whole cluster. Without a cached image, the store fetches nothing else.
                && store.refresh(&spec.image, "").await.replacement.is_some()
            {
                found = self.runtime.image_status(&spec).await;
            }
            match found {
                Ok(Some(image)) => return Box::pin(self.use_cached(request, &named, spec, image, secrets)).await,
                Ok(None) => {}
                Err(error) => {
                    let message = format!("Failed to inspect image {:?}: {error}", request.image);
                    return Err(self.missing(request, "InspectFailed", "ImageInspectError", message));
                }
            }
        }
        self.pull(request, &named, spec, secrets).await
    }

    /// Returns a cached image if the pod may use it. Otherwise the pod has to pull it, which checks its credentials.
    async fn use_cached(
        &self,
        request: &ImageRequest<'_>,
        named: &name::ImageName,
        spec: v1::ImageSpec,
        image: v1::Image,
        secrets: impl Future<Output = Vec<Arc<Secret>>> + Send,
    ) -> Result<LocalImage, ImageError> {
        let cached = image.id.clone();
        let (image, warning) = self.latest_build(request, &spec, image).await;
        let mut message = match image.id == cached {
            true => already_present(request),
            false => format!(
                "Container image {:?} was updated to the cluster's latest build {}",
                request.image, image.id
            ),
        };
        if let Some(verifier) = &self.verifier {
            if !verifier.admits_all(named, &image) {
                let secrets = secrets.await;
                if !verifier
                    .admits(named, &image.id, &PullSecret::all(&secrets, named))
                    .await
                {
                    return self.pull(request, named, spec, std::future::ready(secrets)).await;
                }
            }
            message.push_str(" and can be accessed by the pod");
        }
        match warning {
            Some(reason) => self.warn_of_fallback(request, &image, &reason),
            None => self.record_event(request, Kind::Normal, "Pulled", message),
        }
        Ok(LocalImage {
            reference: image.id.clone(),
            image,
        })
    }

    /// Replaces a cached image if a member has a later build of its tag. Returns the image to use, and the reason why
    /// it may be outdated.
    async fn latest_build(
        &self,
        request: &ImageRequest<'_>,
        spec: &v1::ImageSpec,
        cached: v1::Image,
    ) -> (v1::Image, Option<String>) {
        let Some(store) = (self.store)() else {
            return (cached, None);
        };
        let refreshed = store.refresh(&spec.image, &cached.id).await;
        let Some(id) = refreshed.replacement.map(|id| id.to_string()) else {
            return (cached, refreshed.warning);
        };
        let mut found = self.runtime.image_status(spec).await;
        if matches!(&found, Ok(Some(image)) if image.id == cached.id) {
            // An external runtime has its own store, and gets the build through the registry mirror.
            found = match self
                .runtime
                .pull_image(spec.clone(), None, Some(request.sandbox.clone()))
                .await
            {
                Ok(_) => self.runtime.image_status(spec).await,
                Err(error) => Err(error),
            };
        }
        let missed = format!("the container runtime did not take the later build {id}");
        match found {
            Ok(Some(image)) if image.id == id => (image, refreshed.warning),
            Ok(other) => (other.unwrap_or(cached), Some(missed)),
            Err(error) => (cached, Some(format!("{missed}: {error}"))),
        }
    }

    fn warn_of_fallback(&self, request: &ImageRequest<'_>, image: &v1::Image, reason: &str) {
        let message = format!(
            "Image {:?} may be outdated, using {}: {reason}",
            request.image, image.id
        );
        self.record_event(request, Kind::Warning, "ImageFallback", message);
    }

    /// Pulls an image, unless the pull policy or the back-off forbids it.
    async fn pull(
        &self,
        request: &ImageRequest<'_>,
        named: &name::ImageName,
        spec: v1::ImageSpec,
        secrets: impl Future<Output = Vec<Arc<Secret>>> + Send,
    ) -> Result<LocalImage, ImageError> {
        if request.policy == Some("Never") {
            let message = format!(
                "Container image {:?} is not present with pull policy of Never",
                request.image
            );
            return Err(self.missing(request, "ErrImageNeverPull", "ErrImageNeverPull", message));
        }
        let uid = request.pod.metadata.uid.as_deref().unwrap_or_default();
        let key = format!("{uid}_{}", named.image);
        let held = self.failed.lock().problems.get(&key).cloned();
        if let Some((problem, until_ms)) = held.filter(|(_, until)| *until > clock::now_ms()) {
            let message = format!("Back-off pulling image {:?}", request.image);
            self.record_event(request, Kind::Normal, "BackOff", message.clone());
            return Err(ImageError {
                reason: "ImagePullBackOff",
                message: format!("{message}: {problem}"),
                until_ms: Some(until_ms),
            });
        }
        let secrets = secrets.await;
        self.record_event(
            request,
            Kind::Normal,
            "Pulling",
            format!("Pulling image {:?}", request.image),
        );
        let began = Instant::now();
        let is_always = request.policy == Some("Always");
        let stored = (self.store)().and_then(|store| store.find(&named.image));
        let mut pulled = self.pulled(request, named, spec.clone(), &secrets).await;
        // A pull that another pod started may have resolved the tag before the last push.
        if is_always && pulled.as_ref().is_ok_and(|(_, started, ..)| *started < began) {
            pulled = self.pulled(request, named, spec.clone(), &secrets).await;
        }
        let whole = began.elapsed();
        let (reference, _, alone, source) = match pulled {
            Ok((.., TagSource::Unconfirmed(reason))) if is_always => {
                let message = format!("{reason}; set imagePullPolicy: IfNotPresent to run the members' copy");
                return Err(self.pull_failed(request, key, &RuntimeError::Failed(message)));
            }
            Ok(pulled) => pulled,
            Err(error) => return Err(self.pull_failed(request, key, &error)),
        };
        {
            let mut failed = self.failed.lock();
            failed.problems.remove(&key);
            failed.backoff.forget(&key);
        }
        let pulled = v1::ImageSpec {
            image: reference.clone(),
            ..spec
        };
        let image = match self.runtime.image_status(&pulled).await {
            Ok(image) => image.unwrap_or_default(),
            Err(error) => {
                let message = format!("Failed to inspect image {:?}: {error}", request.image);
                return Err(self.missing(request, "InspectFailed", "ImageInspectError", message));
            }
        };
        let [alone, whole] = [alone, whole].map(|time| format_truncated(time, Duration::from_millis(1)));
        let success = |from: &str| {
            format!(
                "Successfully pulled image {:?}{from} in {alone} ({whole} including waiting). Image size: {} bytes.",
                request.image, image.size
            )
        };
        let record = |message| self.record_event(request, Kind::Normal, "Pulled", message);
        match source {
            // Upstream's message repeats the runtime's result, and names no source.
            TagSource::Registry | TagSource::Unknown => record(success("")),
            TagSource::Fallback(reason) | TagSource::Unconfirmed(reason) => {
                self.warn_of_fallback(request, &image, &reason)
            }
            TagSource::UncheckedImport(error) if is_always => {
                let reason = format!(
                    "it is the latest import, but the registry did not answer ({error}); use IfNotPresent if \
                     there is none"
                );
                self.warn_of_fallback(request, &image, &reason);
            }
            _ if stored.is_some_and(|stored| stored.id.to_string() == image.id) => record(already_present(request)),
            _ => record(success(" from another member")),
        }
        Ok(LocalImage { reference, image })
    }

    /// Pulls an image, or joins an identical pull in progress.
    async fn pulled(
        &self,
        request: &ImageRequest<'_>,
        named: &name::ImageName,
        spec: v1::ImageSpec,
        secrets: &[Arc<Secret>],
    ) -> PullResult {
        let versions = secrets.iter().map(|secret| {
            let metadata = &secret.metadata;
            let text = |part: &Option<String>| part.clone().unwrap_or_default();
            (text(&metadata.uid), text(&metadata.resource_version))
        });
        let key = (spec.image.clone(), spec.runtime_handler.clone(), versions.collect());
        let auths = self.keyring.lookup(secrets, &named.registry, &named.repository).await;
        let pulling = {
            let mut all = self.pulling.lock();
            let is_in_progress = |pulling: &Shared<_>| pulling.peek().is_none();
            all.retain(|_, weak| weak.upgrade().as_ref().is_some_and(is_in_progress));
            match all.get(&key).and_then(WeakShared::upgrade) {
                Some(pulling) => pulling,
                None => {
                    let (runtime, permits) = (self.runtime.clone(), self.permits.clone());
                    let recorded = self.verifier.clone().map(|verifier| RecordedPull {
                        verifier,
                        repository: named.qualified(),
                        secrets: PullSecret::all(secrets, named),
                    });
                    let store = (self.store)();
                    let pulling = pull(runtime, store, permits, spec, auths, request.sandbox.clone(), recorded)
                        .boxed()
                        .shared();
                    if let Some(weak) = pulling.downgrade() {
                        all.insert(key, weak);
                    }
                    pulling
                }
            }
        };
        pulling.await
    }

    fn pull_failed(&self, request: &ImageRequest<'_>, key: String, error: &RuntimeError) -> ImageError {
        let message = format!("Failed to pull image {:?}: {error}", request.image);
        self.record_event(request, Kind::Warning, "Failed", message);
        let (reason, message) = classify_pull_error(request.image, &error.to_string());
        let now = clock::now_ms();
        let mut failed = self.failed.lock();
        failed.backoff.next(&key, now, now);
        let until_ms = failed.backoff.until_ms(&key, now);
        failed.problems.insert(key, (format!("{reason}: {message}"), until_ms));
        // Retry soon, because the next attempt changes the reason to ImagePullBackOff.
        ImageError {
            reason,
            message,
            until_ms: Some(now + PULL_ERROR_MS),
        }
    }

    fn missing(
        &self,
        request: &ImageRequest<'_>,
        event: &'static str,
        reason: &'static str,
        message: String,
    ) -> ImageError {
        self.record_event(request, Kind::Warning, event, message.clone());
        ImageError {
            reason,
            message,
            until_ms: None,
        }
    }

    fn record_event(&self, request: &ImageRequest<'_>, kind: Kind, reason: &'static str, message: String) {
        self.recorder
            .container(request.pod, request.path, kind, reason, message);
    }
}

fn already_present(request: &ImageRequest<'_>) -> String {
    format!("Container image {:?} already present on machine", request.image)
}

/// Time for which a container shows the pull error before it shows ImagePullBackOff, in milliseconds.
const PULL_ERROR_MS: u64 = 2_000;

/// Pulls with each credential in turn, or anonymously if there is none. The members' copy is the last resort.
async fn pull(
    runtime: Arc<dyn Runtime>,
    store: Option<Images>,
    permits: Arc<Semaphore>,
    spec: v1::ImageSpec,
    auths: Vec<v1::AuthConfig>,
    sandbox: v1::PodSandboxConfig,
    recorded: Option<RecordedPull>,
) -> PullResult {
    // The semaphore is never closed.
    let _permit = permits.acquire().await.ok();
    let began = Instant::now();
    let mut auths: Vec<Option<v1::AuthConfig>> = auths.into_iter().map(Some).collect();
    if auths.is_empty() {
        auths.push(None);
    }
    let mut last: PullResult = Err(RuntimeError::Failed("no image pull was attempted".to_owned()));
    for auth in auths {
        let observer = store.as_ref().map(|store| store.observe_tag(&spec.image));
        let pulled = match &recorded {
            Some(recorded) => recorded.attempt(&runtime, &spec, auth, &sandbox).await,
            None => runtime.pull_image(spec.clone(), auth, Some(sandbox.clone())).await,
        };
        match pulled {
            Ok(reference) => {
                let source = observer.map_or(TagSource::Unknown, |observer| observer.source());
                let is_confirmed = !matches!(source, TagSource::Unconfirmed(_));
                last = Ok((reference, began, began.elapsed(), source));
                if is_confirmed {
                    break;
                }
            }
            Err(error) => last = last.or(Err(error)),
        }
    }
    last
}

/// Maps a pull error to the container's waiting reason and message.
fn classify_pull_error(image: &str, error: &str) -> (&'static str, String) {
    let special = [
        ("RegistryUnavailable", "the registry is unavailable"),
        ("SignatureValidationFailed", "the signature validation failed"),
    ];
    for (reason, why) in special {
        if let Some(more) = error.strip_prefix(reason) {
            return (reason, format!("image pull failed for {image} because {why}{more}"));
        }
    }
    ("ErrImagePull", error.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_errors_map_to_waiting_reasons() {
        let (reason, message) = classify_pull_error("a/b", "RegistryUnavailable: no route");
        let expected = "image pull failed for a/b because the registry is unavailable: no route";
        assert_eq!((reason, message.as_str()), ("RegistryUnavailable", expected));
        assert_eq!(classify_pull_error("a/b", "not found").0, "ErrImagePull");
    }
}
