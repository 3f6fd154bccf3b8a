//! Deprecated functions that take no Kubernetes version.

use engenho_features::Features;
use serde_json::Value;

use crate::Warner;

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Warner::create`")]
pub fn create(group: &str, version: &str, plural: &str, object: &Value) -> Vec<String> {
    Warner::new(Features::V1_34).create(group, version, plural, object)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Warner::update`")]
pub fn update(group: &str, version: &str, plural: &str, new: &Value, old: &Value) -> Vec<String> {
    Warner::new(Features::V1_34).update(group, version, plural, new, old)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Warner::update_subresource`")]
pub fn update_subresource(
    group: &str,
    version: &str,
    plural: &str,
    subresource: &str,
    new: &Value,
    old: &Value,
) -> Vec<String> {
    Warner::new(Features::V1_34).update_subresource(group, version, plural, subresource, new, old)
}

impl Warner {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Warner::new`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}
