//! ClusterRole aggregation controller.
//!
//! [`engenho_authz::aggregate`] computes the rules.

use engenho_apimachinery::storage_key;
use engenho_authz::aggregate;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment};
use engenho_store::KeyRange;

const PATH: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";

/// Keeps the rules of aggregated ClusterRoles up to date.
pub(crate) struct ClusterRoles {
    client: Client,
}

impl ClusterRoles {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
        }
    }
}

impl Controller for ClusterRoles {
    const NAME: &'static str = "clusterrole-aggregation-controller";

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(storage_key::CLUSTER_ROLES)]
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        let roles = self.client.stored(storage_key::CLUSTER_ROLES)?;
        let changes = aggregate(&roles)?;
        let (of, mut errors) = (changes.len(), Vec::new());
        for change in changes {
            let Some(role) = roles
                .iter()
                .find(|role| role["metadata"]["name"] == change.name.as_str())
            else {
                continue;
            };
            let mut role = role.clone();
            role["rules"] = change.rules_value();
            let path = format!("{PATH}/{}", segment(&change.name));
            match self.client.replace(&path, &role).await {
                Ok(_) => tracing::debug!(role = change.name, "updated aggregated ClusterRole"),
                Err(error) if error.is_not_found() => {}
                Err(error) => errors.push(error),
            }
        }
        match ControlError::partial("aggregated ClusterRoles", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}
