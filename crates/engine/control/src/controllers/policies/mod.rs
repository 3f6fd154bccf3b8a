//! What is told about admission policies: which of their expressions do not fit the types of what they match, as
//! upstream's validatingadmissionpolicy-status-controller finds.

mod plan;
mod types;

use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Next, segment};
use engenho_store::KeyRange;

const PREFIX: &str = "/registry/admissionregistration.k8s.io/validatingadmissionpolicies/";
const PATH: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
/// The field manager of the status, which is another name than that of the controller.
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
        vec![KeyRange::prefix(PREFIX)]
    }

    async fn reconcile(&mut self) -> Result<Next, ControlError> {
        let policies = self.client.stored(PREFIX)?;
        let waiting: Vec<_> = policies.iter().filter(|policy| plan::is_unobserved(policy)).collect();
        let (of, mut errors) = (waiting.len(), Vec::new());
        for policy in waiting {
            let told = plan::status(policy, &self.client.api().catalog());
            let name = policy["metadata"]["name"].as_str().unwrap_or_default();
            let path = format!("{PATH}/{}/status", segment(name));
            match self.client.apply(&path, MANAGER, &told).await {
                Err(error) if !error.is_not_found() => errors.push(error),
                _ => {}
            }
        }
        match ControlError::of_several("admission policies", of, errors) {
            Some(error) => Err(error),
            None => Ok(Next::OnChange),
        }
    }
}
