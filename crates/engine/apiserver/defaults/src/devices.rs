//! Defaults of ResourceClaims and ResourceClaimTemplates (Dynamic Resource Allocation).

use crate::fields::{Fields, items, object, set_if_empty, set_if_zero, text};

/// Applies the defaults of a ResourceClaim.
pub(crate) fn claim(claim: &mut Fields) {
    claim_spec(claim);
    let results = object(claim, "status")
        .and_then(|status| object(status, "allocation"))
        .and_then(|allocation| object(allocation, "devices"));
    for result in results.into_iter().flat_map(|devices| items(devices, "results")) {
        tolerations(result);
    }
}

/// Applies the defaults of a ResourceClaimTemplate.
pub(crate) fn claim_template(template: &mut Fields) {
    if let Some(claim) = object(template, "spec") {
        claim_spec(claim);
    }
}

fn claim_spec(claim: &mut Fields) {
    let devices = object(claim, "spec").and_then(|spec| object(spec, "devices"));
    for wanted in devices.into_iter().flat_map(|devices| items(devices, "requests")) {
        if let Some(exactly) = object(wanted, "exactly") {
            request(exactly);
        }
        items(wanted, "firstAvailable").for_each(request);
    }
}

/// Defaults a request to one device, unless its allocation mode is `All`.
fn request(request: &mut Fields) {
    set_if_empty(request, "allocationMode", "ExactCount");
    if text(request, "allocationMode") == "ExactCount" {
        set_if_zero(request, "count", 1);
    }
    tolerations(request);
}

fn tolerations(owner: &mut Fields) {
    for toleration in items(owner, "tolerations") {
        set_if_empty(toleration, "operator", "Equal");
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::json;

    #[test]
    fn request_defaults_to_one_device() {
        let requests = json!([
            {"exactly": {"tolerations": [{"operator": ""}]}}, {"exactly": {"allocationMode": "All"}},
            {"firstAvailable": [{"count": 2}]},
        ]);
        let expected = json!([
            {"exactly": {"tolerations": [{"operator": "Equal"}], "allocationMode": "ExactCount", "count": 1}},
            {"exactly": {"allocationMode": "All"}},
            {"firstAvailable": [{"count": 2, "allocationMode": "ExactCount"}]},
        ]);
        let mut claim = json!({"spec": {"devices": {"requests": requests}}});
        let mut template = json!({"spec": claim.clone()});
        V1_34.apply("resource.k8s.io", "v1", "resourceclaims", &mut claim);
        assert_eq!(claim["spec"]["devices"]["requests"], expected);
        V1_34.apply("resource.k8s.io", "v1", "resourceclaimtemplates", &mut template);
        assert_eq!(template["spec"]["spec"]["devices"]["requests"], expected);
    }
}
