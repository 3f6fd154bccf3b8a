//! Incremental index of the Pods that each Service selects.
//!
//! Matching every Service against every Pod would cost their product on each change. Instead, each Service is indexed
//! under one label of its selector, and a Pod looks up candidates by its own labels.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::{Cache, Change, Key};
use k8s_openapi::api::core::v1::{Pod, Service};
use parking_lot::{Mutex, RwLock};

use crate::pods;

type Labels = BTreeMap<String, String>;
/// Namespace, key and value of a label.
type Pair = (Arc<str>, String, String);

/// Returns the Service's selector, or `None` if it has none or is of type ExternalName.
pub(crate) fn selector(service: &Service) -> Option<&Labels> {
    let spec = service.spec.as_ref()?;
    let is_external = spec.type_.as_deref() == Some("ExternalName");
    spec.selector
        .as_ref()
        .filter(|selector| !is_external && !selector.is_empty())
}

/// Services and the Pods that they select, by key.
#[derive(Default)]
struct Matches {
    by_pair: BTreeMap<Pair, BTreeSet<Key>>,
    selectors: BTreeMap<Key, Labels>,
    pods: BTreeMap<Key, BTreeSet<Key>>,
}

impl Matches {
    fn pair(service: &Key, selector: &Labels) -> Option<Pair> {
        let (key, value) = selector.first_key_value()?;
        Some((service.namespace.clone(), key.clone(), value.clone()))
    }

    /// Sets a Service's selector, or removes the Service if `selector` is `None`. `pods` are the Pods in its Namespace.
    fn set_service<'p>(
        &mut self,
        service: &Key,
        selector: Option<&Labels>,
        pods: impl Iterator<Item = (Key, &'p Labels)>,
    ) {
        if let Some(old) = self.selectors.remove(service)
            && let Some(pair) = Self::pair(service, &old)
            && let Some(others) = self.by_pair.get_mut(&pair)
        {
            others.remove(service);
            if others.is_empty() {
                self.by_pair.remove(&pair);
            }
        }
        self.pods.remove(service);
        let Some(selector) = selector else { return };
        let Some(pair) = Self::pair(service, selector) else {
            return;
        };
        self.by_pair.entry(pair).or_default().insert(service.clone());
        self.selectors.insert(service.clone(), selector.clone());
        let selected = pods.filter(|(_, labels)| is_selected(selector, labels));
        self.pods
            .insert(service.clone(), selected.map(|(key, _)| key).collect());
    }

    /// Returns the Services that select Pods with these labels.
    fn services(&self, namespace: &Arc<str>, labels: &Labels) -> BTreeSet<Key> {
        let pairs = labels
            .iter()
            .map(|(key, value)| (namespace.clone(), key.clone(), value.clone()));
        let candidates = pairs.filter_map(|pair| self.by_pair.get(&pair)).flatten();
        let selecting = candidates.filter(|service| {
            let selector = self.selectors.get(*service);
            selector.is_some_and(|selector| is_selected(selector, labels))
        });
        selecting.cloned().collect()
    }

    /// Updates a Pod's labels. Returns the Services that selected the Pod before, and those that select it now.
    fn set_pod(
        &mut self,
        pod: &Key,
        before: Option<&Labels>,
        after: Option<&Labels>,
    ) -> (BTreeSet<Key>, BTreeSet<Key>) {
        let of = |labels: Option<&Labels>| {
            labels
                .map(|labels| self.services(&pod.namespace, labels))
                .unwrap_or_default()
        };
        let (before, after) = (of(before), of(after));
        for service in before.difference(&after) {
            if let Some(pods) = self.pods.get_mut(service) {
                pods.remove(pod);
            }
        }
        for service in after.iter() {
            self.pods.entry(service.clone()).or_default().insert(pod.clone());
        }
        (before, after)
    }
}

fn is_selected(selector: &Labels, labels: &Labels) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// Returns a Pod's labels, or an empty map.
fn labels(pod: &Pod) -> &Labels {
    static NONE: Labels = Labels::new();
    pod.metadata.labels.as_ref().unwrap_or(&NONE)
}

/// A Pod change that affects one Service.
pub(crate) struct PodChange<'a> {
    /// The affected Service.
    pub service: &'a Key,
    /// Number of Pods that the Service selects.
    pub pods: usize,
    /// Set if the Service did not select the Pod before.
    pub is_new: bool,
    /// The Pod before and after.
    pub change: &'a Change<Pod>,
}

type Listener = Box<dyn Fn(&PodChange<'_>) + Send + Sync>;

/// The Pods of each Service, updated in step with the cache.
pub(crate) struct SelectorIndex {
    matches: Mutex<Matches>,
    listeners: RwLock<Vec<Listener>>,
}

impl SelectorIndex {
    /// Creates the index and adds its event handlers. Call this before adding any controller that reads the index.
    pub fn follow(cache: &Cache) -> Arc<Self> {
        let selection = Arc::new(Self {
            matches: Mutex::default(),
            listeners: RwLock::default(),
        });
        let own = selection.clone();
        cache.subscribe::<Service>(move |change, cache| own.service_changed(change, cache));
        let own = selection.clone();
        cache.subscribe::<Pod>(move |change, _| own.pod_changed(change));
        selection
    }

    /// Adds a listener for Pod changes that affect a Service which selects, or used to select, the Pod.
    pub fn listen(&self, event: impl Fn(&PodChange<'_>) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(event));
    }

    /// Returns the Pods that a Service selects, sorted by name.
    pub fn pods(&self, service: &Key, cache: &Cache) -> Vec<Arc<Pod>> {
        let keys = self.matches.lock().pods.get(service).cloned().unwrap_or_default();
        let table = cache.informer::<Pod>();
        keys.iter().filter_map(|key| table.get(key)).collect()
    }

    /// Returns the Services that select a Pod.
    pub fn services(&self, pod: &Pod) -> BTreeSet<Key> {
        let key = Key::of(pod);
        self.matches.lock().services(&key.namespace, labels(pod))
    }

    fn service_changed(&self, change: &Change<Service>, cache: &Cache) {
        let of = |service: &Option<Arc<Service>>| service.as_deref().and_then(selector).cloned();
        let (before, after) = (of(&change.before), of(&change.after));
        if before == after {
            return;
        }
        let pods = match after {
            Some(_) => cache.in_namespace::<Pod>(&change.key.namespace),
            None => Vec::new(),
        };
        let pods = pods.iter().map(|pod| (Key::of(&**pod), labels(pod)));
        self.matches.lock().set_service(&change.key, after.as_ref(), pods);
    }

    fn pod_changed(&self, change: &Change<Pod>) {
        let before = change.before.as_deref().map(labels);
        let (before, after) = self
            .matches
            .lock()
            .set_pod(&change.key, before, change.after.as_deref().map(labels));
        let is_other = match (&change.before, &change.after) {
            (Some(before), Some(after)) => pods::differ(before, after),
            _ => true,
        };
        for service in before.union(&after) {
            let stays = before.contains(service) && after.contains(service);
            if stays && !is_other {
                continue;
            }
            let pods = self.matches.lock().pods.get(service).map_or(0, BTreeSet::len);
            let event = PodChange {
                service,
                pods,
                is_new: !before.contains(service),
                change,
            };
            for listener in self.listeners.read().iter() {
                listener(&event);
            }
        }
    }
}

#[cfg(test)]
#[path = "selector_index_tests.rs"]
mod tests;
