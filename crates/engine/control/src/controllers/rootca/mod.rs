//! Root CA certificate publisher: publishes the API server's CA bundle to every Namespace.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment};
use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_store::KeyRange;

use self::plan::Write;
use super::active;

const PREFIX: &str = storage_key::CONFIG_MAPS;

/// Maintains the ConfigMap `kube-root-ca.crt` in each Namespace.
pub(crate) struct RootCa {
    client: Client,
    root_ca_pem: Arc<str>,
    /// Revision at which each Namespace's ConfigMap was last verified. Saves decoding it whenever another ConfigMap
    /// changes.
    verified: BTreeMap<String, u64>,
    namespaces: active::Cached,
}

impl RootCa {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
            root_ca_pem: deps.root_ca_pem.clone(),
            verified: BTreeMap::new(),
            namespaces: active::Cached::default(),
        }
    }

    /// Reconciles the ConfigMap of one Namespace. Returns its revision if it was already up to date.
    async fn sync_namespace(&self, namespace: &str, before: Option<u64>) -> Result<Option<u64>, ControlError> {
        let key = format!("{PREFIX}{namespace}/{}", plan::NAME);
        if before.is_some() && self.client.revision_of(&key) == before {
            return Ok(before);
        }
        let (revision, existing) = self.client.stored_at(key.as_bytes())?.unzip();
        let path = format!("/api/v1/namespaces/{}/configmaps", segment(namespace));
        let written = match plan::next_write(existing.as_ref(), &self.root_ca_pem) {
            None => return Ok(revision),
            Some(Write::Create(map)) => self.client.create(&path, &map).await,
            Some(Write::Replace(map)) => self.client.replace(&format!("{path}/{}", plan::NAME), &map).await,
        };
        match written {
            Ok(_) => tracing::debug!(namespace, "published root CA ConfigMap"),
            // A concurrent write won, or the Namespace is terminating. The watch triggers another reconcile.
            Err(error) if error.is_conflict() || error.is_namespace_terminating() => {}
            Err(error) => return Err(error),
        }
        Ok(None)
    }
}

impl Controller for RootCa {
    const NAME: &'static str = "root-ca-cert-publisher";

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(active::PREFIX), KeyRange::prefix(PREFIX)]
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        let namespaces = self.namespaces.get(&self.client)?;
        let before = std::mem::take(&mut self.verified);
        let (of, mut errors) = (namespaces.len(), Vec::new());
        for namespace in namespaces {
            match self.sync_namespace(&namespace, before.get(&namespace).copied()).await {
                Ok(Some(revision)) => {
                    self.verified.insert(namespace, revision);
                }
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        match ControlError::partial("root CA ConfigMaps", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}
