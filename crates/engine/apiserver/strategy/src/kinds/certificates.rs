//! Strategies of `certificates.k8s.io`. That of CertificateSigningRequests (CSRs) records the requesting user, and limits
//! the fields that `/status` and `/approval` may change.

use engenho_apimachinery::json::items;
use serde_json::{Value, json};

use crate::kind::{Kind, Subresource};
use crate::selectable::Selectable;
use crate::{Request, json};

/// The conditions that only `/approval` sets.
const APPROVAL_CONDITIONS: [&str; 2] = ["Approved", "Denied"];

pub(super) const SIGNING_REQUEST: Kind = Kind {
    on_create: Some(record_user),
    on_update: Some(|new, old, _| json::restore(new, old, "spec")),
    reset_fields: &["spec"],
    subresources: &[
        Subresource {
            on_update: Some(|new, old, request| {
                keep_approval_conditions(new, old);
                fill_condition_times(new, old, request);
            }),
            reset_fields: &["spec", "status.conditions"],
            ..Subresource::STATUS
        },
        Subresource {
            name: "approval",
            keeps: &["spec", "status.certificate"],
            on_update: Some(fill_condition_times),
            reset_fields: &["spec", "status.certificate"],
            ..Subresource::STATUS
        },
    ],
    selectable: Selectable::of(&["spec.signerName"]),
    ..Kind::WITH_STATUS
};

pub(super) const TRUST_BUNDLE: Kind = Kind {
    selectable: Selectable::of(&["spec.signerName"]),
    unconditional_update: false,
    ..Kind::DEFAULT
};

pub(super) const POD_REQUEST: Kind = Kind {
    subresources: &[Subresource::STATUS_ONLY],
    selectable: Selectable::of(&["spec.signerName", "spec.podName", "spec.nodeName"]),
    unconditional_update: false,
    ..Kind::WITH_STATUS
};

/// Records the authenticated user in the spec, overwriting the client's values.
fn record_user(csr: &mut Value, request: &Request<'_>) -> Vec<String> {
    let user = request.user;
    json::remove(csr, "spec.username|uid|groups|extra");
    for (path, value) in [("spec.username", user.name), ("spec.uid", user.uid)] {
        if !value.is_empty() {
            json::set(csr, path, value);
        }
    }
    if !user.groups.is_empty() {
        json::set(csr, "spec.groups", user.groups.to_vec());
    }
    if let Some(extra) = user.extra.filter(|extra| !extra.is_empty()) {
        json::set(csr, "spec.extra", json!(extra));
    }
    Vec::new()
}

/// Restores the Approved and Denied conditions. If one was added or removed, validation rejects the update.
fn keep_approval_conditions(new: &mut Value, old: &Value) {
    let Some(Value::Array(conditions)) = json::at_mut(new, "status.conditions") else {
        return;
    };
    for kind in APPROVAL_CONDITIONS {
        let stored = items(&old["status"]["conditions"]).iter();
        let stored: Vec<&Value> = stored.filter(|condition| condition["type"] == kind).collect();
        let sent: Vec<&mut Value> = conditions
            .iter_mut()
            .filter(|condition| condition["type"] == kind)
            .collect();
        if sent.len() == stored.len() {
            for (sent, stored) in sent.into_iter().zip(stored) {
                sent.clone_from(stored);
            }
        }
    }
}

/// Fills in missing times. A condition whose status is unchanged keeps its transition time.
fn fill_condition_times(new: &mut Value, old: &Value, request: &Request<'_>) {
    let stored = items(&old["status"]["conditions"]);
    json::for_each(new, "status.conditions.*", &mut |condition| {
        if condition["lastUpdateTime"].is_null() {
            json::set(condition, "lastUpdateTime", request.now);
        }
        if condition["lastTransitionTime"].is_null() {
            let same = |old: &&Value| old["type"] == condition["type"] && old["status"] == condition["status"];
            let since = stored
                .iter()
                .filter(same)
                .find_map(|old| old["lastTransitionTime"].as_str());
            json::set(condition, "lastTransitionTime", since.unwrap_or(request.now));
        }
    });
}

#[cfg(test)]
mod tests {
    use crate::tests::{NOW, updated};
    use serde_json::{Value, json};

    fn with(conditions: Value) -> Value {
        json!({"metadata": {"name": "a"}, "spec": {"request": "x"}, "status": {"conditions": conditions}})
    }

    #[test]
    fn approval_fills_times_and_accepts_annotations() {
        let old = with(json!([{"type": "Approved", "status": "True", "lastTransitionTime": "t1"}]));
        let mut new = with(json!([
            {"type": "Approved", "status": "True"},
            {"type": "Other", "status": "True", "lastUpdateTime": "t0"},
        ]));
        new["spec"]["request"] = "y".into();
        new["status"]["certificate"] = "z".into();
        new["metadata"]["annotations"] = json!({"a": "b"});
        let new = updated("certificates.k8s.io/v1/certificatesigningrequests/approval", new, &old);
        let wanted = json!([
            {"type": "Approved", "status": "True", "lastUpdateTime": NOW, "lastTransitionTime": "t1"},
            {"type": "Other", "status": "True", "lastUpdateTime": "t0", "lastTransitionTime": NOW},
        ]);
        assert_eq!(new["status"], json!({"conditions": wanted}));
        assert_eq!(new["spec"], old["spec"]);
        assert_eq!(new["metadata"]["annotations"]["a"], "b");
    }

    #[test]
    fn status_keeps_approval_conditions() {
        let old = with(json!([{"type": "Denied", "status": "True", "reason": "No"}]));
        let new =
            with(json!([{"type": "Failed", "status": "True"}, {"type": "Denied", "status": "True", "reason": "X"}]));
        let new = updated("certificates.k8s.io/v1/certificatesigningrequests/status", new, &old);
        assert_eq!(new["status"]["conditions"][1]["reason"], "No");
        assert_eq!(new["status"]["conditions"][0]["lastTransitionTime"], NOW);
    }
}
