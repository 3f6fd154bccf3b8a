//! ValidatingAdmissionPolicy status controller: type-checks a policy's CEL expressions against the kinds that it
//! matches.

mod plan;
mod types;

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Key, Reconciler, Requeue, Watches, segment};

const PATH: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
/// Field manager of the status. It differs from the controller's name.
const MANAGER: &str = "validatingadmissionpolicy-status";

/// Checks each generation of a policy once.
pub(crate) struct Policies {
    client: Client,
}

impl Policies {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
        }
    }
}

impl Reconciler for Policies {
    const NAME: &'static str = "validatingadmissionpolicy-status-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::VALIDATING_POLICIES);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut policies = self.client.listing(storage_key::VALIDATING_POLICIES, |_| true)?;
        policies.objects.retain(plan::is_unobserved);
        let mut errors = policies.errors;
        let of = policies.objects.len() + errors.len();
        for policy in &policies.objects {
            let updated = plan::status(policy, &self.client.api().catalog());
            let name = policy["metadata"]["name"].as_str().unwrap_or_default();
            let path = format!("{PATH}/{}/status", segment(name));
            match self.client.apply(&path, MANAGER, &updated).await {
                Err(error) if !error.is_not_found() => errors.push(error),
                _ => {}
            }
        }
        match ControlError::partial("admission policies", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}
