//! Validation of a PodCertificateRequest's status. The API server adds the checks that need a clock or the user.

use engenho_apimachinery::json::{fields, int, is_nothing, same, text};
use engenho_apimachinery::time;
use engenho_features::Features;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::X509Certificate;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::pod_request::{MALFORMED_KEY, MALFORMED_STUB, PUBLIC_KEY, STUB, bytes};
use super::{conditions, x509};
use crate::errors::Errors;
use crate::scalars::schema_formats;
use crate::scalars::signers::LIFETIME_SECONDS_MIN;
use crate::{FieldError, Path, pem, shared};

const CHAIN: &str = "status.certificateChain";
const CHAIN_BYTES_MAX: usize = 100 * 1024;
/// The condition types. Each of them is final.
const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
/// Minimum distance of `beginRefreshAt` from both ends of the certificate's validity.
const REFRESH_MARGIN_SECONDS: i64 = 600;

/// Validates a status update.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        condition_list(new, errors);
        if !errors.is_empty() {
            return;
        }
        let status = &new["status"];
        let is_unchanged = same(status, &old["status"]);
        let has_other_fields = || fields(status).any(|(name, value)| name != "conditions" && !is_nothing(value));
        let refusal = match (outcome(old), outcome(new)) {
            (Some(_), _) if !is_unchanged => "immutable after PodCertificateRequest is issued, denied, or failed",
            (None, Some("Issued")) => {
                let fault = issued(status, &old["spec"], errors).err();
                return errors.extend(fault);
            }
            (None, Some(_)) if has_other_fields() => {
                "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
            }
            (None, None) if has_other_fields() => {
                r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#
            }
            _ => return,
        };
        errors.push(FieldError::invalid_unprinted("status", refusal));
    })
}

fn outcome(request: &Value) -> Option<&'static str> {
    OUTCOMES
        .into_iter()
        .find(|kind| shared::condition_is_true(request, kind))
}

fn condition_list(request: &Value, errors: &mut Errors) {
    let mut has_outcome = false;
    for (i, condition) in conditions(request).iter().enumerate() {
        // Upstream's path has a dot before the index.
        let field = |name: &str| format!("status.conditions.[{i}].{name}");
        let kind = text(&condition["type"]);
        if !OUTCOMES.contains(&kind) {
            errors.not_supported(field("type"), kind, &OUTCOMES);
            continue;
        }
        if std::mem::replace(&mut has_outcome, true) {
            let detail = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.invalid(field("type"), kind, detail);
        }
        if condition["status"] != "True" {
            errors.not_supported(field("status"), text(&condition["status"]), &["True"]);
        }
    }
    let path = Path::Root.child("status.conditions");
    errors.extend(shared::conditions(&request["status"]["conditions"], &path));
}

/// Validates an issued certificate. Returns the error that ends the checks, and adds the others to `errors`.
fn issued(status: &Value, spec: &Value, errors: &mut Errors) -> Result<(), FieldError> {
    let chain = text(&status["certificateChain"]);
    if chain.len() > CHAIN_BYTES_MAX {
        return Err(FieldError::too_long(CHAIN, CHAIN_BYTES_MAX));
    }
    let invalid = |detail| FieldError::invalid(CHAIN, chain, detail);
    let blocks = pem::blocks(chain.as_bytes());
    let Some((leaf, intermediates)) = blocks.split_first() else {
        return Err(invalid(
            "issued certificate chain must contain at least one certificate",
        ));
    };
    if leaf.label != "CERTIFICATE" {
        return Err(invalid(
            "issued certificate chain must consist entirely of CERTIFICATE PEM blocks",
        ));
    }
    let leaf =
        x509::certificate(&leaf.bytes).ok_or_else(|| invalid("leaf certificate does not parse as valid X.509"))?;
    alternative_names(&leaf, errors);
    if !is_requested(leaf.public_key(), spec)? {
        return Err(invalid("leaf certificate was not issued to the requested public key"));
    }
    let consistent = "must be present and consistent with the issued certificate";
    let in_range = "must be present and in the range [notbefore+10min, notafter-10min]";
    for (field, detail) in [
        ("notBefore", consistent),
        ("notAfter", consistent),
        ("beginRefreshAt", in_range),
    ] {
        if status[field].is_null() {
            errors.required(format!("status.{field}"), detail);
        }
    }
    if !errors.is_empty() {
        return Ok(());
    }
    times(status, &leaf, int(&spec["maxExpirationSeconds"]))?;
    for block in intermediates {
        if block.label != "CERTIFICATE" {
            // The misspelling is upstream's.
            return Err(invalid(
                "issued certificate chain must consist entirely of CERTFICATE PEM blocks",
            ));
        }
        x509::certificate(&block.bytes)
            .ok_or_else(|| invalid("intermediate certificate does not parse as valid X.509"))?;
    }
    Ok(())
}

