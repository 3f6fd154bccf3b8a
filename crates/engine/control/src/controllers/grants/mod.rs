//! Grants controller: after an upgrade and at the end of an import, allows what is in use and would now be refused.

mod nodes;

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::grants::{self, Grant};
use engenho_apiserver::{ApiServer, Status};
use engenho_controller_runtime::{ControlDeps, ControlError, Key, Reconciler, Requeue, Watches};

/// Writes the grants, unless kube-system says that they are written.
pub(crate) struct Grants {
    server: Loopback,
    api: ApiServer,
    pod_cidr: String,
    term: u64,
}

impl Grants {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            server: deps.api.loopback(),
            api: deps.api.clone(),
            pod_cidr: deps.pod_cidr.to_string(),
            term: deps.term,
        }
    }

    /// Returns the missing grants of every kind.
    fn missing(&self) -> Result<Vec<Grant>, Status> {
        let server = &self.server;
        let mut missing = Vec::new();
        missing.extend(engenho_apiserver::tenants::missing_grants(server)?);
        missing.extend(engenho_routing::missing_address_grants(server)?);
        missing.extend(nodes::missing(server)?);
        missing.extend(engenho_routing::missing_grants(&self.api, &self.pod_cidr));
        Ok(missing)
    }

    async fn record(&self) -> Result<(), Status> {
        let kube_system = self.server.get(storage_key::KUBE_SYSTEM)?;
        if kube_system.is_none_or(|namespace| grants::is_recorded_in(&namespace)) {
            return Ok(());
        }
        grants::record(&self.server, &self.missing()?, self.term).await
    }
}

impl Reconciler for Grants {
    const NAME: &'static str = "grants";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().key(storage_key::KUBE_SYSTEM);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let what = "grant what is in use";
        let recorded = Box::pin(self.record()).await;
        recorded.map_err(|source| ControlError::Storage { what, source })?;
        Ok(Requeue::OnChange)
    }
}
