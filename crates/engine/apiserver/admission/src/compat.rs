//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::Features;
use serde_json::{Map, Value};

use crate::FeatureGates;
use crate::quota::{ExtendedResources, used_with};

#[deprecated(since = "0.2.0", note = "renamed to `AdmissionError`")]
pub type Refusal<E> = crate::AdmissionError<E>;

#[deprecated(since = "0.2.0", note = "renamed to `FeatureGates`")]
pub type Gates = crate::FeatureGates;

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `used_with`")]
pub fn used<'a>(
    quota: &Value,
    group: &str,
    plural: &str,
    objects: impl Iterator<Item = &'a Value>,
) -> Map<String, Value> {
    used_with(quota, group, plural, objects, &ExtendedResources::new(Features::V1_34))
}

impl FeatureGates {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `FeatureGates::from`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}

impl ExtendedResources {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `ExtendedResources::new`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}
