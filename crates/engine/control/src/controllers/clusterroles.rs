//! ClusterRole aggregation controller.
//!
//! [`engenho_authz::aggregate`] computes the rules.

use std::sync::Arc;

use engenho_apimachinery::json::items;
use engenho_apimachinery::storage_key;
use engenho_apiserver::object::name;
use engenho_authz::{AggregateError, aggregate};
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Key, Reconciler, Requeue, Watches, segment};

const PATH: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";

/// Keeps the rules of aggregated ClusterRoles up to date.
pub(crate) struct ClusterRoles {
    client: Client,
}

impl ClusterRoles {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
        }
    }
}

impl Reconciler for ClusterRoles {
    const NAME: &'static str = "clusterrole-aggregation-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::CLUSTER_ROLES);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let listing = self.client.listing(storage_key::CLUSTER_ROLES, |_| true)?;
        let mut roles = listing.objects;
        let mut errors = listing.errors;
        let changes = loop {
            let error = match aggregate(&roles) {
                Ok(changes) => break changes,
                Err(error) => error,
            };
            let (AggregateError::Object { name: invalid, .. } | AggregateError::Operator { name: invalid, .. }) =
                &error;
            let Some(at) = roles.iter().position(|role| name(role) == invalid) else {
                return Err(error.into());
            };
            roles.remove(at);
            errors.push(error.into());
        };
        let is_incomplete = !errors.is_empty();
        let of = changes.len() + errors.len();
        for change in changes {
            let Some(mut role) = roles.iter().find(|role| name(role) == change.name).cloned() else {
                continue;
            };
            let rules = change.rules_value();
            // A rule that would be removed may come from a role that was skipped.
            if is_incomplete && items(&role["rules"]).iter().any(|rule| !items(&rules).contains(rule)) {
                continue;
            }
            role["rules"] = rules;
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
