//! ClusterTrustBundle validation.

use std::collections::BTreeMap;

use engenho_apimachinery::json::text;
use engenho_features::Features;
use serde_json::Value;

use super::x509;
use crate::errors::Errors;
use crate::pem::{self, Block};
use crate::scalars::signers::{signer_name, trust_bundle_name};
use crate::{FieldError, Path};

const BUNDLE: &str = "spec.trustBundle";
const BUNDLE_BYTES_MAX: usize = 1024 * 1024;
const OMITTED: &str = "<value omitted>";

/// Validates a ClusterTrustBundle on create.
pub(crate) fn create(bundle: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        names(bundle, errors);
        anchors(text(&bundle["spec"]["trustBundle"]), errors);
    })
}

/// Validates an update. Unchanged anchors are not parsed again, so that a stricter parser cannot block other changes.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        names(new, errors);
        if new["spec"]["trustBundle"] != old["spec"]["trustBundle"] {
            anchors(text(&new["spec"]["trustBundle"]), errors);
        }
        let signer = text(&new["spec"]["signerName"]);
        if signer != text(&old["spec"]["signerName"]) {
            errors.invalid("spec.signerName", signer, "field is immutable");
        }
    })
}

/// Validates the signer, and the object's name, which depends on it.
fn names(bundle: &Value, errors: &mut Errors) {
    let name = text(&bundle["metadata"]["name"]);
    let signer = text(&bundle["spec"]["signerName"]);
    if !name.is_empty() {
        errors.all(
            trust_bundle_name(name, signer),
            name,
            &Path::Root.child("metadata.name"),
        );
    }
    if !signer.is_empty() {
        errors.extend(signer_name(signer, &Path::Root.child("spec.signerName")));
    }
}

fn anchors(pem: &str, errors: &mut Errors) {
    if pem.len() > BUNDLE_BYTES_MAX {
        return errors.push(FieldError::too_long(BUNDLE, BUNDLE_BYTES_MAX));
    }
    let blocks = pem::blocks(pem.as_bytes());
    let before = errors.count();
    let mut positions: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (i, block) in blocks.iter().enumerate() {
        match fault(block) {
            Some(fault) => errors.invalid(BUNDLE, OMITTED, &format!("entry {i} {fault}")),
            None => positions.entry(&block.bytes).or_default().push(i.to_string()),
        }
    }
    if errors.count() > before {
        return;
    }
    if positions.is_empty() {
        errors.invalid(BUNDLE, OMITTED, "at least one trust anchor must be provided");
    }
    for repeated in positions.values().filter(|positions| positions.len() > 1) {
        let detail = format!("duplicate trust anchor (indices [{}])", repeated.join(" "));
        errors.invalid(BUNDLE, OMITTED, &detail);
    }
}

/// Returns the reason why a block is not a CA certificate.
fn fault(block: &Block) -> Option<String> {
    if block.label != "CERTIFICATE" {
        return Some(format!("has bad block type: {}", block.label));
    }
    if block.has_headers {
        return Some("has PEM block headers".to_owned());
    }
    match x509::certificate(&block.bytes) {
        None => Some("does not parse as X.509".to_owned()),
        Some(certificate) if !certificate.is_ca() => Some("does not have the CA bit set".to_owned()),
        Some(_) => None,
    }
}
