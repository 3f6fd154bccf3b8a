//! Encoding of AdmissionReview requests and validation of the responses.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{flag, items, optional_text, text};
use serde_json::{Value, json};

use crate::base::base64;
use crate::protocol::status::{Cause, Details, Status};

/// A version of AdmissionReview.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReviewVersion {
    V1,
    V1beta1,
}

impl ReviewVersion {
    /// Returns the first supported entry of a webhook's `admissionReviewVersions`.
    ///
    /// # Errors
    /// No entry is supported.
    pub(crate) fn choose(accepted: &[String]) -> Result<Self, String> {
        let known = |version: &String| match version.as_str() {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1beta1),
            _ => None,
        };
        accepted.iter().find_map(known).ok_or_else(|| {
            "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)"
                .to_owned()
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V1beta1 => "v1beta1",
        }
    }

    /// Wraps an AdmissionRequest, which must have its uid and objects, in an AdmissionReview.
    pub(crate) fn wrap(self, request: Value) -> Value {
        json!({
            "kind": "AdmissionReview",
            "apiVersion": format!("admission.k8s.io/{}", self.name()),
            "request": request,
        })
    }
}

/// A webhook's AdmissionResponse.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AdmissionResponse {
    pub allowed: bool,
    /// A JSON patch; empty if there is none.
    pub patch: Vec<u8>,
    pub patch_type: String,
    /// `status` of a denial, or null.
    pub status: Value,
    pub warnings: Vec<String>,
    pub annotations: BTreeMap<String, String>,
}

/// Decodes and validates a webhook's response.
///
/// # Errors
/// Upstream's message for an invalid response.
pub(super) fn read(
    version: ReviewVersion,
    uid: &str,
    mutating: bool,
    review: &Value,
) -> Result<AdmissionResponse, String> {
    let api_version = text(&review["apiVersion"]);
    let (group, response_version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = text(&review["kind"]);
    if !kind.is_empty()
        && (kind != "AdmissionReview" || group != "admission.k8s.io" || response_version != version.name())
    {
        return Err(mismatch(version, group, response_version, kind));
    }
    let response = &review["response"];
    if response.is_null() {
        return Err(invalid("webhook response was absent"));
    }
    let reply = decode(response).map_err(|error| format!("failed to call webhook: {error}"))?;
    if version == ReviewVersion::V1beta1 {
        let (patch, patch_type) = match mutating && !reply.patch.is_empty() {
            true => (reply.patch, "JSONPatch".to_owned()),
            false => Default::default(),
        };
        return Ok(AdmissionResponse {
            patch,
            patch_type,
            ..reply
        });
    }
    let actual = text(&response["uid"]);
    if actual != uid {
        return Err(invalid(&format!("expected response.uid={uid:?}, got {actual:?}")));
    }
    if kind != "AdmissionReview" || group != "admission.k8s.io" || response_version != "v1" {
        let got = format!("{group}/{response_version}, Kind={kind}");
        return Err(invalid(&format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {got}"
        )));
    }
    let typed = optional_text(&response["patchType"]);
    let wrong = match (mutating, reply.patch.is_empty(), typed) {
        (true, false, None) => Some("webhook returned response.patch but not response.patchType"),
        (true, true, Some(_)) => Some("webhook returned response.patchType but not response.patch"),
        (true, false, Some("")) => Some("webhook returned invalid response.patchType of \"\""),
        (false, false, _) => Some("validating webhook may not return response.patch"),
        (false, true, Some(_)) => Some("validating webhook may not return response.patchType"),
        _ => None,
    };
    wrong.map_or(Ok(reply), |wrong| Err(invalid(wrong)))
}

fn invalid(reason: &str) -> String {
    format!("received invalid webhook response: {reason}")
}

/// Returns the error message for a response of the wrong kind or version.
fn mismatch(version: ReviewVersion, group: &str, response_version: &str, kind: &str) -> String {
    let why =
        if kind == "AdmissionReview" && group == "admission.k8s.io" && matches!(response_version, "v1" | "v1beta1") {
            format!(
                "converting ({response_version}.AdmissionReview) to ({}.AdmissionReview): unknown conversion",
                version.name()
            )
        } else {
            let shown = if group.is_empty() {
                response_version.to_owned()
            } else {
                format!("{group}/{response_version}")
            };
            format!("no kind {kind:?} is registered for version {shown:?}")
        };
    format!("failed to call webhook: {why}")
}

