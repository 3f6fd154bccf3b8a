//! PodDisruptionBudgets in the snapshot, for preemption.

use std::collections::BTreeSet;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::Selector;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::Cluster;

/// The fields of a PodDisruptionBudget that preemption reads.
#[derive(Debug, Clone)]
pub(crate) struct Budget {
    /// Namespace.
    pub namespace: String,
    /// Pod selector.
    pub selector: Selector,
    /// `status.disruptionsAllowed`.
    pub allowed: i32,
    /// Pods whose eviction is already counted.
    pub disrupted: BTreeSet<String>,
}

impl Cluster {
    /// Adds or updates a PodDisruptionBudget.
    pub fn upsert_budget(&mut self, budget: &PodDisruptionBudget) {
        let namespace = budget.metadata.namespace.clone().unwrap_or_default();
        let key = format!("{namespace}/{}", budget.metadata.name.as_deref().unwrap_or_default());
        let selector = label_selector!(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
        let status = budget.status.as_ref();
        let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
        let row = Budget {
            namespace,
            // As in upstream's preemption, an empty selector matches nothing.
            selector: if selector.is_everything() {
                Selector::NOTHING
            } else {
                selector
            },
            allowed: status.and_then(|status| status.disruptions_allowed).unwrap_or(0),
            disrupted: disrupted.into_iter().flatten().map(|(name, _)| name.clone()).collect(),
        };
        self.budgets.insert(key, row);
    }

    /// Removes a PodDisruptionBudget by `namespace/name`.
    pub fn remove_budget(&mut self, key: &str) {
        self.budgets.remove(key);
    }
}
