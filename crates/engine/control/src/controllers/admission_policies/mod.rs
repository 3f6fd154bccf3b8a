//! ValidatingAdmissionPolicy status controller: type-checks a policy's CEL expressions against the kinds that it
//! matches.

mod plan;
mod types;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment};
use engenho_store::KeyRange;

const PATH: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
/// Field manager of the status. It differs from the controller's name.
const MANAGER: &str = "validatingadmissionpolicy-status";

/// Checks each generation of a policy once.
pub(crate) struct Policies {
    client: Client,
}

impl Policies {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
        }
    }
}

impl Controller for Policies {
    const NAME: &'static str = "validatingadmissionpolicy-status-controller";

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(storage_key::VALIDATING_POLICIES)]
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        let policies = self.client.stored(storage_key::VALIDATING_POLICIES)?;
        let waiting: Vec<_> = policies.iter().filter(|policy| plan::is_unobserved(policy)).collect();
        let (of, mut errors) = (waiting.len(), Vec::new());
        for policy in waiting {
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