/// Decodes an AdmissionResponse and checks the types of its fields.
fn decode(response: &Value) -> Result<AdmissionResponse, String> {
    let is = |field: &str, of: &str, ok: fn(&Value) -> bool| {
        let value = &response[field];
        if value.is_null() || ok(value) {
            return Ok(());
        }
        let given = match value {
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            _ => "object",
        };
        Err(format!(
            "json: cannot unmarshal {given} into Go struct field AdmissionResponse.response.{field} of type {of}"
        ))
    };
    if !response.is_object() {
        return Err("json: cannot unmarshal the response into Go struct field AdmissionReview.response".to_owned());
    }
    is("uid", "types.UID", Value::is_string)?;
    is("allowed", "bool", Value::is_boolean)?;
    is("status", "v1.Status", Value::is_object)?;
    is("patch", "[]uint8", Value::is_string)?;
    is("patchType", "v1.PatchType", Value::is_string)?;
    is("auditAnnotations", "map[string]string", |v| {
        v.as_object()
            .is_some_and(|map| map.values().all(|v| v.is_string() || v.is_null()))
    })?;
    is("warnings", "[]string", |v| {
        v.as_array()
            .is_some_and(|list| list.iter().all(|v| v.is_string() || v.is_null()))
    })?;
    let patch = base64::decode_standard(text(&response["patch"]))
        .map_err(|at| format!("illegal base64 data at input byte {at}"))?;
    let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
    Ok(AdmissionResponse {
        allowed: flag(&response["allowed"]),
        patch,
        patch_type: text(&response["patchType"]).to_owned(),
        status: response["status"].clone(),
        warnings: items(&response["warnings"])
            .iter()
            .map(|w| text(w).to_owned())
            .collect(),
        annotations: annotations.map(|(k, v)| (k.clone(), text(v).to_owned())).collect(),
    })
}

/// Converts a webhook's denial to a Status.
pub(super) fn denial(webhook: &str, status: &Value) -> Status {
    let by = format!("admission webhook {webhook:?} denied the request");
    let (message, reason) = (text(&status["message"]), text(&status["reason"]));
    let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let mut denied = Status::bad_request(match (message, reason) {
        ("", "") => format!("{by} without explanation"),
        ("", reason) => format!("{by}: {reason}"),
        (message, _) => format!("{by}: {message}"),
    });
    // A denial must not have a success code.
    denied.code = code.filter(|code| (400..1000).contains(code)).unwrap_or(400);
    denied.reason = reason.to_owned();
    let sent = &status["details"];
    if sent.is_object() {
        let field = |of: &Value, key: &str| text(&of[key]).to_owned();
        let cause = |cause: &Value| Cause {
            reason: field(cause, "reason"),
            message: field(cause, "message"),
            field: field(cause, "field"),
        };
        denied.details = Some(Box::new(Details {
            name: field(sent, "name"),
            group: field(sent, "group"),
            kind: field(sent, "kind"),
            uid: field(sent, "uid"),
            causes: items(&sent["causes"]).iter().map(cause).collect(),
            retry_after_s: sent["retryAfterSeconds"]
                .as_u64()
                .and_then(|s| s.try_into().ok())
                .unwrap_or(0),
        }));
    }
    denied
}

#[cfg(test)]
mod tests {
    use super::*;

    fn review(response: Value) -> Value {
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
    }

    #[test]
    fn invalid_responses_are_rejected() {
        let v1 = |mutating, response| read(ReviewVersion::V1, "u", mutating, &review(response));
        let wrong = |reason: &str| Err(format!("received invalid webhook response: {reason}"));
        assert_eq!(v1(true, Value::Null), wrong("webhook response was absent"));
        assert_eq!(
            v1(true, json!({"uid": "x"})),
            wrong("expected response.uid=\"u\", got \"x\"")
        );
        let patch = json!({"uid": "u", "allowed": true, "patch": "W10="});
        assert_eq!(
            v1(true, patch.clone()),
            wrong("webhook returned response.patch but not response.patchType")
        );
        assert_eq!(
            v1(false, patch),
            wrong("validating webhook may not return response.patch")
        );
        let typed = json!({"uid": "u", "allowed": true, "patchType": "JSONPatch"});
        assert_eq!(
            v1(true, typed.clone()),
            wrong("webhook returned response.patchType but not response.patch")
        );
        assert_eq!(
            v1(false, typed),
            wrong("validating webhook may not return response.patchType")
        );
        let bare = read(ReviewVersion::V1, "u", true, &json!({"response": {"uid": "u"}}));
        assert_eq!(
            bare,
            wrong("expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=")
        );
        let old = read(
            ReviewVersion::V1beta1,
            "u",
            true,
            &json!({"response": {"allowed": true, "patch": "W10="}}),
        );
        let old = old.expect("a response");
        assert_eq!(
            (old.patch.as_slice(), old.patch_type.as_str()),
            (&b"[]"[..], "JSONPatch")
        );
        let kind = v1(true, json!({"uid": "u", "allowed": "yes"})).unwrap_err();
        assert!(
            kind.ends_with("AdmissionResponse.response.allowed of type bool"),
            "{kind}"
        );
        assert!(ReviewVersion::choose(&["v2".into(), "v1beta1".into()]) == Ok(ReviewVersion::V1beta1));
    }

    #[test]
    fn denial_has_an_error_code_and_a_message() {
        let denied = denial("w", &Value::Null);
        assert_eq!(
            (denied.code, denied.message.as_str()),
            (400, "admission webhook \"w\" denied the request without explanation")
        );
        let denied = denial("w", &json!({"code": 200, "reason": "Because"}));
        assert_eq!(
            (denied.code, denied.message.as_str()),
            (400, "admission webhook \"w\" denied the request: Because")
        );
        let denied = denial(
            "w",
            &json!({"code": 418, "message": "m", "details": {"causes": [{"field": "f"}]}}),
        );
        assert_eq!(
            (denied.code, denied.message.as_str()),
            (418, "admission webhook \"w\" denied the request: m")
        );
        assert_eq!(denied.details.expect("details").causes[0].field, "f");
    }
}
