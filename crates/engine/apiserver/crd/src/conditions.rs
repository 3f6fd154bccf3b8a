//! CRD status: accepted names and conditions. Implements upstream's naming, establishing, non-structural schema, API
//! approval and finalizing controllers as functions from a CRD to its next status. The caller passes the current time
//! as an RFC 3339 string.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{flag, is_nothing, items, same, text, texts};
use engenho_apimachinery::quote::go_quoted;
use serde_json::{Map, Value, json};

use crate::CLEANUP_FINALIZER;

const APPROVAL: &str = "api-approved.kubernetes.io";

/// Returns the CRD's condition of the given type.
pub fn find<'a>(crd: &'a Value, kind: &str) -> Option<&'a Value> {
    items(&crd["status"]["conditions"])
        .iter()
        .find(|condition| text(&condition["type"]) == kind)
}

/// Returns whether the condition of the given type has the status `True`.
pub fn is_true(crd: &Value, kind: &str) -> bool {
    find(crd, kind).is_some_and(|condition| text(&condition["status"]) == "True")
}

/// A CRD condition without `lastTransitionTime`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    kind: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn new(kind: &'static str, status: &'static str, reason: &'static str, message: impl Into<String>) -> Condition {
        Condition {
            kind,
            status,
            reason,
            message: message.into(),
        }
    }

    fn is(&self, have: &Value) -> bool {
        text(&have["status"]) == self.status
            && text(&have["reason"]) == self.reason
            && text(&have["message"]) == self.message
    }
}

/// Sets a condition. `lastTransitionTime` changes only if the status does.
fn set(crd: &mut Value, condition: &Condition, now: &str) {
    let status = map(map_of(crd).entry("status").or_insert(Value::Null));
    let list = status.entry("conditions").or_insert(Value::Null);
    if !list.is_array() {
        *list = json!([]);
    }
    let Some(list) = list.as_array_mut() else { return };
    let mut new = json!({
        "type": condition.kind,
        "status": condition.status,
        "lastTransitionTime": now,
        "reason": condition.reason,
        "message": condition.message,
    });
    match list.iter_mut().find(|have| text(&have["type"]) == condition.kind) {
        None => list.push(new),
        Some(have) => {
            let since = text(&have["lastTransitionTime"]);
            if text(&have["status"]) == condition.status && !since.is_empty() {
                new["lastTransitionTime"] = since.into();
            }
            *have = new;
        }
    }
}

fn remove(crd: &mut Value, kind: &str) {
    if let Some(list) = crd.pointer_mut("/status/conditions").and_then(Value::as_array_mut) {
        list.retain(|have| text(&have["type"]) != kind);
    }
}

fn map_of(value: &mut Value) -> &mut Map<String, Value> {
    map(value)
}

/// Returns the value as an object, replacing any other value with an empty object.
fn map(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    match value {
        Value::Object(map) => map,
        _ => unreachable!("the value was just replaced with an object"),
    }
}

/// Returns the status of a new CRD: no accepted names, and the storage version in `storedVersions`.
pub fn initial_status(spec: &Value) -> Value {
    let stored: Vec<&str> = storage_version(spec).into_iter().collect();
    json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": stored})
}

fn storage_version(spec: &Value) -> Option<&str> {
    let version = items(&spec["versions"])
        .iter()
        .find(|version| flag(&version["storage"]))?;
    Some(text(&version["name"]))
}

/// Adds the storage version to `status.storedVersions`. Called on every CRD update.
pub fn keep_storage_version(crd: &mut Value) {
    let Some(name) = storage_version(&crd["spec"]).map(str::to_owned) else {
        return;
    };
    if texts(&crd["status"]["storedVersions"]).any(|have| have == name) {
        return;
    }
    let status = map(map_of(crd).entry("status").or_insert(Value::Null));
    let stored = status.entry("storedVersions").or_insert(Value::Null);
    match stored.as_array_mut() {
        Some(stored) => stored.push(name.into()),
        None => *stored = json!([name]),
    }
}

