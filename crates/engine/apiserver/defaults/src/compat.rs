//! Deprecated functions that take no Kubernetes version.

use engenho_features::Features;
use serde_json::Value;

use crate::Defaulter;

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Defaulter::apply`")]
pub fn apply(group: &str, version: &str, plural: &str, object: &mut Value) {
    Defaulter::new(Features::V1_34).apply(group, version, plural, object);
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Defaulter::finish`")]
pub fn finish(group: &str, plural: &str, object: &mut Value) {
    Defaulter::new(Features::V1_34).finish(group, plural, object);
}

impl Defaulter {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Defaulter::new`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}
