//! Pod certificate manager (KEP-4317). Each `podCertificate` source has a task that requests and refreshes its
//! certificate. A private key exists only in that task's memory and in the pod's tmpfs.

mod key;
mod request;
mod state;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engenho_client::Client;
use engenho_features::KubernetesVersion;
use foundation::{Backoff, input, task};
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::key::KeyType;
use self::request::Answer;
use self::state::{Credential, State};
use super::{Change, change};
use crate::blocking::blocking;
use crate::clock::wait_until;
use crate::{VolumeError, VolumeEvent, pods};

/// Maximum number of `podCertificate` sources of a pod. Each makes requests with the node's rights.
const POD_SOURCES_MAX: usize = 64;
/// Delays between requests that did not yield a fresh certificate.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(60));
/// Maximum size of a file that is read back. A chain has at most 100 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The paths and contents of a source's files.
pub(crate) type CertificateFiles = Vec<(String, Vec<u8>)>;

/// A `podCertificate` source that the kubelet can serve.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CertificateSource {
    projection: PodCertificateProjection,
    key_type: KeyType,
}

impl CertificateSource {
    /// # Errors
    /// The key type is unknown, or the pod has too many such sources.
    pub(crate) fn of(pod: &Pod, projection: &PodCertificateProjection) -> Result<Self, VolumeError> {
        let projected = pods::volumes(pod).iter().flat_map(|volume| &volume.projected);
        let sources = projected.flat_map(|volume| volume.sources.iter().flatten());
        if sources
            .flat_map(|source| &source.pod_certificate)
            .nth(POD_SOURCES_MAX)
            .is_some()
        {
            return Err(VolumeError::Invalid(format!(
                "the pod has more than {POD_SOURCES_MAX} podCertificate sources; let its containers share a volume"
            )));
        }
        Ok(Self {
            projection: projection.clone(),
            key_type: KeyType::parse(&projection.key_type).map_err(|error| VolumeError::Invalid(error.to_string()))?,
        })
    }
}

/// The parts that the requests of all pods share.
pub(crate) struct Origin {
    pub client: Client,
    pub kubernetes: KubernetesVersion,
    pub node_name: String,
    pub events: mpsc::Sender<VolumeEvent>,
}

/// The pod certificates of this node.
pub(crate) struct PodCertificates {
    origin: Arc<Origin>,
    /// Held while an RSA key is generated.
    rsa_turn: Arc<tokio::sync::Mutex<()>>,
    stop: CancellationToken,
    tasks: TaskTracker,
    held: Mutex<Vec<Weak<PodCertificate>>>,
}

/// Handle of one source's certificate. Dropping it ends the refreshes, and forgets the key.
pub(crate) struct PodCertificate {
    projection: PodCertificateProjection,
    state: watch::Receiver<State>,
    _stop: DropGuard,
}

impl PodCertificates {
    pub(crate) fn new(origin: Origin, stop: CancellationToken, tasks: TaskTracker) -> Self {
        Self {
            origin: Arc::new(origin),
            rsa_turn: Arc::default(),
            stop,
            tasks,
            held: Mutex::default(),
        }
    }

    /// Starts to request the certificates of a source.
    pub(crate) fn hold(&self, pod: &Pod, source: &CertificateSource) -> Arc<PodCertificate> {
        let (sender, state) = watch::channel(State::Pending(None));
        let issuer = Issuer {
            origin: self.origin.clone(),
            rsa_turn: self.rsa_turn.clone(),
            pod: pod.clone(),
            source: source.clone(),
            state: sender,
        };
        let stop = self.stop.child_token();
        let issuing = stop.clone().run_until_cancelled_owned(Box::pin(issuer.run()));
        task::isolated("pod certificate refresh", issuing).spawn_tracked(&self.tasks);
        let certificate = Arc::new(PodCertificate {
            projection: source.projection.clone(),
            state,
            _stop: stop.drop_guard(),
        });
        let mut held = self.held.lock();
        held.retain(|certificate| certificate.strong_count() > 0);
        held.push(Arc::downgrade(&certificate));
        certificate
    }

    /// Counts the sources by signer and state.
    pub(crate) fn states(&self) -> BTreeMap<(String, &'static str), usize> {
        let now = Timestamp::now();
        let mut counts = BTreeMap::new();
        for certificate in self.held.lock().iter().filter_map(Weak::upgrade) {
            let signer = certificate.projection.signer_name.clone();
            *counts
                .entry((signer, certificate.state.borrow().label(now)))
                .or_default() += 1;
        }
        counts
    }
}

