//! The wording, classification and order of the timeline's entries. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::time;
use engenho_history::api::{Entry, FieldChange, ObjectRef, Verb};
use engenho_host::chain_text::{ChainNames, describe_event};
use engenho_import_plan::{Resource, RestoreRules};
use foundation::ordered::Order;
use revoada_core::chain::{AccessChange, Block, Event};
use serde_json::Value;

use crate::SettingChange;
use crate::api::{Action, Item};

pub(crate) const MEMBERS: &str = "members.revoada.engenho.io";

/// The service accounts of controllers whose names do not end in `-controller`. An autoscaler's changes are not routine.
const CONTROLLERS: [&str; 7] = [
    "bootstrap-signer",
    "generic-garbage-collector",
    "legacy-service-account-token-cleaner",
    "persistent-volume-binder",
    "pod-garbage-collector",
    "root-ca-cert-publisher",
    "token-cleaner",
];
/// Reasons of `Normal` Events that tell of a machine's failure or return.
const OUTAGES: [&str; 3] = ["NodeNotReady", "NodeReady", "RemovingNode"];

/// The start of the message of an Event whose repetitions have different messages.
const COMBINED: &str = "(combined from similar events)";

/// The position between two pages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Blocks and settings from this time on were in earlier pages.
    pub before_ms: u64,
    /// The history's own token.
    pub history: Option<String>,
}

impl Cursor {
    pub(crate) fn token(before_ms: u64, history: &str) -> String {
        format!("{before_ms}.{history}")
    }

    pub(crate) fn parse(token: Option<&str>) -> Option<Self> {
        let Some(token) = token else {
            return Some(Self {
                before_ms: u64::MAX,
                history: None,
            });
        };
        let (before_ms, history) = token.split_once('.')?;
        Some(Self {
            before_ms: before_ms.parse().ok()?,
            history: Some(history.to_owned()),
        })
    }
}

/// Returns whether a user is one of the cluster's own components. Add-on files are a person's changes.
fn is_component(user: &str) -> bool {
    if let Some(account) = user.strip_prefix("system:serviceaccount:kube-system:") {
        return account.ends_with("-controller") || CONTROLLERS.contains(&account);
    }
    let name = user.strip_prefix("system:").unwrap_or_default();
    let family = name.split(':').next().unwrap_or_default();
    let families = [
        "apiserver",
        "engenho",
        "kube-controller-manager",
        "kube-scheduler",
        "node",
    ];
    families.contains(&family) && name != "engenho:addons"
}

fn change_line(change: &FieldChange) -> String {
    let path = &change.path;
    let shown = |value: &Value| match value {
        Value::String(text) if change.hidden => text.clone(),
        other => other.to_string(),
    };
    match (change.old.as_ref().map(shown), change.new.as_ref().map(shown)) {
        (Some(_), Some(new)) if change.hidden => format!("{path}: changed {new}"),
        (Some(old), Some(new)) => format!("{path}: {old} -> {new}"),
        (None, Some(new)) => format!("{path}: added {new}"),
        (Some(old), None) => format!("{path}: removed {old}"),
        (None, None) => format!("{path}: changed"),
    }
}

/// Returns whether `engenho restore` refuses an object's kind.
fn is_transient(object: &ObjectRef) -> bool {
    let (plural, group) = object
        .resource
        .split_once('.')
        .unwrap_or((object.resource.as_str(), ""));
    RestoreRules::is_transient(&Resource {
        group: group.to_owned(),
        version: String::new(),
        plural: plural.to_owned(),
        kind: object.kind.clone(),
        namespaced: !object.namespace.is_empty(),
    })
}

/// Returns the command that restores an object, unless that is refused, or its name would need more than plain quotes.
fn undo(object: &ObjectRef, time_ms: u64) -> Option<String> {
    let ObjectRef { name, namespace, .. } = object;
    let is_plain = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "-.:_@".contains(c));
    let what = match object.resource.as_str() {
        _ if is_transient(object) || !is_plain(name) || !is_plain(namespace) => return None,
        "namespaces" => format!("namespace {name}"),
        resource if namespace.is_empty() => format!("{resource}/{name}"),
        resource => format!("{resource}/{name} -n {namespace}"),
    };
    let second = time::seconds(time_ms);
    let second = second.trim_end_matches('Z');
    Some(format!("engenho restore {what} --at {second}.{:03}Z", time_ms % 1000))
}

