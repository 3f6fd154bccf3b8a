//! Owner references. An owner that is created again has a new uid, so references follow its kind and name.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{set, text, uid};
use serde_json::Value;

use super::manifest::{is_terminating, name};
use crate::kinds::Kind;

/// The group, kind and name of an owner.
type Id = [String; 3];

/// The uids of the objects that exist.
#[derive(Debug, Default)]
pub(crate) struct Owners(BTreeMap<Id, String>);

/// Returns the group, kind and name in an owner reference.
pub(crate) fn target(reference: &Value) -> [&str; 3] {
    let group = text(&reference["apiVersion"]).split_once('/').unwrap_or_default().0;
    [group, text(&reference["kind"]), text(&reference["name"])]
}

fn id(kind: &Kind, name: &str) -> Id {
    [&kind.group, &kind.kind, name].map(str::to_owned)
}

impl Owners {
    pub(crate) fn insert(&mut self, kind: &Kind, object: &Value) {
        if !is_terminating(object) {
            self.0.insert(id(kind, name(object)), uid(object).to_owned());
        }
    }

    pub(crate) fn remove(&mut self, kind: &Kind, name: &str) {
        self.0.remove(&id(kind, name));
    }

    pub(crate) fn uid(&self, reference: &Value) -> Option<&str> {
        self.0.get(&target(reference).map(str::to_owned)).map(String::as_str)
    }

    /// Returns `wanted` with the present uids. A reference to an unknown owner stays only if it is among the object's
    /// `present` ones, because the garbage collector deletes an object whose owners are missing.
    pub(crate) fn resolve(&self, wanted: &[Value], present: &[Value]) -> Vec<Value> {
        let resolve = |reference: &Value| {
            let Some(uid) = self.uid(reference) else {
                return present.iter().find(|it| target(it) == target(reference)).cloned();
            };
            let mut reference = reference.clone();
            set(&mut reference, "uid", uid);
            Some(reference)
        };
        wanted.iter().filter_map(resolve).collect()
    }
}
