//! ServiceAccount controller: creates the ServiceAccount `default` in every Namespace.

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment};
use engenho_store::KeyRange;
use serde_json::json;

use super::active;

const PREFIX: &str = storage_key::SERVICE_ACCOUNTS;
/// The ServiceAccount of Pods that specify none.
const DEFAULT: &str = "default";

/// Creates the ServiceAccounts that are missing.
pub(crate) struct ServiceAccounts {
    client: Client,
}

impl ServiceAccounts {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
        }
    }
}

impl Controller for ServiceAccounts {
    const NAME: &'static str = "service-account-controller";

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(active::PREFIX), KeyRange::prefix(PREFIX)]
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        let mut lacking = active::active(&self.client)?;
        lacking.retain(|namespace| {
            let key = format!("{PREFIX}{namespace}/{DEFAULT}");
            self.client.revision_of(&key).is_none()
        });
        let (of, mut errors) = (lacking.len(), Vec::new());
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": DEFAULT}});
        for namespace in lacking {
            let path = format!("/api/v1/namespaces/{}/serviceaccounts", segment(&namespace));
            match self.client.create(&path, &account).await {
                Ok(_) => tracing::debug!(namespace, "created default ServiceAccount"),
                // It already exists, or the Namespace is terminating. The watch triggers another reconcile.
                Err(error) if error.is_conflict() || error.is_namespace_terminating() => {}
                Err(error) => errors.push(error),
            }
        }
        match ControlError::partial("default ServiceAccounts", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}
