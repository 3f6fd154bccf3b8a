//! Incremental index of the Pods that each PodDisruptionBudget selects.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::selector::Selector;
use engenho_apimachinery::try_label_selector;
use engenho_controller_runtime::{Cache, Change, Key};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use parking_lot::Mutex;

struct Budget {
    /// `None` if the selector is missing or invalid, which selects nothing.
    selector: Option<Selector>,
    pods: BTreeSet<Key>,
}

impl Budget {
    fn selects(&self, pod: &Pod) -> bool {
        self.selector
            .as_ref()
            .is_some_and(|selector| selector.selects(pod.metadata.labels.as_ref()))
    }
}

/// The Pods of each budget, so that a reconcile need not scan the namespace.
#[derive(Default)]
pub(crate) struct SelectorIndex(Mutex<BTreeMap<Key, Budget>>);

impl SelectorIndex {
    /// Updates the index for a changed budget.
    pub(crate) fn budget_changed(&self, change: &Change<PodDisruptionBudget>, cache: &Cache) {
        let Some(budget) = &change.after else {
            self.0.lock().remove(&change.key);
            return;
        };
        let selector = budget
            .spec
            .as_ref()
            .and_then(|spec| try_label_selector!(spec.selector.as_ref()?).ok());
        let mut all = self.0.lock();
        if all.get(&change.key).is_some_and(|known| known.selector == selector) {
            return;
        }
        let mut budget = Budget {
            selector,
            pods: BTreeSet::new(),
        };
        let pods = cache.in_namespace::<Pod>(&change.key.namespace);
        budget.pods = pods
            .iter()
            .filter(|pod| budget.selects(pod))
            .map(|pod| Key::of(&**pod))
            .collect();
        all.insert(change.key.clone(), budget);
    }

    /// Updates the index for a changed Pod, and returns the affected budgets.
    pub(crate) fn pod_changed(&self, change: &Change<Pod>) -> Vec<Key> {
        let mut all = self.0.lock();
        let first = Key::new(&change.key.namespace, "");
        let near = all
            .range_mut(first..)
            .take_while(|(key, _)| key.namespace == change.key.namespace);
        let mut concerned = Vec::new();
        for (key, budget) in near {
            let is_selected = change.after.as_ref().is_some_and(|pod| budget.selects(pod));
            let was_selected = if is_selected {
                !budget.pods.insert(change.key.clone())
            } else {
                budget.pods.remove(&change.key)
            };
            if is_selected || was_selected {
                concerned.push(key.clone());
            }
        }
        concerned
    }

    /// Returns the Pods that a budget selects.
    pub(crate) fn of(&self, budget: &Key) -> BTreeSet<Key> {
        self.0
            .lock()
            .get(budget)
            .map(|budget| budget.pods.clone())
            .unwrap_or_default()
    }
}
