//! The built-in admission plugins of Kubernetes, as pure functions over JSON.
//!
//! A write passes through [`mutate`] after defaulting and before object validation. It then passes through
//! [`authorization`], [`validate_first`], [`validate_last`] and [`validate_resize`]. Last, just before the object is
//! stored, [`quota::plan`] returns the quota updates to write first. Plugins read other objects through [`Lookup`].
//! None of them returns warnings.

mod amounts;
mod certificates;
mod claim_resize;
mod error;
mod in_use_protection;
mod ingress_class;
mod limit_ranger;
mod lookup;
mod meta;
mod node_fit;
mod node_restriction;
mod plugins;
mod pod;
mod pod_resources;
mod pod_topology_labels;
mod priority;
pub mod quota;
mod request;
mod runtime_class;
mod service_account;
mod storage_class;
mod taint_nodes;
mod toleration_seconds;

#[cfg(test)]
mod properties;

use serde_json::Value;

pub use certificates::{Attributes, Authorization, signer_attributes};
pub use error::AdmissionError;
pub use lookup::Lookup;
pub use node_fit::{ResizeDenial, validate_resize};
pub use node_restriction::is_restricted_node_label;
pub use plugins::{Plugin, Plugins};
pub use request::{FeatureGates, Operation, Request};
pub use storage_class::default_storage_class;

/// The result of admission.
pub type Outcome<E> = Result<(), AdmissionError<E>>;

/// Runs the mutating admission plugins in upstream's order.
///
/// `old` is the stored object on update and delete. On delete, `object` is null. `random_suffix` returns the
/// five-character suffix of a generated name.
///
/// # Errors
/// A plugin rejected the request, or a lookup failed.
pub fn mutate<L: Lookup>(
    request: &Request<'_>,
    object: &mut Value,
    old: Option<&Value>,
    lookup: &L,
    random_suffix: &mut dyn FnMut() -> String,
) -> Outcome<L::Error> {
    Plugins::default().mutate(request, object, old, lookup, random_suffix)
}

/// Runs the validating admission plugins that come before PodSecurity, in upstream's order, on the object as it would
/// be stored.
///
/// # Errors
/// A plugin rejected the request, or a lookup failed.
pub fn validate_first<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    Plugins::default().validate_first(request, object, old, lookup)
}

/// Runs the validating admission plugins that come after PodSecurity.
///
/// # Errors
/// See [`validate_first`].
pub fn validate_last<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    Plugins::default().validate_last(request, object, old, lookup)
}

/// Returns the additional authorization check that a write requires, if any. Approving or signing a CSR requires one.
pub fn authorization(request: &Request<'_>, object: &Value, old: Option<&Value>) -> Option<Authorization> {
    certificates::authorization(request, object, old)
}

/// Returns the authorization check that a node's TokenRequest requires for its audience, if any. `object` must be the
/// request before defaulting, because a pod refers to the API server's audience by leaving it empty.
///
/// # Errors
/// The request is rejected regardless of the node's permissions, or a lookup failed.
pub fn token_authorization<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    lookup: &L,
) -> Result<Option<Authorization>, AdmissionError<L::Error>> {
    node_restriction::audience(request, object, lookup)
}

/// Returns the authorization check that a node's PodCertificateRequest requires for its signer, if any.
///
/// # Errors
/// The pod does not exist, or a lookup failed.
pub fn pod_certificate_authorization<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    lookup: &L,
) -> Result<Option<Authorization>, AdmissionError<L::Error>> {
    node_restriction::signer(request, object, lookup)
}

impl Plugins {
    /// Like [`mutate`], with only these plugins.
    pub fn mutate<L: Lookup>(
        self,
        request: &Request<'_>,
        object: &mut Value,
        old: Option<&Value>,
        lookup: &L,
        random_suffix: &mut dyn FnMut() -> String,
    ) -> Outcome<L::Error> {
        if self.has(Plugin::LimitRanger) {
            limit_ranger::mutate(request, object, old, lookup)?;
        }
        if self.has(Plugin::ServiceAccount) {
            service_account::mutate(request, object, lookup, random_suffix)?;
        }
        if self.has(Plugin::NodeRestriction) {
            node_restriction::check(request, object, old, lookup)?;
        }
        if self.has(Plugin::TaintNodesByCondition) {
            taint_nodes::mutate(request, object);
        }
        if self.has(Plugin::Priority) {
            priority::mutate(request, object, old, lookup)?;
        }
        if self.has(Plugin::DefaultTolerationSeconds) {
            toleration_seconds::mutate(request, object);
        }
        if self.has(Plugin::DefaultStorageClass) {
            storage_class::mutate(request, object, lookup)?;
        }
        if self.has(Plugin::StorageObjectInUseProtection) {
            in_use_protection::mutate(request, object);
        }
        if self.has(Plugin::RuntimeClass) {
            runtime_class::mutate(request, object, lookup)?;
        }
        if self.has(Plugin::DefaultIngressClass) {
            ingress_class::mutate(request, object, lookup)?;
        }
        if self.has(Plugin::PodTopologyLabels) {
            pod_topology_labels::mutate(request, object, lookup)?;
        }
        Ok(())
    }

    /// Like [`validate_first`], with only these plugins.
    pub fn validate_first<L: Lookup>(
        self,
        request: &Request<'_>,
        object: &Value,
        old: Option<&Value>,
        lookup: &L,
    ) -> Outcome<L::Error> {
        if self.has(Plugin::LimitRanger) {
            limit_ranger::validate(request, object, old, lookup)?;
        }
        if self.has(Plugin::ServiceAccount) {
            service_account::validate(request, object, lookup)?;
        }
        Ok(())
    }

    /// Like [`validate_last`], with only these plugins.
    pub fn validate_last<L: Lookup>(
        self,
        request: &Request<'_>,
        object: &Value,
        old: Option<&Value>,
        lookup: &L,
    ) -> Outcome<L::Error> {
        if self.has(Plugin::Priority) {
            priority::validate(request, object, lookup)?;
        }
        if self.has(Plugin::PersistentVolumeClaimResize) {
            claim_resize::validate(request, object, old, lookup)?;
        }
        if self.has(Plugin::RuntimeClass) {
            runtime_class::validate(request, object, lookup)?;
        }
        if self.has(Plugin::CertificateSubjectRestriction) {
            certificates::validate(request, object)?;
        }
        if self.has(Plugin::NodeDeclaredFeatureValidator) {
            node_fit::validate_declared_features(request, object, old, lookup)?;
        }
        Ok(())
    }

    /// Like [`authorization`], with only these plugins.
    pub fn authorization(self, request: &Request<'_>, object: &Value, old: Option<&Value>) -> Option<Authorization> {
        let plugin = match request.subresource {
            _ if request.resource == certificates::TRUST_BUNDLES => Plugin::ClusterTrustBundleAttest,
            "approval" => Plugin::CertificateApproval,
            _ => Plugin::CertificateSigning,
        };
        authorization(request, object, old).filter(|_| self.has(plugin))
    }
}
