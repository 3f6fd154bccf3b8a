//! Validation of `certificates.k8s.io`. This file has that of CertificateSigningRequests (CSRs).

pub(crate) mod pod_request;
pub(crate) mod pod_status;
pub(crate) mod trust_bundle;
mod x509;

#[cfg(test)]
mod pod_tests;

use engenho_apimachinery::json::{items, optional_int, same, text, texts};
use engenho_apimachinery::quote::go_quoted;
use engenho_features::Features;
use serde_json::Value;

use crate::pem;
use crate::scalars::signers::signer_name;
use crate::shared::Errors;
use crate::{FieldError, Path};

const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
/// Supported key usages, sorted.
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
/// Condition types whose status must be `True` and that cannot be removed.
const DECISIONS: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Checks that an update skips because the old object already failed them.
#[derive(Debug, Clone, Copy, Default)]
struct ValidationOptions {
    both_decisions: bool,
    legacy_signer: bool,
    repeated_conditions: bool,
    nameless_conditions: bool,
    any_certificate: bool,
    unknown_usages: bool,
    repeated_usages: bool,
}

/// The subresource that an update goes through, which limits the fields it may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subresource {
    Object,
    Status,
    Approval,
}

/// Validates a CertificateSigningRequest on create.
pub(crate) fn create(object: &Value, _features: Features) -> Errors {
    validate(object, ValidationOptions::default())
}

/// Validates a CertificateSigningRequest update.
pub(crate) fn update(new: &Value, old: &Value, _features: Features) -> Errors {
    changed(new, old, Subresource::Object)
}

/// Validates a status update.
pub(crate) fn update_status(new: &Value, old: &Value, _features: Features) -> Errors {
    changed(new, old, Subresource::Status)
}

/// Validates an update through the `approval` subresource.
pub(crate) fn update_approval(new: &Value, old: &Value, _features: Features) -> Errors {
    changed(new, old, Subresource::Approval)
}

fn conditions(object: &Value) -> &[Value] {
    items(&object["status"]["conditions"])
}

fn of_type<'a>(object: &'a Value, kind: &str) -> Vec<&'a Value> {
    conditions(object).iter().filter(|c| text(&c["type"]) == kind).collect()
}

fn certificate(object: &Value) -> &str {
    text(&object["status"]["certificate"])
}

fn repeats<'a>(texts: impl Iterator<Item = &'a str>) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    let mut texts = texts;
    texts.any(|text| !seen.insert(text))
}

fn tolerated(new: &Value, old: &Value) -> ValidationOptions {
    let types = || conditions(old).iter().map(|c| text(&c["type"]));
    let usages = || texts(&old["spec"]["usages"]);
    ValidationOptions {
        both_decisions: types().any(|t| t == "Approved") && types().any(|t| t == "Denied"),
        legacy_signer: text(&old["spec"]["signerName"]) == LEGACY_SIGNER,
        repeated_conditions: repeats(types()),
        nameless_conditions: types().any(str::is_empty),
        any_certificate: certificate(new) == certificate(old) || certificate_error(certificate(old)).is_some(),
        unknown_usages: usages().any(|usage| !USAGES.contains(&usage)),
        repeated_usages: repeats(usages()),
    }
}

fn changed(new: &Value, old: &Value, subresource: Subresource) -> Errors {
    let mut errors = validate(new, tolerated(new, old));
    let status = Path::Root.child("status");
    for kind in DECISIONS {
        if of_type(new, kind).len() < of_type(old, kind).len() {
            let detail = format!("updates may not remove a condition of type {}", go_quoted(kind));
            errors.push(FieldError::forbidden(status.child("conditions"), &detail));
        }
    }
    for kind in ["Approved", "Denied"]
        .into_iter()
        .filter(|_| subresource != Subresource::Approval)
    {
        let (after, before) = (of_type(new, kind), of_type(old, kind));
        let verb = match after.len().cmp(&before.len()) {
            std::cmp::Ordering::Greater => "add",
            std::cmp::Ordering::Equal if after.iter().zip(&before).any(|(a, b)| !same(a, b)) => "modify",
            _ => continue,
        };
        let detail = format!("updates may not {verb} a condition of type {}", go_quoted(kind));
        errors.push(FieldError::forbidden(status.child("conditions"), &detail));
    }
    if certificate(new) != certificate(old) {
        let field = status.child("certificate");
        if subresource != Subresource::Status {
            errors.push(FieldError::forbidden(field, "updates may not set certificate content"));
        } else if !certificate(old).is_empty() {
            let detail = "updates may not modify existing certificate content";
            errors.push(FieldError::forbidden(field, detail));
        }
    }
    errors
}

