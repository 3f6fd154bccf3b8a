//! Deprecated functions that take no Kubernetes version.

use crate::Features;

impl Features {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Features::for_version`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}
