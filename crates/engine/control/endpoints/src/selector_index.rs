//! Incremental index of the Pods that each Service selects.
//!
//! Matching every Service against every Pod would cost their product on each change. Instead, each Service is indexed
//! under one label of its selector, and a Pod looks up candidates by its own labels. The index takes memory in
//! proportion to the Services plus the Pods, however many of them match. Of a Pod that no Service has selected, it keeps
//! only the labels.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use engenho_controller_runtime::{Cache, Change, Key};
use k8s_openapi::api::core::v1::{Pod, Service};
use parking_lot::{Mutex, RwLock};

use crate::budget::Budget;
use crate::pods;

type Labels = BTreeMap<String, String>;
/// Key and value of a label.
type Pair = (String, String);

/// Maximum number of Pods that are listed for a Service. Those of a larger one are found by a scan of its Namespace.
const LISTED_MAX: usize = if cfg!(test) { 2 } else { 128 };

/// Returns the Service's selector, or `None` if it has none or is of type ExternalName.
pub(crate) fn selector(service: &Service) -> Option<&Labels> {
    let spec = service.spec.as_ref()?;
    let is_external = spec.type_.as_deref() == Some("ExternalName");
    spec.selector
        .as_ref()
        .filter(|selector| !is_external && !selector.is_empty())
}

/// A Service with a selector.
struct Selection {
    selector: Labels,
    cost_per_pod: usize,
    /// Number of selected Pods.
    count: usize,
    /// The selected Pods, unless there have been more than [`LISTED_MAX`].
    listed: Option<BTreeSet<Key>>,
}

impl Selection {
    fn cost(&self) -> usize {
        self.count.saturating_mul(self.cost_per_pod)
    }

    fn pair(&self) -> Option<Pair> {
        let (key, value) = self.selector.first_key_value()?;
        Some((key.clone(), value.clone()))
    }

    fn add(&mut self, pod: &Key) {
        self.count += 1;
        self.listed.take_if(|listed| listed.len() == LISTED_MAX);
        if let Some(listed) = &mut self.listed {
            listed.insert(pod.clone());
        }
    }

    fn remove(&mut self, pod: &Key) {
        self.count -= 1;
        if let Some(listed) = &mut self.listed {
            listed.remove(pod);
        }
    }
}

/// One version of a Pod.
struct IndexedPod {
    key: Key,
    /// Shared with a neighbour that has equal labels.
    labels: Arc<Labels>,
    /// Set once a Service has read the Pod.
    decoded: OnceLock<Arc<Pod>>,
}

impl IndexedPod {
    /// Returns the Pod. `get` can be ahead of the index, and the pending event then replaces this entry.
    fn read(&self, get: impl Fn(&Key) -> Option<Arc<Pod>>) -> Option<Arc<Pod>> {
        let pod = self.decoded.get().cloned().or_else(|| get(&self.key))?;
        Some(self.decoded.get_or_init(|| pod).clone())
    }
}

/// The Services and Pods of one Namespace.
#[derive(Default)]
struct Matches {
    by_pair: BTreeMap<Pair, BTreeSet<Key>>,
    services: BTreeMap<Key, Selection>,
    /// The Pods whose events have been handled. The cache can be ahead of them.
    pods: BTreeMap<Key, Arc<IndexedPod>>,
    budget: Budget,
}

impl Matches {
    /// Sets a Service's selector and the cost of each of its Pods, or removes the Service.
    fn set_service(&mut self, service: &Key, terms: Option<(&Labels, usize)>) {
        if let Some(old) = self.services.remove(service) {
            self.budget.replace(old.cost(), 0);
            if let Some(pair) = old.pair()
                && let Some(others) = self.by_pair.get_mut(&pair)
            {
                others.remove(service);
                if others.is_empty() {
                    self.by_pair.remove(&pair);
                }
            }
        }
        let Some((selector, cost_per_pod)) = terms else { return };
        let mut new = Selection {
            selector: selector.clone(),
            cost_per_pod,
            count: 0,
            listed: Some(BTreeSet::new()),
        };
        let Some(pair) = new.pair() else { return };
        self.scan(selector).for_each(|pod| new.add(&pod.key));
        self.budget.replace(0, new.cost());
        self.by_pair.entry(pair).or_default().insert(service.clone());
        self.services.insert(service.clone(), new);
    }

    fn scan<'a>(&'a self, selector: &'a Labels) -> impl Iterator<Item = &'a Arc<IndexedPod>> {
        self.pods.values().filter(|pod| is_selected(selector, &pod.labels))
    }

    /// Returns the Pods that a Service selects, sorted by name.
    fn selected(&self, selection: &Selection) -> Vec<Arc<IndexedPod>> {
        match &selection.listed {
            Some(listed) => listed.iter().filter_map(|pod| self.pods.get(pod)).cloned().collect(),
            None => self.scan(&selection.selector).cloned().collect(),
        }
    }

    /// Returns the Services that select Pods with these labels.
    fn selecting(&self, labels: &Labels) -> BTreeSet<Key> {
        let pairs = labels.iter().map(|(key, value)| (key.clone(), value.clone()));
        let candidates = pairs.filter_map(|pair| self.by_pair.get(&pair)).flatten();
        let selecting = candidates.filter(|service| {
            let selection = self.services.get(*service);
            selection.is_some_and(|selection| is_selected(&selection.selector, labels))
        });
        selecting.cloned().collect()
    }