fn validate(object: &Value, lenient: ValidationOptions) -> Errors {
    let spec = &object["spec"];
    let path = Path::Root.child("spec");
    let mut errors = Errors::new();
    let request = text(&spec["request"]);
    if let Some(fault) = request_error(request) {
        errors.push(FieldError::invalid(
            path.child("request"),
            spec["request"].clone(),
            &fault,
        ));
    }
    let usages_path = path.child("usages");
    let usages: Vec<&str> = texts(&spec["usages"]).collect();
    if usages.is_empty() {
        errors.push(FieldError::required(usages_path, ""));
    }
    for (i, usage) in usages.iter().enumerate() {
        if !lenient.unknown_usages && !USAGES.contains(usage) {
            errors.push(FieldError::not_supported(usages_path.index(i), *usage, &USAGES));
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    for (i, usage) in usages.iter().enumerate() {
        if !seen.insert(*usage) && !lenient.repeated_usages {
            errors.push(FieldError::duplicate(usages_path.index(i), *usage));
        }
    }
    let signer = text(&spec["signerName"]);
    let signer_path = path.child("signerName");
    if signer == LEGACY_SIGNER && !lenient.legacy_signer {
        let detail = "the legacy signerName is not allowed via this API version";
        errors.push(FieldError::invalid(signer_path, signer, detail));
    } else {
        errors.extend(signer_name(signer, &signer_path));
    }
    if let Some(seconds) = optional_int(&spec["expirationSeconds"])
        && seconds < 600
    {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
    }
    errors.extend(condition_list(object, lenient));
    if !lenient.any_certificate
        && let Some(fault) = certificate_error(certificate(object))
    {
        errors.push(FieldError::invalid("status.certificate", "<certificate data>", &fault));
    }
    errors
}

fn condition_list(object: &Value, lenient: ValidationOptions) -> Errors {
    let mut errors = Errors::new();
    let above = Path::Root.child("status");
    let path = above.child("conditions");
    let mut seen = std::collections::BTreeSet::new();
    for (i, condition) in conditions(object).iter().enumerate() {
        let at = path.index(i);
        let (kind, status) = (text(&condition["type"]), text(&condition["status"]));
        if kind.is_empty() && !lenient.nameless_conditions {
            errors.push(FieldError::required(at.child("type"), ""));
        }
        let allowed: &[&str] = match DECISIONS.contains(&kind) {
            true => &["True"],
            false => &["False", "True", "Unknown"],
        };
        if status.is_empty() {
            errors.push(FieldError::required(at.child("status"), ""));
        } else if !allowed.contains(&status) {
            errors.push(FieldError::not_supported(at.child("status"), status, allowed));
        }
        let opposite = match kind {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "-",
        };
        if !lenient.both_decisions && seen.contains(opposite) {
            let detail = "Approved and Denied conditions are mutually exclusive";
            errors.push(FieldError::invalid(path, kind, detail));
        }
        if !seen.insert(kind) && !lenient.repeated_conditions {
            errors.push(FieldError::duplicate(at.child("type"), kind));
        }
    }
    errors
}

fn request_error(encoded: &str) -> Option<String> {
    let decoded = pem::base64(encoded).unwrap_or_default();
    let block = pem::blocks(&decoded).into_iter().next();
    match block {
        Some(block) if block.label == "CERTIFICATE REQUEST" => {
            (!pem::is_signed_structure(&block.bytes)).then(|| "asn1: structure error: malformed request".to_owned())
        }
        _ => Some("PEM block type must be CERTIFICATE REQUEST".to_owned()),
    }
}

fn certificate_error(encoded: &str) -> Option<String> {
    if encoded.is_empty() {
        return None;
    }
    let decoded = pem::base64(encoded).unwrap_or_default();
    let blocks = pem::blocks(&decoded);
    for block in &blocks {
        if block.label != "CERTIFICATE" {
            let label = go_quoted(&block.label);
            return Some(format!("only CERTIFICATE PEM blocks are allowed, found {label}"));
        }
        if block.has_headers {
            return Some("no PEM block headers are permitted".to_owned());
        }
        if block.bytes.is_empty() {
            return Some("found CERTIFICATE PEM block containing 0 certificates".to_owned());
        }
        if !pem::is_signed_structure(&block.bytes) {
            return Some("x509: malformed certificate".to_owned());
        }
    }
    blocks
        .is_empty()
        .then(|| "must contain at least one CERTIFICATE PEM block".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A base64-encoded `CERTIFICATE REQUEST` PEM block that holds a SEQUENCE of two SEQUENCEs and a BIT STRING.
    const REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUFjd0FEQUFBd0VBCi0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=";

    fn request(conditions: Value) -> Value {
        json!({
            "spec": {"request": REQUEST, "signerName": "a.b/c", "usages": ["client auth"]},
            "status": {"conditions": conditions},
        })
    }

    #[test]
    fn request_usages_and_signer_are_required() {
        let plain = request(json!([]));
        assert_eq!(create(&plain, Features::V1_34), []);
        let fields: Vec<String> = create(&json!({}), Features::V1_34)
            .into_iter()
            .map(|e| e.field)
            .collect();
        assert_eq!(fields, ["spec.request", "spec.usages", "spec.signerName"]);
    }

    #[test]
    fn decision_is_set_only_through_approval_and_cannot_be_removed() {
        let approved = request(json!([{"type": "Approved", "status": "True"}]));
        let plain = request(json!([]));
        assert!(update_approval(&approved, &plain, Features::V1_34).is_empty());
        assert_eq!(update_status(&approved, &plain, Features::V1_34).len(), 1);
        assert_eq!(update_approval(&plain, &approved, Features::V1_34).len(), 1);
        let both = json!([{"type": "Approved", "status": "True"}, {"type": "Denied", "status": "True"}]);
        assert_eq!(
            update_approval(&request(both), &approved, Features::V1_34)[0].field,
            "status.conditions"
        );
    }

    #[test]
    fn signer_name_requires_domain_and_path() {
        let path = Path::Root.child("signerName");
        assert!(signer_name("example.com/a.b", &path).is_empty());
        for name in ["a", "a/b/c", "a/b", "A.b/c", ""] {
            assert_eq!(signer_name(name, &path).len(), 1, "{name}");
        }
    }

    #[test]
    fn certificate_is_set_once_through_status() {
        let mut new = request(json!([]));
        new["status"]["certificate"] = json!("eA==");
        assert_eq!(
            update_status(&new, &request(json!([])), Features::V1_34)[0].message,
            "Invalid value: \"<certificate data>\": must contain at least one CERTIFICATE PEM block"
        );
        assert_eq!(update(&new, &request(json!([])), Features::V1_34).len(), 2);
        assert_eq!(update_status(&request(json!([])), &new, Features::V1_34).len(), 1);
    }
}
