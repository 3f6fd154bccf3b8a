//! The form in which an earlier object is written, and its difference from the present one.

use engenho_apimachinery::json::{at, ensure_object, fields, is_empty, items, items_mut, set, text, texts};
use engenho_apimachinery::token_secret;
use engenho_import_plan::{RestoreRules, SUSPENDED_BY_RESTORE};
use serde_json::Value;

use super::service;
use crate::journal;
use crate::kinds::Kind;

const SERVER_METADATA: [&str; 8] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
    "selfLink",
];
/// The annotations of controllers and of restores. An object keeps its present ones.
const OWN_ANNOTATIONS: [&str; 8] = [
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    token_secret::ACCOUNT_UID,
    SUSPENDED_BY_RESTORE,
    service::PREFERRED_ADDRESSES,
    journal::OF_NAMESPACE,
    journal::OF_OBJECT,
    journal::RESTORED_FROM,
];
/// The mark of a namespace in which tenants may have left something. Its removal would lift their limits.
const HAD_TENANTS: &str = "engenho.io/had-tenants";
/// Number of levels of the paths in [`changed_fields`]. Deeper keys may be data.
const FIELD_DEPTH: usize = 2;

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

pub(crate) fn is_token(object: &Value) -> bool {
    object["type"] == token_secret::TYPE
}

pub(crate) fn owners(object: &Value) -> &[Value] {
    items(&object["metadata"]["ownerReferences"])
}

/// Removes the fields that match from the map at a JSON pointer.
pub(super) fn remove_if(object: &mut Value, pointer: &str, matches: &dyn Fn(&str) -> bool) {
    if let Some(Value::Object(map)) = object.pointer_mut(pointer) {
        map.retain(|key, _| !matches(key));
    }
}

pub(super) fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    remove_if(object, pointer, &|key| keys.contains(&key));
}

/// Sets a list of the metadata, or removes it if it is empty.
pub(crate) fn set_list(object: &mut Value, field: &str, list: Vec<Value>) {
    match object.get_mut("metadata") {
        Some(metadata) if !list.is_empty() => set(metadata, field, list),
        _ => remove(object, "/metadata", &[field]),
    }
}

pub(crate) fn annotate(object: &mut Value, key: &str, value: &str) {
    if let Some(annotations) = ["metadata", "annotations"].into_iter().try_fold(object, ensure_object) {
        set(annotations, key, value);
    }
}

/// Returns an object without the values that the cluster assigns.
pub(super) fn clean(kind: &Kind, object: &Value) -> Value {
    let mut object = object.clone();
    RestoreRules::remove_assigned(&kind.resource(), &mut object);
    remove(&mut object, "/metadata", &SERVER_METADATA);
    let is_own = |key: &str| OWN_ANNOTATIONS.contains(&key) || engenho_history::is_status_annotation(key);
    remove_if(&mut object, "/metadata/annotations", &is_own);
    match kind.group_kind() {
        ("", "Namespace") => remove(&mut object, "", &["spec"]),
        ("", "Secret") if is_token(&object) => {
            remove(&mut object, "/data", &["namespace"]);
            let is_usage = |key: &str| key.starts_with("kubernetes.io/legacy-token-");
            remove_if(&mut object, "/metadata/labels", &is_usage);
        }
        // With the uid of a deleted claim, the volume would be released and perhaps erased.
        ("", "PersistentVolume") => remove(&mut object, "/spec/claimRef", &["uid", "resourceVersion"]),
        _ => {}
    }
    if kind.has_status {
        remove(&mut object, "", &["status"]);
    }
    drop_empty(kind, &mut object);
    object
}

fn drop_empty(kind: &Kind, object: &mut Value) {
    for field in ["labels", "annotations"] {
        if is_empty(&object["metadata"][field]) {
            remove(object, "/metadata", &[field]);
        }
    }
    if kind.group_kind() == ("", "Secret") && is_empty(&object["data"]) {
        remove(object, "", &["data"]);
    }
}

/// Returns an earlier object as it is to be in the namespace `target`, without its owners.
pub(super) fn desired(kind: &Kind, old: &Value, source: &str, target: &str) -> Value {
    let mut object = clean(kind, old);
    // The version's schema is the one that the fields follow.
    if let Some(version) = old["apiVersion"].as_str() {
        set(&mut object, "apiVersion", version);
    }
    let finalizers = texts(&old["metadata"]["finalizers"]).filter(|it| !matches!(*it, "orphan" | "foregroundDeletion"));
    set_list(&mut object, "finalizers", finalizers.map(Value::from).collect());
    set_list(&mut object, "ownerReferences", Vec::new());
    if source != target {
        rename(kind, &mut object, source, target);
        drop_empty(kind, &mut object);
    } else if kind.group_kind() == ("", "Service") {
        service::prefer_addresses(&mut object, old);
    }
    object
}

