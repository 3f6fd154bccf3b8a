//! When the change happened that endpoints are written for: `endpoints.kubernetes.io/last-change-trigger-time`.
//!
//! It is the earliest time of what changed since the endpoints of the Service were last looked at: a Pod's readiness, or
//! the Service's creation.

use std::collections::BTreeMap;

use engenho_controller_runtime::{Key, times};
use k8s_openapi::api::core::v1::{Pod, Service};
use parking_lot::Mutex;

use crate::pods;
use crate::selection::PodChange;

/// Where the time stands on endpoints.
pub(crate) const ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The times of changes that nobody looked at yet, milliseconds since the Unix epoch, by Service.
#[derive(Default)]
pub(crate) struct Triggers {
    /// `None` for a Service that was looked at and has not changed since.
    times: Mutex<BTreeMap<Key, Option<u64>>>,
}

impl Triggers {
    /// Takes in a change of a Pod.
    pub fn note(&self, told: &PodChange<'_>) {
        let time = |pod: &Pod| {
            let condition = pods::ready_condition(pod)?;
            condition.last_transition_time.as_ref().map(times::unix_ms)
        };
        let Some(after) = told.change.after.as_deref().and_then(time) else {
            return;
        };
        let before = told.change.before.as_deref().filter(|_| !told.is_new).and_then(time);
        if before.is_none_or(|before| after > before) {
            self.add(told.service, after);
        }
    }

    /// Takes the time for a Service; `None` if nothing that has a time changed.
    pub fn take(&self, key: &Key, service: &Service) -> Option<u64> {
        match self.times.lock().insert(key.clone(), None) {
            Some(time) => time,
            None => service.metadata.creation_timestamp.as_ref().map(times::unix_ms),
        }
    }

    /// Gives back what was taken for a write that failed.
    pub fn give_back(&self, service: &Key, time: Option<u64>) {
        if let Some(time) = time {
            self.add(service, time);
        }
    }

    /// Forgets a Service.
    pub fn forget(&self, service: &Key) {
        self.times.lock().remove(service);
    }

    /// Only for Services that were looked at: the first look takes the Service's own time.
    fn add(&self, service: &Key, time: u64) {
        if let Some(earliest) = self.times.lock().get_mut(service) {
            *earliest = Some(earliest.map_or(time, |earliest| earliest.min(time)));
        }
    }
}

/// Writes the time to annotations, or removes it if there is none.
pub(crate) fn annotate(annotations: &mut Option<BTreeMap<String, String>>, time_unix_ms: Option<u64>) {
    match time_unix_ms {
        Some(time) => {
            annotations
                .get_or_insert_default()
                .insert(ANNOTATION.to_owned(), times::text(time));
        }
        None => {
            if let Some(annotations) = annotations {
                annotations.remove(ANNOTATION);
            }
        }
    }
}
