//! Read-only client of a Kubernetes cluster: discovery, and paged lists with bounded memory.

mod discovery;
mod list;
mod transport;

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use engenho_client::KubeContext;
use foundation::Backoff;
use foundation::failure::refused;
use http::{Response, header};
use serde_json::Value;

pub use list::List;
use transport::{Transport, describe};

/// The largest response that is read. It fits several objects of the largest size that an API server stores.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Number of 429 responses after which a request fails.
const THROTTLED_MAX: u32 = 30;

/// The effort that is spent on one request.
#[derive(Clone, Copy)]
struct RetryPolicy {
    timeout: Duration,
    attempts: u32,
}

impl RetryPolicy {
    /// For the first contact and for aggregated APIs, whose failure must not keep the user waiting.
    const ONCE: Self = Self {
        timeout: Duration::from_secs(20),
        attempts: 1,
    };
    /// For a kubelet, whose machine may be off.
    const BRIEF: Self = Self {
        timeout: Duration::from_secs(5),
        attempts: 1,
    };
    /// Outlasts the API server's own timeout of 60 s, and an outage of 15 s.
    const PERSISTENT: Self = Self {
        timeout: Duration::from_secs(90),
        attempts: 7,
    };
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("{0}")]
    Unreachable(String),
    #[error("the response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("HTTP {code} ({:.400})", status["message"].as_str().unwrap_or("no message"))]
    Status { code: u16, status: Value },
}

/// A connection to a cluster that can only read.
#[derive(Clone)]
pub struct Reader {
    transport: Transport,
    version: String,
}

impl Reader {
    /// Loads the kubeconfig, and checks that its server is a Kubernetes API server.
    pub async fn open(context: &KubeContext) -> anyhow::Result<Self> {
        let mut reader = Self {
            transport: Transport::open(context).await?,
            version: String::new(),
        };
        let body = match reader.get("/version", RetryPolicy::ONCE).await {
            Ok(body) => body,
            Err(ReadError::Status { code: 404, .. }) => Bytes::new(),
            Err(error) => return Err(reader.explain("the version", &error)),
        };
        let info: Value = serde_json::from_slice(&body).unwrap_or_default();
        let Some(version) = info["gitVersion"].as_str() else {
            bail!(
                "{} is not a Kubernetes API server: check `server` in the kubeconfig",
                reader.server()
            );
        };
        reader.version = version.to_owned();
        Ok(reader)
    }

    /// Returns the URL of the API server.
    pub fn server(&self) -> &str {
        &self.transport.server
    }

    /// Returns the uid of the object at a path.
    pub(crate) async fn uid(&self, path: &str) -> anyhow::Result<String> {
        let uid = self.json(path).await?["metadata"]["uid"].as_str().map(str::to_owned);
        uid.with_context(|| format!("{}{path} has no uid", self.server()))
    }

    /// Returns the object at a path, if it exists.
    pub(crate) async fn optional(&self, path: &str) -> anyhow::Result<Option<Value>> {
        match self.get(path, RetryPolicy::PERSISTENT).await {
            Ok(body) => serde_json::from_slice(&body).with_context(|| format!("{}{path} is not JSON", self.server())),
            Err(ReadError::Status { code: 404, .. }) => Ok(None),
            Err(error) => Err(self.explain(path, &error)),
        }
    }

    async fn read(&self, path: &str) -> anyhow::Result<Bytes> {
        let body = self.get(path, RetryPolicy::PERSISTENT).await;
        body.map_err(|error| self.explain(path, &error))
    }

    async fn json(&self, path: &str) -> anyhow::Result<Value> {
        let body = self.read(path).await?;
        serde_json::from_slice(&body).with_context(|| format!("{}{path} is not JSON", self.server()))
    }

    async fn get(&self, path: &str, policy: RetryPolicy) -> Result<Bytes, ReadError> {
        let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));
        let mut throttled = 0;
        loop {
            let error = match tokio::time::timeout(policy.timeout, self.transport.get(path, RESPONSE_BYTES_MAX)).await {
                Ok(Ok(response)) if response.status().is_success() => return Ok(response.into_body()),
                Ok(Ok(response)) if response.status() == 429 && throttled < THROTTLED_MAX => {
                    throttled += 1;
                    tokio::time::sleep(retry_after(&response)).await;
                    continue;
                }
                Ok(Ok(response)) => ReadError::Status {
                    code: response.status().as_u16(),
                    status: serde_json::from_slice(response.body()).unwrap_or_default(),
                },
                Ok(Err(engenho_client::Error::TooLarge { .. })) => ReadError::TooLarge,
                Ok(Err(error)) => ReadError::Unreachable(describe(&error)),
                Err(_) => ReadError::Unreachable(format!("no response within {} s", policy.timeout.as_secs())),
            };
            let delay = backoff.next_delay();
            let is_transient = matches!(error, ReadError::Unreachable(_) | ReadError::Status { code: 500.., .. });
            if !is_transient || backoff.failures() >= policy.attempts {
                return Err(error);
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Adds the next step to the failure to read `what`.
    fn explain(&self, what: &str, error: &ReadError) -> anyhow::Error {
        let server = self.server();
        match error {
            ReadError::Status { code: 401, .. } => refused(format!(
                "{server} rejects the credentials as expired or unknown: use a current kubeconfig of that cluster"
            )),
            ReadError::Status { code: 403, .. } => refused(format!(
                "the kubeconfig's user is forbidden to read {what} at {server}: use an administrator's kubeconfig, or \
                 one with the permission to get and list all resources"
            )),
            ReadError::Unreachable(cause) if cause.contains("certificate") => anyhow!(
                "failed to verify {server} ({cause}): check that this is the kubeconfig's cluster, and that its \
                 certificate has this address"
            ),
            ReadError::Unreachable(cause) => anyhow!(
                "failed to reach {server} ({cause}): check that the cluster is running, and that `server` in the \
                 kubeconfig is its address as seen from this machine"
            ),
            _ if error.to_string().contains("conversion webhook") => anyhow!(
                "failed to read {what} from {server}: {error}; start the webhook's pods, or delete the CRD if it is unused"
            ),
            _ => anyhow!("failed to read {what} from {server}: {error}; check that cluster, and run the command again"),
        }
    }
}

fn retry_after(response: &Response<Bytes>) -> Duration {
    let header = response.headers().get(header::RETRY_AFTER);
    let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(1)).min(RETRY_AFTER_MAX)
}
