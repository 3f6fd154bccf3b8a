//! FieldsV1: the JSON encoding of field sets in `metadata.managedFields[].fieldsV1`.
//!
//! The keys of each object are path elements. The key `.` marks a path that is a member of the set and also has
//! children.

use super::element::{ElementError, PathElement};
use super::set::{Branch, FieldSet};
use crate::meta::json_type;
use serde_json::{Map, Value};

/// Error for a malformed `fieldsV1` value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error(transparent)]
    Element(#[from] ElementError),
    #[error("invalid fieldsV1 in managedFields: expected an object, found {found}")]
    NotAnObject { found: &'static str },
}

impl FieldSet {
    /// Decodes a `fieldsV1` value, skipping path elements of unknown types.
    pub fn from_fields_v1(fields: &Value) -> Result<Self, CodecError> {
        read(fields).map(|(set, _)| set)
    }

    /// Encodes the set as a `fieldsV1` value. Equal sets have equal encodings.
    #[must_use]
    pub fn to_fields_v1(&self) -> Value {
        write(self, false)
    }
}

/// Decodes the children of a path element, and returns whether the element itself is a member.
fn read(fields: &Value) -> Result<(FieldSet, bool), CodecError> {
    let object = match fields {
        Value::Object(object) => object,
        Value::Null => return Ok((FieldSet::new(), true)),
        other => {
            return Err(CodecError::NotAnObject {
                found: json_type(other),
            });
        }
    };
    let mut branches = Vec::with_capacity(object.len());
    let mut is_member = false;
    for (key, below) in object {
        if key == "." {
            is_member = true;
            continue;
        }
        let Some(element) = PathElement::parse(key)? else {
            continue;
        };
        let (below, is_member) = read(below)?;
        branches.push(Branch {
            element,
            is_member,
            below,
        });
    }
    let set = FieldSet::of_branches(branches, |earlier, later| *earlier = later);
    let is_member = is_member || set.is_empty();
    Ok((set, is_member))
}

fn write(set: &FieldSet, is_member: bool) -> Value {
    let mut object = Map::new();
    if is_member && !set.is_empty() {
        object.insert(".".to_owned(), Value::Object(Map::new()));
    }
    for branch in &set.branches {
        object.insert(branch.element.to_text(), write(&branch.below, branch.is_member));
    }
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managed::set::tests::field_set;
    use crate::testing::json_value;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn fields_v1_round_trips() {
        let fields = json!({"f:spec": {"f:ports": {".": {}, "k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}},
            "f:selector": {}}, "f:list": {"v:\"a\"": {}, "i:0": {}}});
        let set = FieldSet::from_fields_v1(&fields).unwrap();
        assert_eq!(set.to_fields_v1(), fields);
        assert_eq!(set.len(), 6);
        let key = PathElement::key(vec![("port".into(), json!(80)), ("protocol".into(), json!("TCP"))]);
        let path = [PathElement::field("spec"), PathElement::field("ports"), key];
        assert!(set.has(&path) && set.has(&path[..2]) && !set.has(&path[..1]));
    }

    #[test]
    fn unknown_element_types_are_skipped_and_malformed_input_rejected() {
        let set = FieldSet::from_fields_v1(&json!({"x:new": {}, "f:a": {}})).unwrap();
        assert_eq!(set, FieldSet::of_fields(&[&["a"]]));
        assert!(FieldSet::from_fields_v1(&json!({"f:a": 1})).is_err());
        assert!(FieldSet::from_fields_v1(&json!({"a": {}})).is_err());
    }

    proptest! {
        #[test]
        fn sets_survive_the_round_trip(set in field_set()) {
            let fields = set.to_fields_v1();
            prop_assert_eq!(FieldSet::from_fields_v1(&fields).unwrap(), set.clone());
            prop_assert_eq!(fields.to_string(), set.clone().to_fields_v1().to_string());
        }

        #[test]
        fn arbitrary_values_never_panic(value in json_value(), key in "[fkvi.]:?.{0,6}") {
            let _ = FieldSet::from_fields_v1(&value);
            let _ = FieldSet::from_fields_v1(&json!({key: value}));
        }
    }
}