/// Resource and kind names that the CRDs of an API group already use.
#[derive(Debug, Clone, Default)]
pub struct UsedNames {
    resources: BTreeSet<String>,
    kinds: BTreeSet<String>,
}

impl UsedNames {
    /// Collects the accepted names of all CRDs in a group, including the one being reconciled.
    pub fn of<'a>(group: &str, crds: impl IntoIterator<Item = &'a Value>) -> UsedNames {
        let mut claimed = UsedNames::default();
        for crd in crds.into_iter().filter(|crd| text(&crd["spec"]["group"]) == group) {
            let names = &crd["status"]["acceptedNames"];
            for key in ["plural", "singular"] {
                claimed.resources.insert(text(&names[key]).to_owned());
            }
            claimed.resources.extend(texts(&names["shortNames"]).map(str::to_owned));
            for key in ["kind", "listKind"] {
                claimed.kinds.insert(text(&names[key]).to_owned());
            }
        }
        claimed
    }
}

fn in_use(requested: &str, accepted: &str, used: &BTreeSet<String>) -> Option<String> {
    let taken = requested != accepted && used.contains(requested);
    taken.then(|| format!("{} is already in use", go_quoted(requested)))
}

/// Joins distinct error messages as upstream's aggregate error does.
fn aggregate(faults: Vec<String>) -> String {
    let mut distinct: Vec<String> = Vec::new();
    for fault in faults {
        if !distinct.contains(&fault) {
            distinct.push(fault);
        }
    }
    match distinct.as_slice() {
        [only] => only.clone(),
        several => format!("[{}]", several.join(", ")),
    }
}

/// Naming controller: accepts the requested names that do not conflict. Returns the updated CRD if its status changes,
/// in which case the other CRDs of the group must be reconciled again.
pub fn accept_names(crd: &Value, claimed: &UsedNames, now: &str) -> Option<Value> {
    let requested = &crd["spec"]["names"];
    let accepted = &crd["status"]["acceptedNames"];
    if same(requested, accepted) {
        return None;
    }
    let mut names = accepted.clone();
    let mut conflict: Option<(&'static str, String)> = None;
    let mut accept = |key: &str, reason: &'static str, used: &BTreeSet<String>, names: &mut Value| {
        let wanted = text(&requested[key]);
        match in_use(wanted, text(&accepted[key]), used) {
            Some(fault) => conflict = Some((reason, fault)),
            None => put(names, key, wanted.into()),
        }
    };
    accept("plural", "PluralConflict", &claimed.resources, &mut names);
    accept("singular", "SingularConflict", &claimed.resources, &mut names);
    let mut short_conflict = None;
    if requested["shortNames"] != accepted["shortNames"] {
        let ours: Vec<&str> = texts(&accepted["shortNames"]).collect();
        let faults: Vec<String> = texts(&requested["shortNames"])
            .filter(|name| !ours.contains(name))
            .filter_map(|name| in_use(name, "", &claimed.resources))
            .collect();
        if faults.is_empty() {
            put(&mut names, "shortNames", requested["shortNames"].clone());
        } else {
            short_conflict = Some(("ShortNamesConflict", aggregate(faults)));
        }
    }
    let before = conflict.take();
    let mut conflict = short_conflict.or(before);
    for (key, reason) in [("kind", "KindConflict"), ("listKind", "ListKindConflict")] {
        let wanted = text(&requested[key]);
        match in_use(wanted, text(&accepted[key]), &claimed.kinds) {
            Some(fault) => conflict = Some((reason, fault)),
            None => put(&mut names, key, wanted.into()),
        }
    }
    put(&mut names, "categories", requested["categories"].clone());
    let naming = match conflict {
        Some((reason, message)) => Condition::new("NamesAccepted", "False", reason, message),
        None => Condition::new("NamesAccepted", "True", "NoConflicts", "no conflicts found"),
    };
    let known = find(crd, "NamesAccepted").is_some_and(|have| naming.is(have));
    if known && same(&names, accepted) {
        return None;
    }
    let mut new = crd.clone();
    map(map_of(&mut new).entry("status").or_insert(Value::Null)).insert("acceptedNames".to_owned(), names);
    set(&mut new, &naming, now);
    if !is_true(crd, "Established") {
        if naming.status == "True" {
            let installing = "the initial names have been accepted";
            set(
                &mut new,
                &Condition::new("Established", "False", "Installing", installing),
                now,
            );
        } else if find(crd, "Established").is_none() {
            let refused = "not all names are accepted";
            set(
                &mut new,
                &Condition::new("Established", "False", "NotAccepted", refused),
                now,
            );
        }
    }
    Some(new)
}

