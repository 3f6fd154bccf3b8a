//! Rules for approving, signing and deleting CertificateSigningRequests.

use engenho_controller_runtime::times;
use engenho_features::KubernetesVersion;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use serde_json::{Value, json};
use x509_parser::pem::parse_x509_pem;

use super::request::{KUBELET_CLIENT, ParsedCsr, certificate, conditions, has};

const HOUR_MS: u64 = 3_600_000;
/// Retention of issued, denied and failed CSRs in milliseconds.
const SETTLED_MS: u64 = HOUR_MS;
/// Retention of pending CSRs, and of approved ones that no signer issues, in milliseconds.
const PENDING_MS: u64 = 24 * HOUR_MS;
/// Default and maximum certificate lifetime in seconds.
const LIFETIME_S: i64 = 8760 * 3600;
/// Minimum certificate lifetime in seconds.
const LIFETIME_MIN_S: i64 = 600;
/// Backdating of `notBefore` in seconds, to tolerate clock skew.
const BACKDATE_S: i64 = 300;
/// For lifetimes shorter than this many seconds, backdating does not move `notAfter`.
const SHORT_S: i64 = 8 * 3600;

/// A permission that allows auto-approval, and the message of the resulting condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ApprovalRule {
    /// The subresource of `certificatesigningrequests` that the requester must be allowed to create.
    pub subresource: &'static str,
    pub message: &'static str,
}

const SELF: ApprovalRule = ApprovalRule {
    subresource: "selfnodeclient",
    message: "Auto approving self kubelet client certificate after SubjectAccessReview.",
};
const NODE: ApprovalRule = ApprovalRule {
    subresource: "nodeclient",
    message: "Auto approving kubelet client certificate after SubjectAccessReview.",
};

/// Returns the auto-approval rules that apply to a pending CSR, in the order in which to try them.
pub(super) fn approval_rules(request: &CertificateSigningRequest, asked: &ParsedCsr) -> Vec<ApprovalRule> {
    let usages = request.spec.usages.as_deref().unwrap_or_default();
    let is_kubelet = request.spec.signer_name == KUBELET_CLIENT && asked.kubelet_client(usages).is_ok();
    if !is_kubelet {
        return Vec::new();
    }
    if request.spec.username.as_deref() == Some(&asked.common_name) {
        vec![SELF, NODE]
    } else {
        vec![NODE]
    }
}

/// Returns whether a CSR is neither issued, approved nor denied.
pub(super) fn is_pending(request: &CertificateSigningRequest) -> bool {
    certificate(request).is_none() && !has(request, "Approved") && !has(request, "Denied")
}

/// Returns whether a CSR is approved and still waits for its certificate.
pub(super) fn needs_signing(request: &CertificateSigningRequest) -> bool {
    let is_refused = has(request, "Denied") || has(request, "Failed");
    certificate(request).is_none() && has(request, "Approved") && !is_refused
}

/// Builds the SubjectAccessReview that checks the requester against a rule.
pub(super) fn review(request: &CertificateSigningRequest, rule: ApprovalRule) -> Value {
    let spec = &request.spec;
    json!({
        "kind": "SubjectAccessReview",
        "apiVersion": "authorization.k8s.io/v1",
        "spec": {
            "user": spec.username,
            "uid": spec.uid,
            "groups": spec.groups,
            "extra": spec.extra,
            "resourceAttributes": {
                "group": "certificates.k8s.io",
                "resource": "certificatesigningrequests",
                "subresource": rule.subresource,
                "verb": "create",
            },
        },
    })
}

/// Returns the CSR with a condition appended.
pub(super) fn with_condition(
    request: &CertificateSigningRequest,
    type_: &str,
    reason: &str,
    message: &str,
    now_unix_ms: u64,
) -> CertificateSigningRequest {
    let mut request = request.clone();
    let conditions = request
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    conditions.push(CertificateSigningRequestCondition {
        type_: type_.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_update_time: Some(times::typed(now_unix_ms)),
        ..CertificateSigningRequestCondition::default()
    });
    request
}

