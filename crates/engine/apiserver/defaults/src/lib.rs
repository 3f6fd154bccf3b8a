//! Defaulting of built-in kinds, for the defaults that a schema cannot express. Pure functions over
//! JSON, with one module per group of kinds.
//!
//! [`Defaulter::apply`] runs after schema defaulting and is idempotent. It keeps the values that a client set, and leaves a field
//! of the wrong type for decoding or validation to reject. Server-generated values (names, IP addresses, timestamps)
//! are not set here.

mod admission;
mod autoscaling;
mod batch;
mod core;
mod devices;
mod extension;
mod fields;
mod flow;
mod image;
mod networking;
mod pod;
mod rbac;
mod resources;
mod service;
mod storage;
mod volumes;
mod workloads;

#[cfg(test)]
mod properties;

use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::declared;
use engenho_features::{Feature, Features};
use fields::Fields;
use serde_json::Value;

/// The `defaults` field of each kind's declaration.
const DEFAULTS: Declared<Option<fn(&mut Fields)>> = declared!(defaults);

/// The defaults of one Kubernetes version and its feature gates.
#[derive(Debug, Clone, Copy)]
pub struct Defaulter {
    features: Features,
}

#[cfg(test)]
const V1_34: Defaulter = Defaulter {
    features: Features::V1_34,
};

impl Defaulter {
    /// Returns the defaults of a cluster with these feature gates.
    pub fn new(features: Features) -> Self {
        Self { features }
    }

    /// Returns the feature gates.
    pub fn features(&self) -> Features {
        self.features
    }

    /// Applies the defaults to `object`, which is served as `plural` in `group`/`version`. Kinds without defaults are
    /// unchanged.
    pub fn apply(&self, group: &str, version: &str, plural: &str, object: &mut Value) {
        let Value::Object(map) = object else { return };
        if (group, plural) == ("", "pods") && self.features.enabled(Feature::PodLevelResourcesFixDefaulting) {
            // See `pod_level_resources`.
            pod::pod_with(map, |_| {});
        } else if let Some(rules) = rules(group, version, plural) {
            rules(map);
        }
        self.apply_gated(group, plural, object);
    }

    /// Applies the part of [`Defaulter::apply`] that depends on a feature gate. An object that was stored while the gate
    /// was off lacks these defaults.
    pub fn apply_gated(&self, group: &str, plural: &str, object: &mut Value) {
        let Value::Object(map) = object else { return };
        let is_on = |feature| self.features.enabled(feature);
        match (group, plural) {
            ("apps", "statefulsets") if is_on(Feature::MaxUnavailableStatefulSet) => workloads::max_unavailable(map),
            ("storage.k8s.io", "csidrivers") if is_on(Feature::VolumeLimitScaling) => storage::driver_requirement(map),
            _ => {}
        }
    }

    /// Applies the defaults that come after the update of `managedFields`, so that no field manager owns them.
    pub fn finish(&self, group: &str, plural: &str, object: &mut Value) {
        if let (Value::Object(map), ("", "persistentvolumeclaims")) = (object, (group, plural)) {
            storage::data_sources(map);
        }
    }
}

/// Completes a pod's `spec.resources`, as the gate `PodLevelResourcesFixDefaulting` does it: on a create or a resize, once
/// admission has added its containers.
pub fn pod_level_resources(pod: &mut Value) {
    if let Some(Value::Object(spec)) = pod.get_mut("spec") {
        resources::complete_pod_level(spec);
    }
}

/// Returns the defaulting function of a kind.
fn rules(group: &str, version: &str, plural: &str) -> Option<fn(&mut Fields)> {
    // TokenRequest is the body of a subresource, so the catalog does not list it.
    if (group, version, plural) == ("authentication.k8s.io", "v1", "tokenrequests") {
        return Some(core::token_request);
    }
    *declarations::find_exact(DEFAULTS, group, version, plural)?
}
