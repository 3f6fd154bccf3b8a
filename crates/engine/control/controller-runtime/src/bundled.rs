//! Helpers for the controllers of engenho's own kinds, which they handle as JSON.

use engenho_apimachinery::storage_key;
use engenho_backend::object;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::{Client, ControlError, times};

const READY: &str = "Ready";
/// Maximum number of attempts on write conflicts.
const TRIES_MAX: u32 = 5;

/// The outcome of a reconcile, for an object's `Ready` condition.
pub struct Readiness {
    /// The condition's status.
    pub is_ready: bool,
    /// One word in CamelCase.
    pub reason: &'static str,
    /// For a failure, the cause and the remedy.
    pub message: String,
}

impl Readiness {
    /// Returns an object's `Ready` condition, or null.
    pub fn condition(object: &Value) -> &Value {
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        conditions
            .find(|condition| is_ready_condition(condition))
            .unwrap_or(&Value::Null)
    }
}

fn is_ready_condition(condition: &Value) -> bool {
    condition["type"] == READY
}

/// Returns the storage key of the object at `/apis/GROUP/VERSION/[namespaces/NAMESPACE/]PLURAL/NAME`.
fn storage_key(path: &str, stored: &Value) -> String {
    let group = path.split('/').nth(2).unwrap_or_default();
    let plural = path.rsplit('/').nth(1).unwrap_or_default();
    let namespace = Some(object::namespace(stored)).filter(|namespace| !namespace.is_empty());
    storage_key::object(group, plural, namespace, object::name(stored))
}

impl Client {
    /// Merges `status` and the `Ready` condition into the status of the object at `path`, unless nothing would change.
    /// Other writers' conditions stay. Returns whether it wrote.
    pub async fn report(
        &self,
        path: &str,
        stored: &Value,
        mut status: Value,
        readiness: &Readiness,
    ) -> Result<bool, ControlError> {
        let before = Readiness::condition(stored);
        let value = if readiness.is_ready { "True" } else { "False" };
        let since = match before["status"] == value {
            true => before["lastTransitionTime"].clone(),
            false => times::text(self.api().now_unix_ms()).into(),
        };
        let ready = json!({
            "type": READY, "status": value, "reason": readiness.reason, "message": readiness.message,
            "observedGeneration": stored["metadata"]["generation"], "lastTransitionTime": since,
        });
        let is_stored = |(field, value): (&String, &Value)| stored["status"][field] == *value;
        if *before == ready && status.as_object().into_iter().flatten().all(is_stored) {
            return Ok(false);
        }
        let key = storage_key(path, stored);
        let mut tries = 0;
        loop {
            tries += 1;
            // A merge patch replaces the whole list, and `stored` may be stale or trimmed.
            let latest = self.stored_at(key.as_bytes())?;
            let current = latest.as_ref().map_or(stored, |(_, current)| current);
            let mut conditions = current["status"]["conditions"].as_array().cloned().unwrap_or_default();
            let at = conditions.iter().position(is_ready_condition).unwrap_or(0);
            conditions.retain(|condition| !is_ready_condition(condition));
            conditions.insert(at, ready.clone());
            status["conditions"] = conditions.into();
            let mut patch = json!({"metadata": {"uid": object::uid(stored)}, "status": status});
            if let Some((revision, _)) = latest {
                patch["metadata"]["resourceVersion"] = revision.to_string().into();
            }
            match self.merge(&format!("{path}/status"), &patch).await {
                Err(error) if error.is_conflict() && tries < TRIES_MAX => {}
                written => return written.map(|_| true),
            }
        }
    }

    /// Returns the random key in a Secret of kube-system, which is created on first use.
    pub async fn cluster_key(&self, name: &str) -> Result<[u8; 32], ControlError> {
        let secret = match self
            .stored_at(storage_key::namespaced(storage_key::SECRETS, "kube-system", name).as_bytes())?
        {
            Some((_, secret)) => secret,
            None => {
                let key = ByteString(self.api().random_key().into());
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

impl From<engenho_backend::Status> for ControlError {
    fn from(source: engenho_backend::Status) -> Self {
        Self::Storage {
            what: "access the store",
            source,
        }
    }
}