/// Moves an object into a copy of its namespace.
fn rename(kind: &Kind, object: &mut Value, source: &str, target: &str) {
    let follow = |object: &mut Value, pointer: &str| {
        if let Some(value) = object.pointer_mut(pointer).filter(|value| **value == source) {
            *value = target.into();
        }
    };
    follow(object, "/metadata/namespace");
    follow(object, "/metadata/annotations/meta.helm.sh~1release-namespace");
    match kind.group_kind() {
        ("", "Namespace") => {
            follow(object, "/metadata/name");
            follow(object, "/metadata/labels/kubernetes.io~1metadata.name");
        }
        ("", "Service") => service::release_all(object),
        ("rbac.authorization.k8s.io", "RoleBinding") => {
            for subject in items_mut(object, "subjects") {
                follow(subject, "/namespace");
                let name = text(&subject["name"]);
                let renamed = match name.strip_prefix(&format!("system:serviceaccount:{source}:")) {
                    Some(account) => format!("system:serviceaccount:{target}:{account}"),
                    None if name == format!("system:serviceaccounts:{source}") => {
                        format!("system:serviceaccounts:{target}")
                    }
                    None => continue,
                };
                set(subject, "name", renamed);
            }
        }
        ("networking.k8s.io", "NetworkPolicy") => {
            for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
                let rules = object
                    .get_mut("spec")
                    .into_iter()
                    .flat_map(|spec| items_mut(spec, rules));
                for peer in rules.flat_map(|rule| items_mut(rule, peers)) {
                    follow(peer, "/namespaceSelector/matchLabels/kubernetes.io~1metadata.name");
                }
            }
        }
        _ => {}
    }
}

/// Gives `desired` the values of the present object that a restore must not take away.
pub(super) fn keep_present(kind: &Kind, desired: &mut Value, live: &Value) {
    let present = items(&live["metadata"]["finalizers"]);
    let earlier = items(&desired["metadata"]["finalizers"]).iter();
    let all = present.iter().chain(earlier.filter(|it| !present.contains(it)));
    let all = all.cloned().collect();
    set_list(desired, "finalizers", all);
    match (kind.group_kind(), desired.get_mut("spec")) {
        (("", "Service"), Some(spec)) => service::keep_addresses(spec, &live["spec"]),
        (("", "Namespace"), _) if live["metadata"]["annotations"][HAD_TENANTS].is_string() => {
            annotate(
                desired,
                HAD_TENANTS,
                text(&live["metadata"]["annotations"][HAD_TENANTS]),
            );
        }
        (("", "PersistentVolume"), Some(spec)) if at(live, "spec.claimRef").is_object() => {
            set(spec, "claimRef", at(live, "spec.claimRef").clone());
        }
        _ => {}
    }
}

/// Returns the paths of the fields that differ, and never a value.
pub(super) fn changed_fields(from: &Value, to: &Value) -> Vec<String> {
    fn walk(from: &Value, to: &Value, path: &str, depth: usize, found: &mut Vec<String>) {
        if from == to {
            return;
        }
        if depth == FIELD_DEPTH || !from.is_object() || !to.is_object() {
            return found.push(path.trim_start_matches('.').to_owned());
        }
        let added = fields(to).filter(|(key, _)| from.get(key).is_none());
        for (key, _) in fields(from).chain(added) {
            walk(&from[key], &to[key], &format!("{path}.{key}"), depth + 1, found);
        }
    }
    let mut found = Vec::new();
    walk(from, to, "", 0, &mut found);
    found
}

/// Applies the difference between `from` and `to` to `object`, which keeps the fields that neither has.
pub(super) fn rebase(object: &mut Value, from: &Value, to: &Value) {
    let Some(map) = object.as_object_mut() else { return };
    for (key, old) in fields(from).filter(|(key, _)| to.get(key).is_none()) {
        if let Some(inner) = map.get_mut(key).filter(|inner| inner.is_object()) {
            rebase(inner, old, &Value::Null);
            if fields(inner).next().is_some() {
                continue;
            }
        }
        map.remove(key);
    }
    for (key, new) in fields(to).filter(|(key, new)| from.get(key) != Some(new)) {
        match map.get_mut(key) {
            Some(inner) if inner.is_object() && new.is_object() => rebase(inner, &from[key], new),
            _ => drop(map.insert(key.clone(), new.clone())),
        }
    }
}
