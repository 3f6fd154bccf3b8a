//! ServiceAccount controller: creates the ServiceAccount `default` in every Namespace.

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};

use super::namespaces::{AFTER_RACE, is_active, namespace_if_named};

/// The ServiceAccount of Pods that specify none.
const DEFAULT: &str = "default";

/// Creates the ServiceAccounts that are missing. A key is a Namespace.
pub(crate) struct ServiceAccounts {
    cache: Arc<Cache>,
    client: TypedClient,
}

impl ServiceAccounts {
    pub fn new(context: &ControllerContext) -> Self {
        Self {
            cache: context.cache.clone(),
            client: context.client(Self::NAME),
        }
    }
}

impl Reconciler for ServiceAccounts {
    const NAME: &'static str = "service-account-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Namespace>()
            .watches::<ServiceAccount>(|change, _| namespace_if_named(&change.key, DEFAULT));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let namespace = &*key.name;
        let account = Key::new(namespace, DEFAULT);
        self.cache.check_readable::<ServiceAccount>(&account)?;
        let is_wanted = self.cache.get::<Namespace>(key).is_some_and(|found| is_active(&found));
        if !is_wanted || self.cache.get::<ServiceAccount>(&account).is_some() {
            return Ok(Requeue::OnChange);
        }
        let mut account = ServiceAccount::default();
        account.metadata.namespace = Some(namespace.to_owned());
        account.metadata.name = Some(DEFAULT.to_owned());
        match self.client.create_for_metadata(&account).await {
            Ok(_) => tracing::debug!(namespace, "created default ServiceAccount"),
            // It already exists, or the Namespace is terminating.
            Err(error) if error.is_conflict() || error.is_namespace_terminating() => return Ok(AFTER_RACE),
            Err(error) => return Err(error),
        }
        Ok(Requeue::OnChange)
    }
}
