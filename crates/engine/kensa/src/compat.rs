//! Deprecated functions that take no Kubernetes version.

use engenho_features::KubernetesVersion;
use serde_json::Value;

impl crate::Findings {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Findings::observe`")]
    pub fn add(&mut self, object: &Value) {
        self.observe(KubernetesVersion::V1_34, object);
    }
}
