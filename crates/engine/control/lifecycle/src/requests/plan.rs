//! Which requests for certificates are approved, signed, or cleaned away, and when.

use engenho_controller_runtime::times;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use serde_json::{Value, json};
use x509_parser::pem::parse_x509_pem;

use super::request::{Asked, KUBELET_CLIENT, certificate, conditions, has};

const HOUR_MS: u64 = 3_600_000;
/// How long requests are kept that are issued, denied or failed, milliseconds.
const SETTLED_MS: u64 = HOUR_MS;
/// How long requests are kept that nobody has judged, milliseconds.
const PENDING_MS: u64 = 24 * HOUR_MS;
/// How long certificates last unless a shorter time is asked for, seconds.
const LIFETIME_S: i64 = 8760 * 3600;
/// The shortest time that can be asked for, seconds.
const LIFETIME_MIN_S: i64 = 600;
/// How far certificates are dated back, for clocks that are behind, seconds.
const BACKDATE_S: i64 = 300;
/// A shorter life does not end earlier for having begun earlier, seconds.
const SHORT_S: i64 = 8 * 3600;

/// A right that lets a request be approved, and what the approval says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ground {
    /// Subresource of certificatesigningrequests that the sender must be allowed to create.
    pub subresource: &'static str,
    pub message: &'static str,
}

const SELF: Ground = Ground {
    subresource: "selfnodeclient",
    message: "Auto approving self kubelet client certificate after SubjectAccessReview.",
};
const NODE: Ground = Ground {
    subresource: "nodeclient",
    message: "Auto approving kubelet client certificate after SubjectAccessReview.",
};

/// The grounds on which a request that nobody has judged may be approved, in their order.
pub(super) fn grounds(request: &CertificateSigningRequest, asked: &Asked) -> Vec<Ground> {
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

/// Whether nobody has judged the request.
pub(super) fn is_open(request: &CertificateSigningRequest) -> bool {
    certificate(request).is_none() && !has(request, "Approved") && !has(request, "Denied")
}

/// Whether the request waits for its certificate.
pub(super) fn is_to_sign(request: &CertificateSigningRequest) -> bool {
    let is_refused = has(request, "Denied") || has(request, "Failed");
    certificate(request).is_none() && has(request, "Approved") && !is_refused
}

/// The question whether the sender of a request has a right.
pub(super) fn review(request: &CertificateSigningRequest, ground: Ground) -> Value {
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
                "subresource": ground.subresource,
                "verb": "create",
            },
        },
    })
}

/// The request with a further condition.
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

/// First and last moment of a certificate that lasts for as long as is asked for, seconds since the Unix epoch.
pub(super) fn validity(asked_s: Option<i32>, now_s: i64) -> (i64, i64) {
    let lifetime_s = asked_s.map_or(LIFETIME_S, |asked_s| {
        i64::from(asked_s).clamp(LIFETIME_MIN_S, LIFETIME_S)
    });
    let backdate_s = if lifetime_s < SHORT_S { 0 } else { BACKDATE_S };
    (now_s - BACKDATE_S, now_s + lifetime_s - backdate_s)
}

/// When a request is to be deleted, Unix milliseconds, if that is known yet.
pub(super) fn ends_at(request: &CertificateSigningRequest) -> Option<u64> {
    if conditions(request).is_empty() {
        let created = request.metadata.creation_timestamp.as_ref()?;
        return Some(times::unix_ms(created) + PENDING_MS);
    }
    let certificate = certificate(request);
    let of_condition = |condition: &CertificateSigningRequestCondition| {
        let is_settled = match condition.type_.as_str() {
            "Denied" | "Failed" => true,
            "Approved" => certificate.is_some(),
            _ => false,
        };
        let updated = condition.last_update_time.as_ref().filter(|_| is_settled)?;
        Some(times::unix_ms(updated) + SETTLED_MS)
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
    fn requests_are_kept_for_a_while() {
        let of = |conditions: Value, certificate: Value| {
            let request = json!({
                "metadata": {"name": "a", "creationTimestamp": "2023-11-14T00:00:00Z"},
                "spec": {"request": "", "signerName": "a/b"},
                "status": {"conditions": conditions, "certificate": certificate},
            });
            let request: CertificateSigningRequest = from_value(request).expect("a request");
            ends_at(&request).map(times::text)
        };
        let condition =
            |type_: &str| json!([{"type": type_, "status": "True", "lastUpdateTime": "2023-11-14T05:00:00Z"}]);
        let at = |text: &str| Some(text.to_owned());
        assert_eq!(of(json!([]), Value::Null), at("2023-11-15T00:00:00Z"));
        assert_eq!(of(condition("Denied"), Value::Null), at("2023-11-14T06:00:00Z"));
        assert_eq!(of(condition("Failed"), Value::Null), at("2023-11-14T06:00:00Z"));
        assert_eq!(of(condition("Approved"), Value::Null), None);
        assert_eq!(of(condition("Approved"), json!("eA==")), at("2023-11-14T06:00:00Z"));
    }

    #[test]
    fn a_life_can_be_shortened() {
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
