//! Legacy service account token cleaner: invalidates auto-generated token Secrets after a year without use, and deletes
//! them after another.
//!
//! Kubernetes generated these before 1.24, so they come from imported clusters. A token counts as auto-generated if its
//! ServiceAccount lists it in `secrets`.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_apimachinery::token_secret::{self, ACCOUNT_NAME, ACCOUNT_UID, INVALID_SINCE, LAST_USED};
use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches, times,
};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

/// The ConfigMap in kube-system with the date since which the API server maintains [`LAST_USED`].
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Length of each of the two periods (upstream's default).
const PERIOD_MS: u64 = 365 * DAY_MS;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Invalidate,
    Delete,
}

/// Returns the end of a date such as `2006-01-02`, in Unix milliseconds.
fn end_of(date: &str) -> Option<u64> {
    Some(times::parse(&format!("{date}T00:00:00Z"))? + DAY_MS)
}

/// Returns the step that a token's dates call for. A malformed date of use keeps the token.
fn due(token: &ObjectMeta, tracked_since: &str, now_ms: u64) -> Option<Step> {
    let label = |name: &str| token.labels.as_ref()?.get(name);
    let is_old = |unix_ms: u64| unix_ms + PERIOD_MS <= now_ms;
    let used_ms = label(LAST_USED).map_or(Some(0), |date| end_of(date))?;
    let created_ms = times::unix_ms(token.creation_timestamp.as_ref()?);
    if ![end_of(tracked_since)?, created_ms, used_ms].into_iter().all(is_old) {
        return None;
    }
    match label(INVALID_SINCE).and_then(|date| end_of(date)) {
        None => Some(Step::Invalidate),
        Some(since_ms) => is_old(since_ms).then_some(Step::Delete),
    }
}

/// Returns whether any string in `value` is `name`. That finds every kind of reference, and at worst keeps a token.
fn mentions(value: &Value, name: &str) -> bool {
    match value {
        Value::Array(all) => all.iter().any(|item| mentions(item, name)),
        Value::Object(all) => all.values().any(|field| mentions(field, name)),
        other => other == name,
    }
}

fn is_token(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(token_secret::TYPE) && secret.metadata.deletion_timestamp.is_none()
}

/// The legacy service account token cleaner. It checks each token once a day.
pub(crate) struct LegacyTokenCleaner {
    context: ControllerContext,
    objects: TypedClient,
}

impl LegacyTokenCleaner {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
        }
    }

    /// Returns an object from the local replica, or null.
    fn stored(&self, prefix: &str, namespace: &str, name: &str) -> Result<Value, ControlError> {
        let key = storage_key::namespaced(prefix, namespace, name);
        let found = self.objects.client().stored_at(key.as_bytes())?;
        Ok(found.map(|(_, object)| object).unwrap_or_default())
    }

    fn is_auto_generated(&self, key: &Key, token: &ObjectMeta) -> Result<bool, ControlError> {
        let annotation = |name: &str| token.annotations.as_ref()?.get(name).map(String::as_str);
        let name = annotation(ACCOUNT_NAME).unwrap_or_default();
        let account = self.stored(storage_key::SERVICE_ACCOUNTS, &key.namespace, name)?;
        let is_same = annotation(ACCOUNT_UID).is_none_or(|uid| uid.is_empty() || account["metadata"]["uid"] == uid);
        Ok(is_same && items(&account["secrets"]).iter().any(|one| one["name"] == *key.name))
    }

    fn is_used_by_pod(&self, key: &Key) -> Result<bool, ControlError> {
        let prefix = storage_key::in_namespace(storage_key::PODS, &key.namespace);
        let pods = self.objects.client().listing(&prefix, |_| true)?;
        Ok(!pods.errors.is_empty() || pods.objects.iter().any(|pod| mentions(&pod["spec"], &key.name)))
    }
}

impl Reconciler for LegacyTokenCleaner {
    const NAME: &'static str = "legacy-service-account-token-cleaner";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Secret>(|change, _| {
            let token = change.after.as_deref().filter(|secret| is_token(secret));
            Vec::from_iter(token.map(|_| change.key.clone()))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(secret) = self.context.cache.get::<Secret>(key).filter(|secret| is_token(secret)) else {
            return Ok(Requeue::OnChange);
        };
        let token = &secret.metadata;
        let now_ms = self.context.now_unix_ms();
        let tracking = self.stored(storage_key::CONFIG_MAPS, "kube-system", TRACKING)?;
        if let Some(step) = due(token, text(&tracking["data"]["since"]), now_ms)
            && self.is_auto_generated(key, token)?
            && !self.is_used_by_pod(key)?
        {
            // The resourceVersion makes both writes fail if the token has just been used.
            if step == Step::Delete {
                let how = Delete {
                    resource_version: token.resource_version.as_deref(),
                    ..Delete::default()
                };
                self.objects.delete::<Secret>(key, &how).await?;
                tracing::info!(secret = %key, "deleted an unused legacy service account token");
            } else {
                let today: String = times::text(now_ms).chars().take(10).collect();
                let metadata = json!({"resourceVersion": token.resource_version, "labels": {INVALID_SINCE: today}});
                self.objects
                    .merge::<Secret>(key, "", &json!({"metadata": metadata}))
                    .await?;
                tracing::info!(secret = %key, "invalidated an unused legacy service account token");
            }
        }
        Ok(Requeue::After(Duration::from_millis(DAY_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_date_must_be_more_than_a_year_old() {
        let old = "2029-01-01";
        let recent = "2029-01-02";
        let now_ms = times::parse("2030-01-02T12:00:00Z").unwrap();
        let step = |tracked: &str, created: &str, labels: Value| {
            let token = json!({"creationTimestamp": format!("{created}T23:00:00Z"), "labels": labels});
            due(&serde_json::from_value(token).unwrap(), tracked, now_ms)
        };
        for (tracked, created) in [(recent, old), ("", old), (old, recent)] {
            assert_eq!(step(tracked, created, json!({})), None, "{tracked} {created}");
        }
        for (labels, expected) in [
            (json!({}), Some(Step::Invalidate)),
            (json!({LAST_USED: old, INVALID_SINCE: ""}), Some(Step::Invalidate)),
            (json!({LAST_USED: recent, INVALID_SINCE: old}), None),
            (json!({LAST_USED: "malformed"}), None),
            (json!({INVALID_SINCE: recent}), None),
            (json!({INVALID_SINCE: old}), Some(Step::Delete)),
        ] {
            assert_eq!(step(old, old, labels.clone()), expected, "{labels}");
        }
    }
}
