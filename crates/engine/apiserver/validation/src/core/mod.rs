//! Validation of the kinds in the core API group.

pub(crate) mod claim;
pub(crate) mod config;
mod dual_stack;
pub(crate) mod endpoints;
pub(crate) mod event;
pub(crate) mod limits;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod persistent_volume;
pub(crate) mod pod;
pub(crate) mod replication;
pub(crate) mod resource_names;
pub(crate) mod service;
pub(crate) mod service_ips;
pub(crate) mod volumes;

use engenho_apimachinery::json::{int, text};
use engenho_features::Features;
use serde_json::Value;

use crate::errors::Errors;
use crate::names::dns_subdomain;
use crate::versions::since_1_37;
use crate::{FieldError, Path};

const TOKEN_SECONDS_MIN: i64 = 600;
const TOKEN_SECONDS_MAX: i64 = 1 << 32;

/// Validates a Binding created through the `bindings` resource.
pub(crate) fn create_binding(binding: &Value, features: Features) -> Vec<FieldError> {
    bind(binding, &Value::Null, features)
}

/// Validates a Scale sent to the `scale` subresource.
pub(crate) fn scale(scale: &Value, _old: &Value, features: Features) -> Vec<FieldError> {
    let spec = Path::Root.child("spec");
    Errors::with(features, |errors| {
        errors.non_negative(&scale["spec"]["replicas"], &spec.child("replicas"))
    })
}

/// Validates a TokenRequest sent to a ServiceAccount's `token` subresource.
pub(crate) fn token(request: &Value, _old: &Value, features: Features) -> Vec<FieldError> {
    let spec = Path::Root.child("spec");
    Errors::with(features, |errors| {
        // Only a token for an admission webhook has attestations, and its feature gate is off.
        let attestations = &request["spec"]["attestations"];
        if attestations.as_object().is_some_and(|map| !map.is_empty()) {
            let detail = "attestations may only be specified with a webhook bound object reference";
            return errors.invalid(spec.child("attestations"), attestations.clone(), detail);
        }
        token_seconds(
            &request["spec"]["expirationSeconds"],
            &spec.child("expirationSeconds"),
            errors,
        )
    })
}

/// Validates the `expirationSeconds` of a service account token.
pub(crate) fn token_seconds(seconds: &Value, path: &Path, errors: &mut Errors) {
    let seconds = int(seconds);
    if seconds < TOKEN_SECONDS_MIN {
        errors.invalid(path, seconds, "may not specify a duration less than 10 minutes");
    }
    if seconds > TOKEN_SECONDS_MAX {
        errors.invalid(path, seconds, "may not specify a duration larger than 2^32 seconds");
    }
}

/// Validates a Binding sent to a pod's `binding` subresource.
pub(crate) fn bind(binding: &Value, _old: &Value, features: Features) -> Vec<FieldError> {
    let target = &binding["target"];
    Errors::with(features, |errors| {
        let kind = text(&target["kind"]);
        if !kind.is_empty() && kind != "Node" {
            errors.not_supported("target.kind", kind, &["Node", "<empty>"]);
        }
        if text(&target["name"]).is_empty() {
            errors.required("target.name", "");
        } else if since_1_37(features) && errors.is_empty() {
            errors.check(
                dns_subdomain,
                text(&target["name"]),
                &Path::Root.child("target").child("name"),
            );
        }
    })
}
