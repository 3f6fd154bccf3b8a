//! Root CA certificate publisher: publishes the API server's CA bundle to every Namespace.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::Mutex;

use self::plan::Write;
use super::namespaces;

/// Maintains the ConfigMap `kube-root-ca.crt` in each Namespace.
pub(crate) struct RootCa {
    client: TypedClient,
    root_ca_pem: Arc<str>,
    /// Each Namespace whose ConfigMap is up to date, with its revision. Saves decoding it whenever another ConfigMap
    /// changes.
    verified: Mutex<BTreeSet<(String, Option<u64>)>>,
}

impl RootCa {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            client: context.client(Self::NAME),
            root_ca_pem: context.deps.root_ca_pem.clone(),
            verified: Mutex::default(),
        }
    }

    fn version(&self, namespace: &str) -> (String, Option<u64>) {
        let key = storage_key::namespaced(storage_key::CONFIG_MAPS, namespace, plan::NAME);
        (namespace.to_owned(), self.client.client().revision_of(&key))
    }

    /// Reconciles the ConfigMap of one Namespace. Returns whether it was already up to date.
    async fn sync_namespace(&self, namespace: &str) -> Result<bool, ControlError> {
        let existing = self.client.stored::<ConfigMap>(&Key::new(namespace, plan::NAME))?;
        let written = match plan::next_write(namespace, existing.as_ref(), &self.root_ca_pem) {
            None => return Ok(true),
            Some(Write::Create(map)) => self.client.create(&map).await,
            Some(Write::Replace(map)) => self.client.replace(&map).await,
        };
        match written {
            Ok(_) => tracing::debug!(namespace, "published root CA ConfigMap"),
            // A concurrent write won, or the Namespace is terminating. The watch triggers another reconcile.
            Err(error) if error.is_conflict() || error.is_namespace_terminating() => {}
            Err(error) => return Err(error),
        }
        Ok(false)
    }
}

impl Reconciler for RootCa {
    const NAME: &'static str = "root-ca-cert-publisher";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton()
            .prefix(storage_key::NAMESPACES)
            .prefix(storage_key::CONFIG_MAPS);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let verified = &mut *self.verified.lock().await;
        let mut before = std::mem::take(verified);
        let mut errors = Vec::new();
        let due = namespaces::active(&self.client, &mut errors, |namespace| {
            before
                .take(&self.version(namespace))
                .map(|same| verified.insert(same))
                .is_none()
        })?;
        let of = verified.len() + due.len() + errors.len();
        for namespace in due {
            let version = self.version(&namespace);
            match self.sync_namespace(&namespace).await {
                // Without a revision, the ConfigMap was created between the two reads.
                Ok(true) if version.1.is_some() => verified.extend([version]),
                Ok(_) => {}
                Err(error) => errors.push(error),
            }
        }
        ControlError::partial("root CA ConfigMaps", of, errors).map_or(Ok(Requeue::OnChange), Err)
    }
}
