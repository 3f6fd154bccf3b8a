//! The watch tracker, which counts the watches interested in a mutating request.

use std::collections::BTreeMap;

use crate::classify::RequestDigest;

/// The scope of a watch. Selectors are ignored, because every watch in scope has to filter each event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchKey {
    group: String,
    resource: String,
    namespace: String,
    name: String,
}

impl WatchKey {
    /// Returns the key of a watch, or `None` if an index serves the watch, so that few events reach it. `node_name` is
    /// the exact `spec.nodeName` in its field selector.
    pub fn of(digest: &RequestDigest<'_>, node_name: Option<&str>) -> Option<Self> {
        if digest.resource == "pods" && node_name.is_some_and(|name| !name.is_empty()) {
            return None;
        }
        Some(Self {
            group: digest.group.into(),
            resource: digest.resource.into(),
            namespace: digest.namespace.into(),
            name: digest.name.into(),
        })
    }
}

/// Counts of the open watches.
#[derive(Debug, Default)]
pub struct Watchers {
    open: BTreeMap<WatchKey, u64>,
}

impl Watchers {
    /// Registers a watch.
    pub fn register(&mut self, key: WatchKey) {
        *self.open.entry(key).or_default() += 1;
    }

    /// Unregisters a watch.
    pub fn forget(&mut self, key: &WatchKey) {
        if let Some(count) = self.open.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.open.remove(key);
            }
        }
    }

    /// Returns the number of watches that a change by this request would reach.
    pub fn interested(&self, digest: &RequestDigest<'_>) -> u64 {
        let mut key = WatchKey {
            group: digest.group.into(),
            resource: digest.resource.into(),
            namespace: String::new(),
            name: String::new(),
        };
        let count = |key: &WatchKey| self.open.get(key).copied().unwrap_or(0);
        let mut all = count(&key);
        if !digest.namespace.is_empty() {
            key.namespace = digest.namespace.into();
            all += count(&key);
        }
        if !digest.name.is_empty() {
            key.name = digest.name.into();
            all += count(&key);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_of_all_enclosing_scopes_are_counted() {
        let digest = |namespace, name| RequestDigest {
            resource: "pods",
            namespace,
            name,
            ..RequestDigest::default()
        };
        let mut watchers = Watchers::default();
        let keys: Vec<_> = [("", ""), ("a", ""), ("a", "x"), ("b", "")]
            .into_iter()
            .filter_map(|(namespace, name)| WatchKey::of(&digest(namespace, name), None))
            .collect();
        for key in &keys {
            watchers.register(key.clone());
        }
        assert_eq!(watchers.interested(&digest("a", "x")), 3);
        assert_eq!(watchers.interested(&digest("a", "")), 2);
        assert_eq!(WatchKey::of(&digest("", ""), Some("n1")), None);
        for key in &keys {
            watchers.forget(key);
        }
        assert!(watchers.open.is_empty());
    }
}
