//! Reset fields: the fields that an endpoint ignores in requests, so that its writes never own them.

use super::set::FieldSet;

/// Returns the reset fields of a built-in kind: `status` for the main resource, and the non-status fields for the
/// `status` subresource.
#[must_use]
pub fn reset_fields(kind: &str, subresource: &str) -> FieldSet {
    match (subresource, kind) {
        ("", _) => FieldSet::of_fields(&[&["status"]]),
        ("status", "Deployment") => FieldSet::of_fields(&[&["spec"], &["metadata", "labels"]]),
        ("status", "Pod") => FieldSet::of_fields(&[
            &["spec"],
            &["metadata", "deletionTimestamp"],
            &["metadata", "ownerReferences"],
        ]),
        ("status", "CustomResourceDefinition") => FieldSet::of_fields(&[&["spec"], &["metadata"]]),
        ("status", _) => FieldSet::of_fields(&[&["spec"]]),
        _ => FieldSet::new(),
    }
}