    /// Stores a Pod, and returns the entry that it replaces.
    fn insert(&mut self, key: &Key, pod: &Pod) -> Option<Arc<IndexedPod>> {
        // This is the Pod's own entry, or often one of the same workload.
        let nearest = self.pods.range(key..).next().map(|(_, nearest)| &nearest.labels);
        let shared = nearest.filter(|shared| ***shared == *labels(pod)).cloned();
        let indexed = IndexedPod {
            key: key.clone(),
            labels: shared.unwrap_or_else(|| Arc::new(labels(pod).clone())),
            decoded: OnceLock::new(),
        };
        self.pods.insert(key.clone(), Arc::new(indexed))
    }

    /// Stores or removes a Pod. Returns the affected Services, each with its number of Pods and whether this one is new.
    fn set_pod(&mut self, change: &Change<Pod>) -> Vec<(Key, usize, bool)> {
        let (key, pod) = (&change.key, change.after.as_deref());
        let old = match pod {
            Some(pod) => self.insert(key, pod),
            None => self.pods.remove(key),
        };
        if self.services.is_empty() {
            return Vec::new();
        }
        let is_other = change
            .before
            .as_ref()
            .zip(pod)
            .is_none_or(|(old, pod)| pods::differ(old, pod));
        let (before, after) = (old.as_ref().map(|old| &*old.labels), pod.map(labels));
        if !is_other && before == after {
            return Vec::new();
        }
        let [before, after] = [before, after].map(|all| all.map(|all| self.selecting(all)).unwrap_or_default());
        let mut affected = Vec::new();
        for service in before.union(&after) {
            let Some(selection) = self.services.get_mut(service) else {
                continue;
            };
            let (cost, was_selected) = (selection.cost(), before.contains(service));
            match (was_selected, after.contains(service)) {
                (false, _) => selection.add(key),
                (true, false) => selection.remove(key),
                (true, true) if is_other => {}
                (true, true) => continue,
            }
            self.budget.replace(cost, selection.cost());
            affected.push((service.clone(), selection.count, !was_selected));
        }
        affected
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

type LimitListener = Box<dyn Fn(&Key) + Send + Sync>;

/// The Pods of each Service, updated in step with the cache.
#[derive(Default)]
pub(crate) struct SelectorIndex {
    namespaces: Mutex<BTreeMap<Arc<str>, Matches>>,
    listeners: RwLock<Vec<Listener>>,
    limit_listeners: RwLock<Vec<LimitListener>>,
}

impl SelectorIndex {
    /// Creates the index and adds its event handlers. Call this before adding any controller that reads the index.
    pub(crate) fn follow(cache: &Cache) -> Arc<Self> {
        let selection = Arc::new(Self::default());
        let own = selection.clone();
        cache.subscribe::<Service>(move |change, _| own.service_changed(change));
        let own = selection.clone();
        cache.subscribe::<Pod>(move |change, _| own.pod_changed(change));
        selection
    }

    /// Adds a listener for Pod changes that affect a Service which selects, or used to select, the Pod.
    pub(crate) fn listen(&self, event: impl Fn(&PodChange<'_>) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(event));
    }

    /// Adds a listener for the Services whose limit has changed.
    pub(crate) fn listen_to_limits(&self, event: impl Fn(&Key) + Send + Sync + 'static) {
        self.limit_listeners.write().push(Box::new(event));
    }

    /// Returns the Pods that a Service selects, sorted by name, and the limit on their cost for [`pods::limit`].
    /// `get` reads a Pod from the cache.
    pub(crate) fn pods(&self, service: &Key, get: impl Fn(&Key) -> Option<Arc<Pod>>) -> (Vec<Arc<Pod>>, usize) {
        let found = self.namespaces.lock().get(&service.namespace).and_then(|matches| {
            let selection = matches.services.get(service)?;
            Some((
                matches.selected(selection),
                selection.selector.clone(),
                matches.budget.limit(),
            ))
        });
        let Some((indexed, selector, limit)) = found else {
            return (Vec::new(), pods::PORTS_TIMES_PODS_MAX);
        };
        let pods = indexed.iter().filter_map(|pod| pod.read(&get));
        (pods.filter(|pod| is_selected(&selector, labels(pod))).collect(), limit)
    }

    /// Returns the Services that select a Pod.
    pub(crate) fn services(&self, pod: &Pod) -> BTreeSet<Key> {
        let namespaces = self.namespaces.lock();
        let matches = namespaces.get(&Key::of(pod).namespace);
        matches
            .map(|matches| matches.selecting(labels(pod)))
            .unwrap_or_default()
    }

    /// Changes a Namespace's entry, and reports its Services if that changes their limit.
    fn update<T>(&self, namespace: &Arc<str>, change: impl FnOnce(&mut Matches) -> T) -> T {
        let mut namespaces = self.namespaces.lock();
        let matches = namespaces.entry(namespace.clone()).or_default();
        let limit = matches.budget.limit();
        let result = change(matches);
        let affected = match matches.budget.limit() == limit {
            true => Vec::new(),
            false => Vec::from_iter(matches.services.keys().cloned()),
        };
        if matches.services.is_empty() && matches.pods.is_empty() {
            namespaces.remove(namespace);
        }
        drop(namespaces);
        for listener in self.limit_listeners.read().iter() {
            affected.iter().for_each(listener);
        }
        result
    }

    fn service_changed(&self, change: &Change<Service>) {
        let [before, after] = [&change.before, &change.after].map(|service| {
            let service = service.as_deref()?;
            Some((selector(service)?, pods::cost_per_pod(service)))
        });
        if before != after {
            self.update(&change.key.namespace, |matches| matches.set_service(&change.key, after));
        }
    }

    fn pod_changed(&self, change: &Change<Pod>) {
        let set = |matches: &mut Matches| matches.set_pod(change);
        for (service, pods, is_new) in self.update(&change.key.namespace, set) {
            let event = PodChange {
                service: &service,
                pods,
                is_new,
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
