//! Disruption budgets: how many pods may be evicted.

use std::collections::BTreeSet;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::Selector;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::Cluster;

/// A disruption budget.
#[derive(Debug, Clone)]
pub struct Budget {
    /// Its namespace.
    pub namespace: String,
    /// The pods it covers.
    pub selector: Selector,
    /// How many of them may still be evicted.
    pub allowed: i32,
    /// Pods whose eviction is already counted.
    pub disrupted: BTreeSet<String>,
}

impl Cluster {
    /// Takes over a disruption budget.
    pub fn upsert_budget(&mut self, budget: &PodDisruptionBudget) {
        let namespace = budget.metadata.namespace.clone().unwrap_or_default();
        let key = format!("{namespace}/{}", budget.metadata.name.as_deref().unwrap_or_default());
        let selector = label_selector!(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
        let status = budget.status.as_ref();
        let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
        let row = Budget {
            namespace,
            // One that asks for nothing covers nothing here, as upstream has it.
            selector: if selector.is_everything() {
                Selector::NOTHING
            } else {
                selector
            },
            allowed: status.map_or(0, |status| status.disruptions_allowed),
            disrupted: disrupted.into_iter().flatten().map(|(name, _)| name.clone()).collect(),
        };
        self.budgets.insert(key, row);
    }

    /// Forgets a disruption budget by `namespace/name`.
    pub fn remove_budget(&mut self, key: &str) {
        self.budgets.remove(key);
    }
}