impl PodCertificate {
    /// Waits for the signer's first answer.
    pub(crate) async fn answered(&self) {
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| !matches!(state, State::Pending(_))).await;
    }

    /// Returns a future that resolves at the next change.
    pub(crate) fn change(&self) -> Change {
        change(self.state.clone())
    }

    /// Returns the source's files. Until the first answer, they are those that an earlier kubelet left in `volume`, so
    /// that a running pod depends on neither the signer nor the API server when the kubelet restarts.
    ///
    /// # Errors
    /// There is no certificate yet, or the signer has refused one.
    pub(crate) async fn files(&self, volume: &Path) -> Result<CertificateFiles, VolumeError> {
        let paths = state::paths(&self.projection);
        let state = self.state.borrow().clone();
        match state {
            State::Issued(credential) => {
                let files = paths.into_iter().zip(credential.contents());
                Ok(Vec::from_iter(files.filter_map(|(path, text)| {
                    Some((path?.to_owned(), text.into_bytes()))
                })))
            }
            State::Refused(refusal) => Err(VolumeError::Api(format!(
                "PodCertificateRequest was permanently {}: {}",
                refusal.outcome.word(),
                refusal.detail
            ))),
            State::Pending(error) => {
                let paths = Vec::from_iter(paths.into_iter().flatten().map(str::to_owned));
                let volume = volume.to_owned();
                let read = move |path: String| {
                    let content = input::read(volume.join(&path), FILE_BYTES_MAX).ok()?;
                    Some((path, content))
                };
                let kept: Option<CertificateFiles> =
                    blocking(move || Ok(paths.into_iter().map(read).collect())).await?;
                kept.ok_or_else(|| {
                    let cause = error.unwrap_or_else(|| format!("waiting for signer {}", self.projection.signer_name));
                    VolumeError::Timeout(format!("credential bundle is not issued yet: {cause}"))
                })
            }
        }
    }
}

/// The task of one source.
struct Issuer {
    origin: Arc<Origin>,
    rsa_turn: Arc<tokio::sync::Mutex<()>>,
    pod: Pod,
    source: CertificateSource,
    state: watch::Sender<State>,
}

impl Issuer {
    async fn run(self) {
        let mut backoff = BACKOFF;
        let mut answer = self.answer().await;
        loop {
            let credential = match answer {
                Answer::Issued(credential) => credential,
                Answer::Refused(refusal, name) => {
                    let message = format!(
                        "PodCertificateRequest {name} {}: {}",
                        refusal.outcome.word(),
                        refusal.detail
                    );
                    self.warn(refusal.outcome.reason(), message);
                    self.state.send_replace(State::Refused(refusal));
                    return;
                }
            };
            self.state.send_replace(State::Issued(credential.clone()));
            // If this node's clock is far ahead, every certificate is due at once.
            if credential.refresh_at <= Timestamp::now() {
                sleep(backoff.next_delay()).await;
            } else {
                backoff.reset();
                wait_until(Some(credential.refresh_at)).await;
            }
            answer = tokio::select! {
                answer = self.answer() => answer,
                never = self.report_lateness(&credential) => match never {},
            };
        }
    }

    /// Makes requests for one new key until the signer answers one.
    async fn answer(&self) -> Answer {
        let mut key = None;
        let mut backoff = BACKOFF;
        loop {
            let error = match Box::pin(self.request(&mut key)).await {
                Ok(answer) => return answer,
                Err(error) => error,
            };
            tracing::warn!(pod = pods::name(&self.pod), %error, "failed to get a pod certificate; retrying");
            self.state.send_if_modified(|state| {
                if let State::Pending(last) = state {
                    *last = Some(error.to_string());
                }
                false
            });
            sleep(backoff.next_delay()).await;
        }
    }

    /// Records an Event when the refresh is overdue, and one when the certificate expires.
    async fn report_lateness(&self, credential: &Credential) -> std::convert::Infallible {
        let report = async |time, reason, message: &str| {
            wait_until(Some(time)).await;
            self.warn(reason, message.to_owned());
        };
        tokio::join!(
            report(
                credential.overdue_at(),
                "CertificateOverdueForRefresh",
                "PodCertificate refresh overdue"
            ),
            report(credential.not_after, "CertificateExpired", "PodCertificate expired"),
        );
        std::future::pending().await
    }

    fn warn(&self, reason: &'static str, message: String) {
        VolumeEvent::warning(&self.pod, reason, message).record(&self.origin.events);
    }
}