pub(crate) fn of_entry(entry: Entry) -> Item {
    let (verb, summary) = match (entry.verb, &entry.event) {
        (Verb::Create, _) => (Action::Create, "created".to_owned()),
        (Verb::Update, _) => (Action::Update, "changed".to_owned()),
        (Verb::Delete, _) => (Action::Delete, "deleted".to_owned()),
        (Verb::Finalize, _) => (Action::Finalize, "removed after its deletion".to_owned()),
        (Verb::Event, None) => (Action::Event, String::new()),
        (Verb::Event, Some(event)) => {
            let warning = if event.r#type == "Warning" { "Warning " } else { "" };
            let count = (event.count > 1).then(|| format!(" (x{})", event.count));
            let count = count.unwrap_or_default();
            (
                Action::Event,
                format!("{warning}{}{count}: {}", event.reason, event.message),
            )
        }
    };
    let is_notable = entry.event.as_ref().is_some_and(|event| {
        event.r#type == "Warning" || entry.object.resource == "nodes" && OUTAGES.contains(&event.reason.as_str())
    });
    let routine = verb == Action::Finalize || is_component(&entry.user) && !is_notable;
    // Restoring a namespace would undo more than a change of its own object.
    let is_undoable = verb == Action::Delete || verb == Action::Update && entry.object.resource != "namespaces";
    let kind = match entry.object.kind.as_str() {
        "" => entry.object.resource.clone(),
        kind => kind.to_ascii_lowercase(),
    };
    Item {
        time_ms: entry.time_ms,
        subject: format!("{kind}/{}", entry.object.name),
        undo: undo(&entry.object, entry.time_ms).filter(|_| is_undoable && !routine),
        details: Vec::from_iter(entry.changes.iter().map(change_line)),
        user: entry.user,
        object: entry.object,
        changes: entry.changes,
        more_changes: entry.more_changes,
        event: entry.event,
        verb,
        summary,
        routine,
    }
}

/// Returns whether an entry is the Event that the leader writes for a block.
pub(crate) fn repeats_block(item: &Item) -> bool {
    let is_revoada = item.event.as_ref().is_some_and(|event| event.source == "revoada");
    is_revoada && item.object.resource == MEMBERS && is_component(&item.user)
}

pub(crate) fn of_block(block: &Block, names: &ChainNames) -> Item {
    let member = match &block.event {
        Event::Admit { member, .. }
        | Event::AdmitNode { member, .. }
        | Event::Leave { member }
        | Event::Expel { member }
        | Event::Transition { member, .. }
        | Event::Recover { survivor: member, .. }
        | Event::Access {
            change: AccessChange::Class { member, .. } | AccessChange::Hold { member, .. },
            ..
        } => Some(names.name(member)),
        _ => None,
    };
    let object = member.clone().map(|name| ObjectRef {
        resource: MEMBERS.to_owned(),
        kind: "Member".to_owned(),
        namespace: String::new(),
        name,
    });
    Item {
        time_ms: block.proposed_ms,
        user: "system:engenho".to_owned(),
        verb: match block.event {
            Event::Transition { .. } => Action::Transition,
            _ => Action::Block,
        },
        object: object.unwrap_or_default(),
        subject: member.map_or_else(|| "cluster".to_owned(), |name| format!("member/{name}")),
        summary: format!("{} ({})", describe_event(&block.event, names), block.reason),
        routine: matches!(
            block.event,
            Event::Access {
                change: AccessChange::Receipts { .. },
                ..
            }
        ),
        ..Item::default()
    }
}

/// Converts the changes of the settings, oldest first. A change has its old value if an earlier one has set that.
pub(crate) fn of_settings(changes: &[SettingChange]) -> Vec<Item> {
    let mut values = BTreeMap::new();
    let item = |change: &SettingChange| {
        let old = values.insert(change.key.clone(), change.value.clone()).flatten();
        let summary = match (&old, &change.value) {
            (Some(old), Some(new)) if old != new => format!("{old} -> {new}"),
            (_, Some(new)) => format!("set to {new}"),
            (Some(old), None) => format!("unset (was {old})"),
            (None, None) => "unset".to_owned(),
        };
        Item {
            time_ms: change.time_ms,
            user: change.user.clone(),
            verb: Action::Setting,
            object: ObjectRef {
                name: change.key.clone(),
                ..ObjectRef::default()
            },
            subject: format!("setting/{}", change.key),
            summary,
            changes: vec![FieldChange {
                path: change.key.clone(),
                old: old.map(Value::from),
                new: change.value.clone().map(Value::from),
                hidden: false,
            }],
            ..Item::default()
        }
    };
    Vec::from_iter(changes.iter().map(item).filter(|item| item.time_ms > 0))
}

