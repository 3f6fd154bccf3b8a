//! The client of the import API.

use std::time::Duration;

use bytes::Bytes;
use engenho_client::read_body;
use foundation::Backoff;
use futures_util::future::BoxFuture;
use http::{Method, Request, header};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::wire::{self, Begin, EndPass, Facts, Finish, Phase, Progress, Written};

/// Time after a request's first failure during which it is repeated. It covers an election.
const RETRY_WINDOW: Duration = Duration::from_secs(30);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Timeout of one attempt. The API server's own is shorter.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(70);
/// Timeout for the leader to stop or to release its controllers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(600);
const LEADER_POLL: Duration = Duration::from_millis(100);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A failed call. The message includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The user's rights or the cluster's state do not allow it.
    #[error("{0}")]
    Refused(String),
    /// The cluster has no quorum.
    #[error("{0}")]
    NoQuorum(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

/// A client of the cluster that receives an import. Every call is safe to repeat.
#[derive(Clone)]
pub struct Client(engenho_client::Client);

impl Client {
    /// Wraps a cluster administrator's client of any member.
    pub fn new(client: engenho_client::Client) -> Self {
        Self(client)
    }

    /// Returns the cluster's properties. An unreachable cluster is reported at once.
    pub fn facts(&self) -> BoxFuture<'_, Result<Facts, Error>> {
        Box::pin(async { decode(&self.call(Method::GET, "", Bytes::new(), Duration::ZERO).await?) })
    }

    /// Begins a pass, and waits until the controllers have stopped. The pass must send all objects.
    pub fn begin<'a>(&'a self, request: &'a Begin) -> BoxFuture<'a, Result<Progress, Error>> {
        Box::pin(async move {
            let begun = self.post(wire::BEGIN, json!(request)).await?;
            let phase = self.wait_for(Phase::Copying).await?.phase;
            Ok(Progress { phase, ..begun })
        })
    }

    /// Stores objects, in order. Each needs its `apiVersion` and `kind`, and comes after its Namespace and CRD.
    pub fn write<'a>(&'a self, pass: u64, objects: &'a [Value]) -> BoxFuture<'a, Result<Written, Error>> {
        Box::pin(async move {
            let (route, mut written) = (format!("{}?pass={pass}", wire::OBJECTS), Written::default());
            let mut lines = objects.iter().map(line).peekable();
            while let Some(first) = lines.next() {
                let mut batch = first?;
                for _ in 1..wire::BATCH_OBJECTS_MAX {
                    let room = wire::BATCH_BYTES_MAX - batch.len();
                    match lines.next_if(|line| line.as_ref().is_ok_and(|line| line.len() <= room)) {
                        Some(line) => batch.extend(line?),
                        None => break,
                    }
                }
                written.add(decode(
                    &self.call(Method::POST, &route, batch.into(), RETRY_WINDOW).await?,
                )?);
            }
            Ok(written)
        })
    }

    /// Ends a pass, and removes the imported objects that it did not send. `unread` names the groups, or the resources
    /// as `PLURAL.GROUP`, that could not be listed. Their objects are kept.
    pub fn end_pass<'a>(&'a self, pass: u64, unread: &'a [String]) -> BoxFuture<'a, Result<Progress, Error>> {
        Box::pin(async move {
            let unread = unread.to_vec();
            let request = json!(EndPass { pass, unread });
            loop {
                let progress = self.post(wire::END_PASS, request.clone()).await?;
                if progress.phase != Phase::Copying {
                    return Ok(progress);
                }
            }
        })
    }

    /// Ends the import, and waits until the controllers are released. `force` accepts an incomplete pass and rejected
    /// objects. The workloads in `without_webhooks` do not wait for admission webhooks. A later call can name more.
    pub fn finish(&self, force: bool, without_webhooks: &[String]) -> BoxFuture<'_, Result<Progress, Error>> {
        let without_webhooks = without_webhooks.to_vec();
        Box::pin(async move {
            self.post(
                wire::FINISH,
                json!(Finish {
                    force,
                    without_webhooks
                }),
            )
            .await?;
            self.wait_for(Phase::Starting).await
        })
    }

    async fn wait_for(&self, phase: Phase) -> Result<Progress, Error> {
        let started = Instant::now();
        while started.elapsed() < LEADER_TIMEOUT {
            let facts: Facts = decode(&self.call(Method::GET, "", Bytes::new(), RETRY_WINDOW).await?)?;
            if let Some(progress) = facts.import.filter(|progress| progress.phase >= phase) {
                return Ok(progress);
            }
            sleep(LEADER_POLL).await;
        }
        let text = "timed out waiting for the leader's controllers: check `engenho status`, and run the command again";
        Err(Error::Failed(text.to_owned()))
    }

    async fn post(&self, route: &str, request: Value) -> Result<Progress, Error> {
        decode(
            &self
                .call(Method::POST, route, request.to_string().into(), RETRY_WINDOW)
                .await?,
        )
    }

    /// Sends a request, and repeats it for `window` while its failure may pass.
    async fn call(&self, method: Method, route: &str, body: Bytes, window: Duration) -> Result<Bytes, Error> {
        let (mut backoff, mut failed) = (Backoff::new(RETRY_MIN, RETRY_MAX), None);
        loop {
            let attempt = timeout(ATTEMPT_TIMEOUT, self.exchange(method.clone(), route, body.clone())).await;
            let error = match attempt.unwrap_or_else(|late| Err(late.into())) {
                Ok((200, reply)) => return Ok(reply),
                Ok((code @ (429 | 502..=504), reply)) => failure(code, &reply),
                Ok((code, reply)) => return Err(failure(code, &reply)),
                Err(cause) => Error::Failed(format!(
                    "failed to reach the engenho cluster ({}): check `engenho status`, and run the command again",
                    cause.root_cause()
                )),
            };
            if failed.get_or_insert_with(Instant::now).elapsed() >= window {
                return Err(error);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn exchange(&self, method: Method, route: &str, body: Bytes) -> anyhow::Result<(u16, Bytes)> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{route}", wire::PATH))
            .header(header::CONTENT_TYPE, "application/json");
        let (head, reply) = self.0.send(request.body(body)?).await?.into_parts();
        Ok((head.status.as_u16(), read_body(reply, RESPONSE_BYTES_MAX).await?))
    }
}

/// Encodes an object as one line of a batch.
fn line(object: &Value) -> Result<Vec<u8>, Error> {
    let mut line = object.to_string().into_bytes();
    line.push(b'\n');
    if line.len() > wire::BATCH_BYTES_MAX {
        let (kind, name, limit) = (
            &object["kind"],
            &object["metadata"]["name"],
            wire::BATCH_BYTES_MAX >> 20,
        );
        return Err(Error::Failed(format!(
            "the {kind} object {name} is larger than {limit} MiB: make it smaller in the source, and run the import again"
        )));
    }
    Ok(line)
}

fn decode<T: DeserializeOwned>(reply: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(reply).map_err(|error| {
        Error::Failed(format!(
            "failed to decode the cluster's response ({error}): use the version of engenho that its members run"
        ))
    })
}

fn failure(code: u16, reply: &[u8]) -> Error {
    let status: Value = serde_json::from_slice(reply).unwrap_or_default();
    let message = status["message"]
        .as_str()
        .map_or_else(|| format!("HTTP status {code}"), str::to_owned);
    match code {
        401 | 403 => Error::Refused(format!(
            "{message}: use a cluster administrator's kubeconfig from `engenho kubeconfig`"
        )),
        409 => Error::Refused(message),
        503 if status["details"]["causes"][0]["reason"] == "VoterMissing" => Error::NoQuorum(message),
        // The admin API of an older release responds with its own kind of error.
        400 | 404 if code == 404 || status["kind"] != "Status" => Error::Failed(
            "the target is not engenho, or is a version without imports: check the kubeconfig's context, or upgrade it"
                .to_owned(),
        ),
        _ => Error::Failed(message),
    }
}
