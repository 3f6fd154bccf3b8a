//! ServiceAccount controller: creates the ServiceAccount `default` in every Namespace.

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::ServiceAccount;

use super::namespaces;

/// The ServiceAccount of Pods that specify none.
const DEFAULT: &str = "default";

/// Creates the ServiceAccounts that are missing.
pub(crate) struct ServiceAccounts {
    client: TypedClient,
}

impl ServiceAccounts {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            client: context.client(Self::NAME),
        }
    }
}

impl Reconciler for ServiceAccounts {
    const NAME: &'static str = "service-account-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton()
            .prefix(storage_key::NAMESPACES)
            .prefix(storage_key::SERVICE_ACCOUNTS);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut errors = Vec::new();
        let lacking = namespaces::active(&self.client, &mut errors, |namespace| {
            let key = storage_key::namespaced(storage_key::SERVICE_ACCOUNTS, namespace, DEFAULT);
            self.client.client().revision_of(&key).is_none()
        })?;
        let of = lacking.len() + errors.len();
        for namespace in lacking {
            let mut account = ServiceAccount::default();
            account.metadata.namespace = Some(namespace.clone());
            account.metadata.name = Some(DEFAULT.to_owned());
            match self.client.create_for_metadata(&account).await {
                Ok(_) => tracing::debug!(namespace, "created default ServiceAccount"),
                // It already exists, or the Namespace is terminating. The watch triggers another reconcile.
                Err(error) if error.is_conflict() || error.is_namespace_terminating() => {}
                Err(error) => errors.push(error),
            }
        }
        ControlError::partial("default ServiceAccounts", of, errors).map_or(Ok(Requeue::OnChange), Err)
    }
}
