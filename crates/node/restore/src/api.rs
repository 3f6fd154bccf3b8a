//! Requests to the Kubernetes API with the user's credentials, with timeouts and retries.

use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use engenho_apimachinery::json::{items, texts};
use engenho_client::{Client, Error, KubeContext, Payload, Status};
pub(crate) use engenho_restore_claims::errors::{failure, failure_kind, message};
use foundation::{Backoff, Wait};
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::kinds::Kind;

/// Outlasts the API server's own timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// Time for which a write is repeated while the cluster is unavailable. It outlasts an election.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// Time in which a deleted object must be gone, and a new CRD be served.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(120);
pub(crate) const POLL: Duration = Duration::from_millis(200);
const FIELD_MANAGER: &str = "engenho-restore";

/// A connection to a cluster, as one user.
pub struct Cluster {
    pub(crate) client: Client,
    /// The namespace of the kubeconfig's context.
    pub(crate) default_namespace: String,
}

impl Cluster {
    /// Loads a kubeconfig.
    pub async fn connect(context: &KubeContext) -> Result<Self> {
        let mut config = context.load().await?;
        // A recovery point can take minutes to read, so each request has a timeout of its own.
        config.read_timeout = None;
        Ok(Self {
            default_namespace: config.default_namespace.clone(),
            client: kube::Client::try_from(config)?.into(),
        })
    }

    async fn send(&self, method: Method, path: &str, body: Option<Payload>, timeout: Duration) -> Result<Bytes, Error> {
        let response = tokio::time::timeout(timeout, self.client.request(method, path, body)).await;
        response.map_err(|elapsed| Error::Transport(elapsed.into()))?
    }

    pub(crate) async fn read_within<T: DeserializeOwned>(&self, path: &str, timeout: Duration) -> Result<T, Error> {
        decode(&self.send(Method::GET, path, None, timeout).await?)
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.read_within(path, REQUEST_TIMEOUT).await
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        match self.read(path).await {
            Err(error) if error.is_not_found() => Ok(None),
            response => response.map(Some),
        }
    }

    pub(crate) async fn list(&self, kind: &Kind, namespace: &str) -> Result<Vec<Value>, Error> {
        let mut list: Value = self.read(&kind.collection(namespace)).await?;
        let items = list.get_mut("items").and_then(Value::as_array_mut);
        Ok(items.map(std::mem::take).unwrap_or_default())
    }

    /// Sends a write. The caller must cope with the result of an earlier attempt whose response was lost.
    pub(crate) async fn write(&self, method: Method, path: &str, body: Payload) -> Result<Value, Error> {
        let path = match method {
            Method::DELETE => path.to_owned(),
            _ => format!("{path}?fieldManager={FIELD_MANAGER}"),
        };
        let started = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        loop {
            let response = self.send(method.clone(), &path, Some(body.clone()), REQUEST_TIMEOUT);
            let error = match response.await {
                Ok(response) => return decode(&response),
                Err(error) => error,
            };
            let is_outage = matches!(error, Error::Transport(_)) || matches!(error.code(), Some(429 | 503 | 504));
            if !is_outage || started.elapsed() > OUTAGE_MAX {
                return Err(error);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> Result<Value, Error> {
        self.write(Method::PATCH, path, Payload::Merge(patch.to_string())).await
    }

    /// Deletes the object with this uid, if it still exists. The garbage collector deletes its dependents.
    pub(crate) async fn delete(&self, path: &str, uid: &str) -> Result<(), Error> {
        let options = serde_json::json!({"propagationPolicy": "Background", "preconditions": {"uid": uid}});
        match self.write(Method::DELETE, path, json(&options)).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
            _ => Ok(()),
        }
    }

    /// Waits until the object with this uid is gone, or fails with a conflict. Returns the object if someone has created it again.
    pub(crate) async fn wait_until_gone(
        &self,
        path: &str,
        uid: &str,
        title: &str,
        progress: &dyn Fn(&str),
    ) -> Result<Option<Value>, Error> {
        progress(&format!("waiting for the deletion of {title} to finish"));
        let wait = Wait::new(format!("the deletion of {title}"), WAIT_MAX).every(POLL);
        let gone = wait.until(async || match self.get(path).await {
            Ok(Some(live)) if live["metadata"]["uid"] == uid => Err(held_by(&live)),
            response => response.map_err(|error| message(&error)),
        });
        let conflict = |message| Status {
            code: 409,
            message,
            ..Status::default()
        };
        gone.await.map_err(|error| conflict(error.to_string()).into())
    }

    /// Passes a write through authorization, admission and validation, and returns the object without storing it.
    pub(crate) async fn dry_run(&self, method: Method, path: &str, object: &Value) -> Result<Value, Error> {
        let path = format!("{path}?dryRun=All");
        let response = self.send(method, &path, Some(json(object)), REQUEST_TIMEOUT);
        decode(&response.await?)
    }
}

pub(crate) fn json(object: &Value) -> Payload {
    Payload::Json(object.to_string())
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    // serde's message can quote a value.
    serde_json::from_slice(body).map_err(|_| Error::Transport("the server's response is invalid".into()))
}

/// Describes what holds back a deletion.
fn held_by(object: &Value) -> String {
    let conditions = items(&object["status"]["conditions"]).iter();
    let conditions = conditions.filter(|it| object["kind"] == "Namespace" && it["status"] == "True");
    let messages = conditions.filter_map(|condition| condition["message"].as_str());
    let reasons = Vec::from_iter(texts(&object["metadata"]["finalizers"]).chain(messages));
    match reasons.is_empty() {
        true => "it is still terminating".to_owned(),
        false => format!("finalizers hold it ({})", reasons.join("; ")),
    }
}
