//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::Features;
use serde_json::Value;

use crate::errors::Errors;
use crate::{FieldError, Validator};

pub use engenho_apimachinery::quote::{go_quoted, html_safe};

#[deprecated(since = "0.2.0", note = "renamed to `engenho_apimachinery::json`")]
pub mod get {
    pub use engenho_apimachinery::json::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `RuleInput`")]
pub type Call<'a> = crate::rules::RuleInput<'a>;

#[deprecated(since = "0.2.0", note = "renamed to `RuleResults`")]
pub type Found = crate::rules::RuleResults;

#[deprecated(
    since = "0.3.0",
    note = "assumes Kubernetes 1.34; use `Validator::service_addresses`"
)]
pub fn service_addresses(service: &Value) -> Vec<FieldError> {
    Validator::new(Features::V1_34).service_addresses(service, None)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Validator::create`")]
pub fn create(group: &str, version: &str, plural: &str, object: &Value) -> Vec<FieldError> {
    Validator::new(Features::V1_34).create(group, version, plural, object)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Validator::update`")]
pub fn update(group: &str, version: &str, plural: &str, new: &Value, old: &Value) -> Vec<FieldError> {
    Validator::new(Features::V1_34).update(group, version, plural, new, old)
}

#[deprecated(
    since = "0.3.0",
    note = "assumes Kubernetes 1.34; use `Validator::update_subresource`"
)]
pub fn update_subresource(
    group: &str,
    version: &str,
    plural: &str,
    subresource: &str,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    Validator::new(Features::V1_34).update_subresource(group, version, plural, subresource, new, old)
}

impl Validator {
    /// Shadows [`Default::default`], because a trait's method cannot be deprecated.
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Validator::new`")]
    #[allow(clippy::should_implement_trait)]
    pub fn default() -> Self {
        Default::default()
    }
}

impl Errors {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Errors::with`")]
    pub fn of(rule: impl FnOnce(&mut Self)) -> Vec<FieldError> {
        Self::with(Features::V1_34, rule)
    }

    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Errors::with`")]
    pub fn new() -> Self {
        Self::default()
    }
}
