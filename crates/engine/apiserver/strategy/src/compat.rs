//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_catalog::Resource;
use engenho_features::{Features, KubernetesVersion};
use engenho_validation::{FieldError, Validator};
use serde_json::Value;

use crate::Strategy;
use crate::eviction::{EvictionError, charge_for_version};

#[deprecated(since = "0.2.0", note = "renamed to `EvictionError`")]
pub type Refusal = crate::eviction::EvictionError;

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `charge_for_version`")]
pub fn charge(pod: &Value, budgets: &[&Value], now: &str) -> Result<Option<Value>, EvictionError> {
    charge_for_version(KubernetesVersion::V1_34, pod, budgets, now)
}

#[deprecated(
    since = "0.3.0",
    note = "assumes Kubernetes 1.34; use `Validator::create` for `bindings`"
)]
pub fn validate(binding: &Value) -> Vec<FieldError> {
    Validator::new(Features::V1_34).create("", "v1", "bindings", binding)
}

impl<'a> Strategy<'a> {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Strategy::new`")]
    pub fn of(resource: &'a Resource, subresource: &str) -> Self {
        Self::new(resource, subresource, Features::V1_34)
    }
}
