//! Metrics of a configuration file that is reloaded while the server runs.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus::proto::MetricFamily;

use super::{Family, hash_label};

/// The active content of a configuration file, and the results of its reloads.
#[derive(Default)]
pub struct ConfigLoads(Mutex<State>);

#[derive(Default)]
struct State {
    /// Hash of the active content. An empty file has none.
    active: Option<String>,
    /// Number of reloads and Unix time of the last one in milliseconds, by status.
    reloads: BTreeMap<&'static str, (u64, u64)>,
}

/// The families of one file, without samples.
pub(crate) struct ConfigFamilies {
    pub reloads: Family,
    pub last_reload: Family,
    pub active: Family,
}

impl ConfigLoads {
    /// Records the active content without counting a reload, as at startup.
    pub fn activate(&self, text: &str) {
        self.0.lock().active = (!text.is_empty()).then(|| hash_label(text.as_bytes()));
    }

    /// Counts a reload. `text` is the new content, or `None` if the reload failed.
    pub fn record_reload(&self, text: Option<&str>, unix_ms: u64) {
        if let Some(text) = text {
            self.activate(text);
        }
        let status = if text.is_some() { "success" } else { "failure" };
        let mut state = self.0.lock();
        let (count, last_ms) = state.reloads.entry(status).or_default();
        *count += 1;
        *last_ms = unix_ms;
    }

    /// Returns the families that have samples. `server` is the value of the label `apiserver_id_hash`.
    pub(crate) fn gather(&self, server: &str, mut families: ConfigFamilies) -> Vec<MetricFamily> {
        let state = self.0.lock();
        let id = ("apiserver_id_hash", server);
        for (status, (count, last_ms)) in &state.reloads {
            let labels = [id, ("status", status)];
            families.reloads.value(&labels, *count as f64);
            families.last_reload.value(&labels, *last_ms as f64 / 1000.0);
        }
        if let Some(hash) = &state.active {
            families.active.value(&[id, ("hash", hash)], 1.0);
        }
        let all = [families.reloads, families.last_reload, families.active];
        all.into_iter().filter_map(Family::done).collect()
    }
}