/// Returns `notBefore` and `notAfter` in Unix seconds for the requested `expirationSeconds`.
pub(super) fn validity(asked_s: Option<i32>, now_s: i64) -> (i64, i64) {
    let lifetime_s = asked_s.map_or(LIFETIME_S, |asked_s| {
        i64::from(asked_s).clamp(LIFETIME_MIN_S, LIFETIME_S)
    });
    let backdate_s = if lifetime_s < SHORT_S { 0 } else { BACKDATE_S };
    (now_s - BACKDATE_S, now_s + lifetime_s - backdate_s)
}

/// Returns the time at which to delete a CSR in Unix milliseconds, or `None` if that is not determined yet.
pub(super) fn expires_at(request: &CertificateSigningRequest, kubernetes: KubernetesVersion) -> Option<u64> {
    if conditions(request).is_empty() {
        let created = request.metadata.creation_timestamp.as_ref()?;
        return Some(times::unix_ms(created) + PENDING_MS);
    }
    let certificate = certificate(request);
    let of_condition = |condition: &CertificateSigningRequestCondition| {
        let retention_ms = match condition.type_.as_str() {
            "Denied" | "Failed" => SETTLED_MS,
            "Approved" if certificate.is_some() => SETTLED_MS,
            "Approved" if kubernetes >= KubernetesVersion::V1_36 => PENDING_MS,
            _ => return None,
        };
        let updated = condition.last_update_time.as_ref()?;
        Some(times::unix_ms(updated) + retention_ms)
    };
    let settled = conditions(request).iter().filter_map(of_condition).min();
    let expired = certificate
        .filter(|_| has(request, "Approved"))
        .and_then(expiry_unix_ms);
    settled.into_iter().chain(expired).min()
}

fn expiry_unix_ms(certificate: &[u8]) -> Option<u64> {
    let (_, pem) = parse_x509_pem(certificate).ok()?;
    let not_after_s = pem.parse_x509().ok()?.validity().not_after.timestamp();
    Some(u64::try_from(not_after_s).unwrap_or(0).saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::from_value;

    #[test]
    fn csr_retention_depends_on_its_state() {
        let in_version = |kubernetes: KubernetesVersion, conditions: Value, certificate: Value| {
            let request = json!({
                "metadata": {"name": "a", "creationTimestamp": "2023-11-14T00:00:00Z"},
                "spec": {"request": "", "signerName": "a/b"},
                "status": {"conditions": conditions, "certificate": certificate},
            });
            let request: CertificateSigningRequest = from_value(request).expect("a request");
            expires_at(&request, kubernetes).map(times::text)
        };
        let of = |conditions: Value, certificate: Value| in_version(KubernetesVersion::V1_34, conditions, certificate);
        let condition =
            |type_: &str| json!([{"type": type_, "status": "True", "lastUpdateTime": "2023-11-14T05:00:00Z"}]);
        let at = |text: &str| Some(text.to_owned());
        assert_eq!(of(json!([]), Value::Null), at("2023-11-15T00:00:00Z"));
        assert_eq!(of(condition("Denied"), Value::Null), at("2023-11-14T06:00:00Z"));
        assert_eq!(of(condition("Failed"), Value::Null), at("2023-11-14T06:00:00Z"));
        assert_eq!(of(condition("Approved"), Value::Null), None);
        let unissued = in_version(KubernetesVersion::V1_36, condition("Approved"), Value::Null);
        assert_eq!(unissued, at("2023-11-15T05:00:00Z"));
        assert_eq!(of(condition("Approved"), json!("eA==")), at("2023-11-14T06:00:00Z"));
    }

    #[test]
    fn requested_lifetime_is_clamped_and_backdated() {
        let hour = 3600;
        for (asked_s, wanted) in [
            (None, (-300, 8760 * hour - 300)),
            (Some(i32::MAX), (-300, 8760 * hour - 300)),
            (Some(1), (-300, 600)),
            (Some(3600), (-300, hour)),
            (Some(8 * 3600), (-300, 8 * hour - 300)),
        ] {
            assert_eq!(validity(asked_s, 0), wanted, "{asked_s:?}");
        }
    }
}