/// Sets one accepted name. Empty values are omitted, except for `plural` and `kind`.
fn put(names: &mut Value, key: &str, value: Value) {
    let names = map(names);
    let empty = is_nothing(&value);
    if empty && !matches!(key, "plural" | "kind") {
        names.remove(key);
    } else {
        names.insert(key.to_owned(), value);
    }
}

/// Establishing controller: sets `Established` once the names are accepted. Returns the updated CRD if its status
/// changes.
pub fn establish(crd: &Value, now: &str) -> Option<Value> {
    if !is_true(crd, "NamesAccepted") || is_true(crd, "Established") {
        return None;
    }
    let bundle = text(&crd["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"]);
    let established = if engenho_validation::pem::ca_bundle_fault(bundle).is_some() {
        let message = "The conversion webhook CABundle is invalid";
        Condition::new("Established", "False", "InvalidCABundle", message)
    } else {
        let message = "the initial names have been accepted";
        Condition::new("Established", "True", "InitialNamesAccepted", message)
    };
    if find(crd, "Established").is_some_and(|have| established.is(have)) {
        return None;
    }
    let mut new = crd.clone();
    set(&mut new, &established, now);
    Some(new)
}

/// Non-structural schema controller. Validation already guarantees structural schemas, so this only reports the legacy
/// `spec.preserveUnknownFields`.
pub fn structural(crd: &Value, now: &str) -> Option<Value> {
    const KIND: &str = "NonStructuralSchema";
    let old = find(crd, KIND);
    let mut new = crd.clone();
    if flag(&crd["spec"]["preserveUnknownFields"]) {
        let message = "spec.preserveUnknownFields: Invalid value: true: must be false";
        let violated = Condition::new(KIND, "True", "Violations", message);
        if old.is_some_and(|old| violated.is(old)) {
            return None;
        }
        set(&mut new, &violated, now);
    } else {
        old?;
        remove(&mut new, KIND);
    }
    Some(new)
}

/// API approval controller: checks the `api-approved.kubernetes.io` annotation of CRDs in `k8s.io` and `kubernetes.io`
/// groups.
pub fn approve(crd: &Value, now: &str) -> Option<Value> {
    const KIND: &str = "KubernetesAPIApprovalPolicyConformant";
    let group = text(&crd["spec"]["group"]);
    let protected = ["k8s.io", "kubernetes.io"].iter().any(|domain| {
        let above = group.strip_suffix(domain);
        above.is_some_and(|above| above.is_empty() || above.ends_with('.'))
    });
    if !protected {
        return None;
    }
    let annotation = text(&crd["metadata"]["annotations"][APPROVAL]);
    let see = "see https://github.com/kubernetes/enhancements/pull/1111";
    let quoted = || go_quoted(annotation);
    let condition = if annotation.is_empty() {
        let message = format!("protected groups must have approval annotation \"{APPROVAL}\", {see}");
        Condition::new(KIND, "False", "MissingAnnotation", message)
    } else if annotation.starts_with("unapproved") {
        Condition::new(
            KIND,
            "False",
            "UnapprovedAnnotation",
            format!("not approved: {}", quoted()),
        )
    } else if is_url(annotation) {
        Condition::new(KIND, "True", "ApprovedAnnotation", format!("approved in {annotation}"))
    } else {
        let message = format!(
            "protected groups must have approval annotation \"{APPROVAL}\" with either a URL or a reason starting with \"unapproved\", {see}"
        );
        Condition::new(KIND, "False", "InvalidAnnotation", message)
    };
    if find(crd, KIND).is_some_and(|have| condition.is(have)) {
        return None;
    }
    let mut new = crd.clone();
    set(&mut new, &condition, now);
    Some(new)
}

fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, rest)| {
        let host = rest.split(['/', '?']).next().unwrap_or_default();
        let named = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b));
        named && !host.is_empty()
    })
}

/// Runs the naming, non-structural schema, approval and establishing controllers in order. Returns the updated CRD if
/// its status changes.
pub fn settle(crd: &Value, claimed: &UsedNames, now: &str) -> Option<Value> {
    let mut new = None;
    for step in [
        &|crd: &Value| accept_names(crd, claimed, now) as Option<Value>,
        &|crd: &Value| structural(crd, now),
        &|crd: &Value| approve(crd, now),
        &|crd: &Value| establish(crd, now),
    ] as [&dyn Fn(&Value) -> Option<Value>; 4]
    {
        let next = step(new.as_ref().unwrap_or(crd));
        new = next.or(new);
    }
    new
}

/// Progress of deleting a CRD's custom resources, reported in the `Terminating` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Deletion {
    /// Deletion was requested but has not started.
    Pending,
    /// Deletion is in progress.
    InProgress,
    /// Listing the custom resources failed.
    ListFailed(String),
    /// Deleting some custom resources failed.
    DeleteFailed(String),
    /// Some custom resources still exist.
    Remaining(String),
    /// All custom resources are deleted.
    Completed,
    /// The CRD was never established, so it has no custom resources.
    NeverEstablished,
    /// The custom resources share storage with a built-in resource and are not deleted.
    Overlapping,
}

impl Deletion {
    fn condition(&self) -> Condition {
        let (status, reason, message) = match self {
            Deletion::Pending => (
                "True",
                "InstanceDeletionPending",
                "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon".to_owned(),
            ),
            Deletion::InProgress => (
                "True",
                "InstanceDeletionInProgress",
                "CustomResource deletion is in progress".to_owned(),
            ),
            Deletion::ListFailed(error) => (
                "True",
                "InstanceDeletionFailed",
                format!("could not list instances: {error}"),
            ),
            Deletion::DeleteFailed(error) => (
                "True",
                "InstanceDeletionFailed",
                format!("could not issue all deletes: {error}"),
            ),
            Deletion::Remaining(error) => (
                "True",
                "InstanceDeletionCheck",
                format!("could not confirm zero CustomResources remaining: {error}"),
            ),
            Deletion::Completed => ("False", "InstanceDeletionCompleted", "removed all instances".to_owned()),
            Deletion::NeverEstablished => ("False", "NeverEstablished", "resource was never established".to_owned()),
            Deletion::Overlapping => (
                "False",
                "OverlappingBuiltInResource",
                "instances overlap with built-in resources in storage".to_owned(),
            ),
        };
        Condition::new("Terminating", status, reason, message)
    }

    /// Returns whether cleanup has finished, so that the finalizer can be removed.
    pub fn is_over(&self) -> bool {
        matches!(
            self,
            Deletion::Completed | Deletion::NeverEstablished | Deletion::Overlapping
        )
    }
}

