//! Removal of duplicate owner references.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{is_nothing, text};
use serde_json::Value;

/// Maximum number of duplicate UIDs listed in the warning.
const REPORTED_MAX: usize = 100;

/// Returns a comparison key for an owner reference. Fields with zero values count as unset.
fn comparison_key(owner: &Value) -> String {
    let fields = owner.as_object().into_iter().flatten();
    let set: BTreeMap<&String, &Value> = fields.filter(|(_, value)| !is_nothing(value)).collect();
    format!("{set:?}")
}

/// Removes duplicate owner references from an object and returns the warning, if any.
pub(crate) fn dedup(object: &mut Value, after_admission: bool) -> Option<String> {
    let owners = object.get_mut("metadata")?.get_mut("ownerReferences")?.as_array_mut()?;
    let mut seen = BTreeSet::new();
    let mut kept: Vec<Value> = Vec::with_capacity(owners.len());
    let mut repeated = Vec::new();
    for owner in owners.drain(..) {
        if seen.insert(comparison_key(&owner)) {
            kept.push(owner);
        } else if repeated.len() < REPORTED_MAX {
            repeated.push(text(&owner["uid"]).to_owned());
        }
    }
    *owners = kept;
    if repeated.is_empty() {
        return None;
    }
    let when = if after_admission {
        " after mutating admission happens"
    } else {
        ""
    };
    Some(format!(
        ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        repeated.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn duplicate_owner_references_are_removed_with_warning() {
        let owner =
            |uid: &str, controller: bool| json!({"kind": "A", "name": "a", "uid": uid, "controller": controller});
        let mut object = json!({"metadata": {"ownerReferences": [
            owner("1", true), owner("2", true), owner("1", false), owner("1", true), owner("2", true),
        ]}});
        let kept = json!({"metadata": {"ownerReferences": [owner("1", true), owner("2", true), owner("1", false)]}});
        assert_eq!(
            dedup(&mut object.clone(), true).as_deref(),
            Some(
                ".metadata.ownerReferences contains duplicate entries after mutating admission happens; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: 1, 2"
            )
        );
        assert!(
            dedup(&mut object, false)
                .is_some_and(|text| text.starts_with(".metadata.ownerReferences contains duplicate entries; API"))
        );
        assert_eq!(object, kept);
        assert_eq!(dedup(&mut object, false), None);
        assert_eq!(object, kept);
        for mut odd in [
            json!(null),
            json!({"metadata": []}),
            json!({"metadata": {"ownerReferences": [1, 1]}}),
        ] {
            dedup(&mut odd, false);
        }
    }
}
