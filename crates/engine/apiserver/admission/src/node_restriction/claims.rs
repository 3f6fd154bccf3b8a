//! NodeRestriction for PersistentVolumeClaims: a node may update only the resize fields of the status.

use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use super::reject;
use crate::{Operation, Outcome, Request};

/// Fields that a node may change, or that are ignored in the comparison.
const MUTABLE_FIELDS: [(&str, &str); 6] = [
    ("metadata", "resourceVersion"),
    ("metadata", "managedFields"),
    ("status", "capacity"),
    ("status", "conditions"),
    ("status", "allocatedResourceStatuses"),
    ("status", "allocatedResources"),
];

pub(super) fn check<E>(request: &Request<'_>, node: &str, claim: &Value, old: Option<&Value>) -> Outcome<E> {
    if request.subresource != "status" {
        return reject("may only update PVC status");
    }
    let (Operation::Update, Some(old)) = (request.operation, old) else {
        return reject(format!("unexpected operation \"{}\"", request.operation.as_str()));
    };
    if immutable_part(claim) == immutable_part(old) {
        return Ok(());
    }
    reject(format!(
        "node {} is not allowed to update fields other than status.capacity and status.conditions",
        go_quoted(node)
    ))
}

/// Returns a claim without the fields that a node may change.
fn immutable_part(claim: &Value) -> Value {
    let mut claim = claim.clone();
    for (section, field) in MUTABLE_FIELDS {
        if let Some(fields) = claim.get_mut(section).and_then(Value::as_object_mut) {
            fields.remove(field);
        }
    }
    claim
}

#[cfg(test)]
mod tests {
    use super::super::tests::rejection_for_node;
    use super::*;
    use crate::lookup::tests::{FakeStore, request};
    use serde_json::json;

    #[test]
    fn node_may_update_only_resize_status_of_claim() {
        let of = |operation, subresource: &'static str, new: Value| {
            let mut write = request(operation, "", "persistentvolumeclaims");
            write.subresource = subresource;
            let old = json!({"metadata": {"resourceVersion": "1"}, "status": {"phase": "Bound"}});
            rejection_for_node(write, &new, Some(&old), &FakeStore::default())
        };
        let grown = json!({"metadata": {}, "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
        assert_eq!(of(Operation::Update, "status", grown.clone()), "");
        assert_eq!(of(Operation::Update, "", grown), "may only update PVC status");
        assert_eq!(
            of(
                Operation::Update,
                "status",
                json!({"metadata": {"labels": {"a": "b"}}, "status": {"phase": "Bound"}})
            ),
            "node \"m\" is not allowed to update fields other than status.capacity and status.conditions"
        );
        assert_eq!(
            of(Operation::Delete, "status", json!({})),
            "unexpected operation \"DELETE\""
        );
    }
}