/// Handles the first DELETE of a CRD: sets `deletionTimestamp` and adds the cleanup finalizer. Returns `None` if the
/// CRD is already terminating, in which case ordinary deletion applies.
pub fn mark_deleted(crd: &Value, now: &str) -> Option<Value> {
    if !text(&crd["metadata"]["deletionTimestamp"]).is_empty() {
        return None;
    }
    let mut new = crd.clone();
    let metadata = map(map_of(&mut new).entry("metadata").or_insert(Value::Null));
    metadata.insert("deletionTimestamp".to_owned(), now.into());
    let finalizers = metadata.entry("finalizers").or_insert(Value::Null);
    match finalizers.as_array_mut() {
        Some(list) if list.iter().any(|name| name == CLEANUP_FINALIZER) => {}
        Some(list) => list.push(CLEANUP_FINALIZER.into()),
        None => *finalizers = json!([CLEANUP_FINALIZER]),
    }
    set(&mut new, &Deletion::Pending.condition(), now);
    Some(new)
}

/// Returns whether the CRD is terminating and its custom resources still have to be deleted.
pub fn wants_cleanup(crd: &Value) -> bool {
    !text(&crd["metadata"]["deletionTimestamp"]).is_empty()
        && texts(&crd["metadata"]["finalizers"]).any(|name| name == CLEANUP_FINALIZER)
}