fn alternative_names(leaf: &X509Certificate<'_>, errors: &mut Errors) {
    let extension = leaf.subject_alternative_name().ok().flatten();
    let names = || extension.iter().flat_map(|found| &found.value.general_names);
    for name in names() {
        let GeneralName::DNSName(name) = name else { continue };
        let faults = [
            (name.is_empty(), "leaf certificate should not contain empty DNSName"),
            (
                name.contains(".."),
                "leaf certificate's DNSName should not contain '..'",
            ),
            (
                name.starts_with('.') || name.ends_with('.'),
                "leaf certificate's DNSName should not start or end with '.'",
            ),
        ];
        for (_, detail) in faults.into_iter().filter(|(is_found, _)| *is_found) {
            errors.invalid(CHAIN, *name, detail);
        }
    }
    for name in names() {
        if let GeneralName::RFC822Name(address) = name
            && !schema_formats::holds("email", address)
        {
            errors.invalid(
                CHAIN,
                *address,
                "leaf certificate should not contain invalid EmailAddress",
            );
        }
    }
}

/// Returns whether `key` is the one in the spec.
fn is_requested(key: &SubjectPublicKeyInfo<'_>, spec: &Value) -> Result<bool, FieldError> {
    let stub = bytes(&spec["stubPKCS10Request"]);
    if stub.is_empty() {
        let der = bytes(&spec["pkixPublicKey"]);
        let wanted: SubjectPublicKeyInfo<'_> =
            x509::whole(&der).ok_or_else(|| FieldError::invalid_unprinted(PUBLIC_KEY, MALFORMED_KEY))?;
        return Ok(x509::is_same_key(&wanted, key));
    }
    let request: X509CertificationRequest<'_> =
        x509::whole(&stub).ok_or_else(|| FieldError::invalid_unprinted(STUB, MALFORMED_STUB))?;
    Ok(x509::is_same_key(&request.certification_request_info.subject_pki, key))
}

/// Checks the status's times against the certificate, and its lifetime against the requested maximum.
fn times(status: &Value, leaf: &X509Certificate<'_>, seconds_max: i64) -> Result<(), FieldError> {
    let seconds = |field: &str| time::parse_seconds(text(&status[field])).unwrap_or_default();
    let invalid = |field: &str, detail| {
        Err(FieldError::invalid(
            format!("status.{field}"),
            text(&status[field]),
            detail,
        ))
    };
    let not_before = leaf.validity().not_before.timestamp();
    let not_after = leaf.validity().not_after.timestamp();
    if seconds("notBefore") != not_before {
        return invalid(
            "notBefore",
            "must be set to the NotBefore time encoded in the leaf certificate",
        );
    }
    if seconds("notAfter") != not_after {
        return invalid(
            "notAfter",
            "must be set to the NotAfter time encoded in the leaf certificate",
        );
    }
    let lifetime = not_after - not_before;
    // Upstream prints a duration in nanoseconds.
    let shown = lifetime.saturating_mul(1_000_000_000);
    if lifetime < LIFETIME_SECONDS_MIN {
        return Err(FieldError::invalid(
            CHAIN,
            shown,
            "leaf certificate lifetime must be >= 1 hour",
        ));
    }
    if lifetime > seconds_max {
        let detail = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({seconds_max})");
        return Err(FieldError::invalid(CHAIN, shown, &detail));
    }
    if seconds("beginRefreshAt") < not_before + REFRESH_MARGIN_SECONDS {
        return invalid("beginRefreshAt", "must be at least 10 minutes after status.notBefore");
    }
    if seconds("beginRefreshAt") > not_after - REFRESH_MARGIN_SECONDS {
        return invalid("beginRefreshAt", "must be at least 10 minutes before status.notAfter");
    }
    Ok(())
}