/// Merges `others` into `objects`, which are newest first and keep the store's order. Of an Event that was repeated, only
/// the newest report stays, which has the count.
pub(crate) fn merge(objects: Vec<Item>, mut others: Vec<Item>) -> Vec<Item> {
    others.order_by_key(|item| item.time_ms);
    let mut repeated = BTreeSet::new();
    let mut merged = Vec::new();
    for item in objects {
        if let Some(event) = &item.event {
            let is_combined = event.message.starts_with(COMBINED);
            let message = if is_combined { COMBINED } else { &event.message };
            let key = [&item.object.namespace, &item.subject, &event.reason, message].map(str::to_owned);
            let is_repeated = repeated.remove(&key);
            if event.count > 1 {
                repeated.insert(key);
            }
            if is_repeated {
                continue;
            }
        }
        while let Some(newer) = others.pop_if(|other| other.time_ms > item.time_ms) {
            merged.push(newer);
        }
        merged.push(item);
    }
    merged.extend(others.into_iter().rev());
    merged
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn item(time_ms: u64, user: &str, verb: &str, more: Value) -> Item {
        let object = json!({"resource": "deployments.apps", "kind": "Deployment", "namespace": "a", "name": "web"});
        let mut entry = json!({"timeMs": time_ms, "revision": 1, "user": user, "verb": verb, "object": object});
        let fields = entry.as_object_mut().unwrap();
        fields.extend(more.as_object().cloned().unwrap_or_default());
        of_entry(serde_json::from_value(entry).unwrap())
    }

    fn event(time_ms: u64, kind: &str, count: u64) -> Item {
        let event = json!({"type": kind, "reason": "BackOff", "message": "m", "source": "kubelet", "count": count});
        item(time_ms, "system:node:n1", "event", json!({"event": event}))
    }

    #[test]
    fn only_the_ordinary_work_of_components_is_routine() {
        for (user, routine) in [
            ("system:node:n1", true),
            ("system:engenho:control", true),
            ("system:serviceaccount:kube-system:replicaset-controller", true),
            ("system:serviceaccount:kube-system:horizontal-pod-autoscaler", false),
            ("system:serviceaccount:kube-system:admin-user", false),
            ("system:serviceaccount:shop:my-controller", false),
            ("system:engenho:addons", false),
            ("system:admin", false),
            ("ana as system:node:n1", false),
            ("node", false),
        ] {
            assert_eq!(item(1, user, "delete", Value::Null).routine, routine, "{user}");
        }
        assert!(event(1, "Normal", 1).routine && !event(1, "Warning", 1).routine);
    }

    #[test]
    fn update_has_its_difference_and_the_command_that_undoes_it() {
        let changes = json!([
            {"path": "spec.replicas", "old": 1, "new": 2},
            {"path": "data.a", "new": "x\ny"},
            {"path": "data.b", "old": "(hidden)", "new": "(hidden)", "hidden": true},
        ]);
        let update = item(61_005, "ana", "update", json!({"changes": changes}));
        let details = [
            "spec.replicas: 1 -> 2",
            r#"data.a: added "x\ny""#,
            "data.b: changed (hidden)",
        ];
        assert_eq!(update.details, details);
        assert_eq!(
            update.undo.unwrap(),
            "engenho restore deployments.apps/web -n a --at 1970-01-01T00:01:01.005Z"
        );
        let undo = |verb, resource: &str, name: &str| {
            let object = json!({"resource": resource, "kind": "", "namespace": "", "name": name});
            item(0, "ana", verb, json!({"object": object})).undo
        };
        assert_eq!(
            undo("delete", "namespaces", "a").unwrap(),
            "engenho restore namespace a --at 1970-01-01T00:00:00.000Z"
        );
        assert_eq!(undo("update", "namespaces", "a"), None);
        assert_eq!(undo("create", "persistentvolumes", "a"), None);
        for resource in ["nodes", "restores.backup.engenho.io", "leases.coordination.k8s.io"] {
            assert_eq!(undo("delete", resource, "a"), None, "{resource}");
        }
        assert_eq!(undo("delete", "clusterroles.rbac.authorization.k8s.io", "$(x)"), None);
    }

    #[test]
    fn merge_keeps_the_order_of_the_store_and_folds_repeated_events() {
        let change = |time_ms, value: Option<&str>| SettingChange {
            time_ms,
            user: "root".to_owned(),
            key: "k".to_owned(),
            value: value.map(str::to_owned),
        };
        let settings = of_settings(&[change(0, Some("a")), change(1, Some("b")), change(8, None)]);
        let objects = vec![
            event(9, "Warning", 3),
            item(6, "ana", "update", Value::Null),
            item(7, "ana", "create", Value::Null),
            event(5, "Warning", 2),
            event(4, "Warning", 1),
            event(3, "Warning", 1),
        ];
        let merged = merge(objects, settings);
        assert_eq!(
            Vec::from_iter(merged.iter().map(|item| (item.time_ms, item.summary.as_str()))),
            [
                (9, "Warning BackOff (x3): m"),
                (8, "unset (was b)"),
                (6, "changed"),
                (7, "created"),
                (3, "Warning BackOff: m"),
                (1, "a -> b"),
            ]
        );
    }

    #[test]
    fn cursor_survives_its_token() {
        let cursor = Cursor::parse(Some(&Cursor::token(5, "a.b"))).unwrap();
        assert_eq!((cursor.before_ms, cursor.history.as_deref()), (5, Some("a.b")));
        assert_eq!(Cursor::parse(Some("x.y")), None);
    }
}
