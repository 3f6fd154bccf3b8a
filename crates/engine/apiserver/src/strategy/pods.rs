//! Hooks of Pods.

use std::time::Duration;

use async_trait::async_trait;
use engenho_admission::Plugin;
use serde_json::Value;

use super::Hooks;
use crate::context::Context;

/// Maximum time that a pod creation waits for the `default` ServiceAccount.
const ACCOUNT_WAIT: Duration = Duration::from_millis(1_500);
const ACCOUNT_POLL: Duration = Duration::from_millis(25);

/// Hooks of Pods.
pub(super) struct Pods;

#[async_trait]
impl Hooks for Pods {
    /// Waits for the `default` ServiceAccount, which a controller creates shortly after its namespace. Only the
    /// admission plugin needs it.
    async fn wait_for_dependencies(&self, context: &Context, object: &Value) {
        let account = object["spec"]["serviceAccountName"].as_str().unwrap_or_default();
        if !matches!(account, "" | "default") || !context.admits_with(Plugin::ServiceAccount) {
            return;
        }
        let Some(accounts) = context.catalog.resource("", "v1", "serviceaccounts") else {
            return;
        };
        let namespaces = context.catalog.resource("", "v1", "namespaces");
        let namespace = namespaces.map(|of| of.storage_key("", &context.info.namespace));
        let key = accounts.storage_key(&context.info.namespace, "default");
        let deadline = tokio::time::Instant::now() + ACCOUNT_WAIT;
        loop {
            let nowhere = namespace
                .as_ref()
                .is_none_or(|key| context.storage().revision_of(key).is_none());
            if nowhere || context.storage().revision_of(&key).is_some() || tokio::time::Instant::now() >= deadline {
                return;
            }
            tokio::time::sleep(ACCOUNT_POLL).await;
        }
    }
}
