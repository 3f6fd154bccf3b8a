//! Root CA certificate publisher: publishes the API server's CA bundle to every Namespace.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};

use self::plan::Write;
use super::namespaces::{AFTER_RACE, is_active, namespace_if_named};

/// Maintains the ConfigMap `kube-root-ca.crt` in each Namespace. A key is a Namespace.
pub(crate) struct RootCa {
    context: ControllerContext,
    client: TypedClient,
}

impl RootCa {
    pub fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            client: context.client(Self::NAME),
        }
    }
}

impl Reconciler for RootCa {
    const NAME: &'static str = "root-ca-cert-publisher";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Namespace>()
            .watches::<ConfigMap>(|change, _| namespace_if_named(&change.key, plan::NAME));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        if !cache.get::<Namespace>(key).is_some_and(|found| is_active(&found)) {
            return Ok(Requeue::OnChange);
        }
        let namespace = &*key.name;
        let map_key = Key::new(namespace, plan::NAME);
        cache.check_readable::<ConfigMap>(&map_key)?;
        let existing = cache.get::<ConfigMap>(&map_key);
        let written = match plan::next_write(namespace, existing.as_deref(), &self.context.deps.root_ca_pem) {
            None => return Ok(Requeue::OnChange),
            Some(Write::Create(map)) => self.client.create(&map).await,
            Some(Write::Replace(map)) => self.client.replace(&map).await,
        };
        match written {
            Ok(_) => tracing::debug!(namespace, "published root CA ConfigMap"),
            // A concurrent write won, or the Namespace is terminating.
            Err(error) if error.is_conflict() || error.is_namespace_terminating() => return Ok(AFTER_RACE),
            Err(error) => return Err(error),
        }
        Ok(Requeue::OnChange)
    }
}