/// Finalizing controller: records the progress of deletion, and removes the cleanup finalizer when it has finished.
pub fn finalize(crd: &Value, deletion: &Deletion, now: &str) -> Value {
    let mut new = crd.clone();
    set(&mut new, &deletion.condition(), now);
    if deletion.is_over()
        && let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut)
        && let Some(list) = metadata.get_mut("finalizers").and_then(Value::as_array_mut)
    {
        list.retain(|name| name != CLEANUP_FINALIZER);
        if list.is_empty() {
            metadata.remove("finalizers");
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2030-01-02T03:04:05Z";

    fn crd(plural: &str, kind: &str) -> Value {
        let spec = json!({"group": "g.example.org", "names": {"plural": plural, "singular": kind.to_lowercase(), "kind": kind,
            "listKind": format!("{kind}List"), "shortNames": ["s"]}, "versions": [{"name": "v1", "storage": true}]});
        json!({"metadata": {"name": format!("{plural}.g.example.org")}, "status": initial_status(&spec), "spec": spec})
    }

    fn facts(crd: &Value) -> Vec<(String, String, String)> {
        let fact = |c: &Value, key: &str| text(&c[key]).to_owned();
        items(&crd["status"]["conditions"])
            .iter()
            .map(|c| (fact(c, "type"), fact(c, "status"), fact(c, "reason")))
            .collect()
    }

    fn owned(list: &[(&str, &str, &str)]) -> Vec<(String, String, String)> {
        list.iter()
            .map(|(a, b, c)| ((*a).to_owned(), (*b).to_owned(), (*c).to_owned()))
            .collect()
    }

    #[test]
    fn crd_without_name_conflicts_is_established() {
        let new = crd("things", "Thing");
        let claimed = UsedNames::of("g.example.org", [&new]);
        let named = accept_names(&new, &claimed, NOW).unwrap();
        assert_eq!(
            facts(&named),
            owned(&[
                ("NamesAccepted", "True", "NoConflicts"),
                ("Established", "False", "Installing")
            ])
        );
        let settled = settle(&new, &claimed, NOW).unwrap();
        assert_eq!(settled["status"]["acceptedNames"], new["spec"]["names"]);
        assert_eq!(
            facts(&settled),
            owned(&[
                ("NamesAccepted", "True", "NoConflicts"),
                ("Established", "True", "InitialNamesAccepted")
            ])
        );
        assert_eq!(settled["status"]["conditions"][0]["lastTransitionTime"], NOW);
        assert_eq!(settle(&settled, &claimed, "later"), None);
    }

    #[test]
    fn names_in_use_are_refused() {
        let first = settle(&crd("things", "Thing"), &UsedNames::default(), NOW).unwrap();
        let second = crd("others", "Thing");
        let claimed = UsedNames::of("g.example.org", [&first, &second]);
        let refused = settle(&second, &claimed, NOW).unwrap();
        assert_eq!(
            facts(&refused),
            owned(&[
                ("NamesAccepted", "False", "ListKindConflict"),
                ("Established", "False", "NotAccepted")
            ])
        );
        assert_eq!(
            refused["status"]["conditions"][0]["message"],
            "\"ThingList\" is already in use"
        );
        assert_eq!(
            refused["status"]["acceptedNames"],
            json!({"plural": "others", "kind": ""})
        );
        assert_eq!(settle(&refused, &claimed, "later"), None);
        let free = UsedNames::of("g.example.org", [&refused]);
        let settled = settle(&refused, &free, "later").unwrap();
        assert_eq!(settled["status"]["conditions"][1]["status"], "True");
        assert_eq!(settled["status"]["conditions"][1]["lastTransitionTime"], "later");
        assert!(accept_names(&second, &UsedNames::of("other.example.org", [&first]), NOW).is_some());
    }

    #[test]
    fn deleted_crd_keeps_finalizer_until_cleanup_completes() {
        let settled = settle(&crd("things", "Thing"), &UsedNames::default(), NOW).unwrap();
        assert!(!wants_cleanup(&settled));
        let marked = mark_deleted(&settled, NOW).unwrap();
        assert!(wants_cleanup(&marked) && mark_deleted(&marked, NOW).is_none());
        assert_eq!(
            text(&marked["status"]["conditions"][2]["reason"]),
            "InstanceDeletionPending"
        );
        let going = finalize(&marked, &Deletion::InProgress, NOW);
        assert!(wants_cleanup(&going) && is_true(&going, "Terminating"));
        let gone = finalize(&going, &Deletion::Completed, NOW);
        assert!(!wants_cleanup(&gone) && !is_true(&gone, "Terminating"));
        assert!(gone["metadata"].get("finalizers").is_none());
    }

    #[test]
    fn stored_versions_are_kept() {
        let mut new = crd("things", "Thing");
        assert_eq!(new["status"]["storedVersions"], json!(["v1"]));
        new["spec"]["versions"] = json!([{"name": "v1"}, {"name": "v2", "storage": true}]);
        keep_storage_version(&mut new);
        keep_storage_version(&mut new);
        assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
    }

    #[test]
    fn protected_groups_get_approval_condition() {
        let mut new = crd("things", "Thing");
        assert_eq!(approve(&new, NOW), None);
        new["spec"]["group"] = "x.k8s.io".into();
        for (annotation, status, reason) in [
            ("", "False", "MissingAnnotation"),
            ("unapproved, a test", "False", "UnapprovedAnnotation"),
            ("https://a.example/pull/1", "True", "ApprovedAnnotation"),
            ("yes", "False", "InvalidAnnotation"),
        ] {
            new["metadata"]["annotations"] = json!({APPROVAL: annotation});
            let found = approve(&new, NOW).unwrap();
            let kind = "KubernetesAPIApprovalPolicyConformant";
            assert_eq!(facts(&found), owned(&[(kind, status, reason)]));
        }
    }

    #[test]
    fn invalid_ca_bundle_delays_establishing() {
        let now = "2024-01-01T00:00:00Z";
        let crd = json!({
            "spec": {"conversion": {"webhook": {"clientConfig": {"caBundle": "Cg=="}}}},
            "status": {"conditions": [{"type": "NamesAccepted", "status": "True"}]},
        });
        let mut waiting = establish(&crd, now).unwrap();
        assert_eq!(find(&waiting, "Established").unwrap()["reason"], "InvalidCABundle");
        assert_eq!(establish(&waiting, now), None);
        waiting["spec"]["conversion"]["webhook"]["clientConfig"] = json!({});
        assert!(is_true(&establish(&waiting, now).unwrap(), "Established"));
    }
}
