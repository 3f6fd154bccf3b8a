//! Helpers for the controllers of engenho's own kinds, which they handle as JSON.

use engenho_apiserver::object;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::{Client, ControlError, times};

/// The outcome of a reconcile, for an object's `Ready` condition.
pub struct Readiness {
    /// The condition's status.
    pub is_ready: bool,
    /// One word in CamelCase.
    pub reason: &'static str,
    /// For a failure, the cause and the remedy.
    pub message: String,
}

impl Client {
    /// Merges `status` and the `Ready` condition into the status of the object at `path`, unless nothing would change.
    /// Returns whether it wrote.
    pub async fn report(
        &self,
        path: &str,
        stored: &Value,
        mut status: Value,
        readiness: &Readiness,
    ) -> Result<bool, ControlError> {
        let (before, value) = (
            &stored["status"]["conditions"][0],
            if readiness.is_ready { "True" } else { "False" },
        );
        let since = match before["status"] == value {
            true => before["lastTransitionTime"].clone(),
            false => times::text(self.api().loopback().now_unix_ms()).into(),
        };
        status["conditions"] = json!([{
            "type": "Ready", "status": value, "reason": readiness.reason, "message": readiness.message,
            "observedGeneration": stored["metadata"]["generation"], "lastTransitionTime": since,
        }]);
        if status
            .as_object()
            .into_iter()
            .flatten()
            .all(|(field, value)| stored["status"][field] == *value)
        {
            return Ok(false);
        }
        let patch = json!({"metadata": {"uid": object::uid(stored)}, "status": status});
        self.merge(&format!("{path}/status"), &patch).await.map(|_| true)
    }

    /// Returns the random key in a Secret of kube-system, which is created on first use.
    pub async fn cluster_key(&self, name: &str) -> Result<[u8; 32], ControlError> {
        let secret = match self.stored_at(format!("/registry/core/secrets/kube-system/{name}").as_bytes())? {
            Some((_, secret)) => secret,
            None => {
                let key = ByteString(self.api().loopback().random_key().into());
                let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "immutable": true, "data": {"key": key}});
                self.create("/api/v1/namespaces/kube-system/secrets", &secret).await?
            }
        };
        let key = serde_json::from_value::<ByteString>(secret["data"]["key"].clone()).ok();
        key.and_then(|key| key.0.try_into().ok())
            .ok_or_else(|| ControlError::Other {
                what: format!(
                    "the Secret kube-system/{name} has no `key` of 32 bytes: restore it, or delete it to get a new one"
                ),
            })
    }
}

impl From<engenho_apiserver::Status> for ControlError {
    fn from(source: engenho_apiserver::Status) -> Self {
        Self::Storage {
            what: "access the store",
            source,
        }
    }
}
