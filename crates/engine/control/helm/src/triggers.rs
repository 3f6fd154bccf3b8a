//! One-shot watches on the storage keys that a reconcile has read.

use std::collections::{BTreeMap, BTreeSet};

use engenho_controller_runtime::Key;
use parking_lot::Mutex;

use crate::api::{CHARTS, CONFIGS};
use crate::{approval, release};

#[derive(Default)]
pub(crate) struct Triggers(Mutex<Index>);

#[derive(Default)]
struct Index {
    charts: BTreeMap<String, BTreeSet<Key>>,
    storage_keys: BTreeMap<Key, Vec<String>>,
}

impl Triggers {
    /// Watches a key. A release's key without `.vREVISION` stands for all its records. Call it before the read.
    pub(crate) fn add(&self, chart: &Key, storage_key: &str) {
        let mut index = self.0.lock();
        index
            .charts
            .entry(storage_key.to_owned())
            .or_default()
            .insert(chart.clone());
        index
            .storage_keys
            .entry(chart.clone())
            .or_default()
            .push(storage_key.to_owned());
    }

    pub(crate) fn clear(&self, chart: &Key) {
        let mut index = self.0.lock();
        for storage_key in index.storage_keys.remove(chart).unwrap_or_default() {
            if index
                .charts
                .get_mut(&storage_key)
                .is_some_and(|charts| charts.remove(chart) && charts.is_empty())
            {
                index.charts.remove(&storage_key);
            }
        }
    }

    /// Returns the charts to reconcile after a change of this key.
    pub(crate) fn fire(&self, storage_key: &str) -> BTreeSet<Key> {
        let mut index = self.0.lock();
        let mut charts = index.charts.remove(storage_key).unwrap_or_default();
        if !index.charts.is_empty() && storage_key.contains(release::NAME_PREFIX) {
            let release = storage_key
                .rsplit_once(".v")
                .and_then(|(release, _)| index.charts.remove(release));
            charts.extend(release.unwrap_or_default());
        }
        let own = [CHARTS, CONFIGS]
            .iter()
            .find_map(|prefix| storage_key.strip_prefix(prefix)?.split_once('/'));
        charts.extend(
            own.map(|(namespace, name)| Key::new(namespace, name))
                .or_else(|| approval::chart_of(storage_key)),
        );
        charts
    }
}
