//! Bootstrap controller: creates the cluster's default objects, once per leader term.

use std::sync::Arc;

use engenho_apiserver::{ApiServer, bootstrap};
use engenho_controller_runtime::{ControlDeps, ControlError, Key, Reconciler, Requeue, Watches};

/// Creates missing system namespaces, RBAC roles, PriorityClasses and other default objects.
pub(crate) struct Bootstrap {
    api: ApiServer,
    term: u64,
}

impl Bootstrap {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            api: ApiServer::of(&deps.api).clone(),
            term: deps.term,
        }
    }
}

impl Reconciler for Bootstrap {
    const NAME: &'static str = "bootstrap";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton();
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let created = Box::pin(bootstrap(&self.api, Some(self.term))).await;
        let created = created.map_err(|source| ControlError::Storage {
            what: "create the bootstrap objects",
            source,
        })?;
        if created > 0 {
            tracing::info!(created, "created bootstrap objects");
        }
        Ok(Requeue::Done)
    }
}
