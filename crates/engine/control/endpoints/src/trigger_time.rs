//! Tracking for the annotation `endpoints.kubernetes.io/last-change-trigger-time`.
//!
//! Its value is the time of the earliest change since the Service's last reconcile: a Pod's readiness transition, or
//! the Service's creation.

use std::collections::BTreeMap;

use engenho_controller_runtime::{Key, times};
use k8s_openapi::api::core::v1::{Pod, Service};
use parking_lot::Mutex;

use crate::pods;
use crate::selector_index::PodChange;

/// The annotation's key.
pub(crate) const ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// Earliest unprocessed trigger time of each Service, in Unix milliseconds.
#[derive(Default)]
pub(crate) struct TriggerTimes {
    /// `None` for a Service that has not changed since its last reconcile.
    times: Mutex<BTreeMap<Key, Option<u64>>>,
}

impl TriggerTimes {
    /// Records the readiness transition time of a Pod change.
    pub(crate) fn note(&self, event: &PodChange<'_>) {
        let time = |pod: &Pod| {
            let condition = pods::ready_condition(pod)?;
            condition.last_transition_time.as_ref().map(times::unix_ms)
        };
        let Some(after) = event.change.after.as_deref().and_then(time) else {
            return;
        };
        let before = event.change.before.as_deref().filter(|_| !event.is_new).and_then(time);
        if before.is_none_or(|before| after > before) {
            self.add(event.service, after);
        }
    }

    /// Takes a Service's trigger time. Returns `None` if no timestamped change happened.
    pub(crate) fn take(&self, key: &Key, service: &Service) -> Option<u64> {
        match self.times.lock().insert(key.clone(), None) {
            Some(time) => time,
            None => service.metadata.creation_timestamp.as_ref().map(times::unix_ms),
        }
    }

    /// Restores a trigger time after a failed write.
    pub(crate) fn restore(&self, service: &Key, time: Option<u64>) {
        if let Some(time) = time {
            self.add(service, time);
        }
    }

    /// Forgets a Service.
    pub(crate) fn forget(&self, service: &Key) {
        self.times.lock().remove(service);
    }

    /// Ignores Services that were never reconciled: their first reconcile uses the creation time.
    fn add(&self, service: &Key, time: u64) {
        if let Some(earliest) = self.times.lock().get_mut(service) {
            *earliest = Some(earliest.map_or(time, |earliest| earliest.min(time)));
        }
    }
}

/// Sets the annotation, or removes it if there is no trigger time.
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
