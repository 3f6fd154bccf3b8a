//! The steps that lead from the present objects to the earlier ones.

pub(crate) mod manifest;
pub(crate) mod owners;
mod service;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::rc::Rc;

use engenho_apimachinery::json::text;
use engenho_apimachinery::token_secret;
use engenho_import_plan::RestoreRules;
use foundation::ordered::Order;
use serde_json::Value;

use self::manifest::{is_terminating, is_token, name};
pub(crate) use self::owners::Owners;
pub use self::step::{Action, Step};
use crate::journal;
use crate::kinds::{CLAIMS, Kind};

const SNAPSHOTS: &str = "volumesnapshots.snapshot.storage.k8s.io";
const NOT_ALLOWED: &str = "you may not change it";

pub(crate) struct Object {
    pub kind: Rc<Kind>,
    pub value: Value,
}

pub(crate) struct Inputs<'a> {
    pub kubernetes_version: &'a str,
    /// The name of the restoring user.
    pub user: &'a str,
    /// The namespace of the earlier objects.
    pub source: &'a str,
    /// The namespace of the present objects.
    pub target: &'a str,
    /// The time of the earlier objects.
    pub time_ms: u64,
    pub old: Vec<Object>,
    pub live: Vec<Object>,
    pub owners: &'a Owners,
    /// True for a namespace, and false for one object.
    pub is_whole: bool,
    /// True if the objects that did not exist then are removed.
    pub removes: bool,
}

#[derive(Default)]
pub(crate) struct Steps {
    /// A step for each object, in the order of the writes. Objects that controllers generate have none.
    pub steps: Vec<Step>,
    /// The earlier claims, whose data needs a plan of its own.
    pub claims: Vec<Value>,
}

pub(crate) fn plan(inputs: Inputs<'_>) -> Steps {
    let Inputs { source, target, .. } = inputs;
    let mut rules = RestoreRules::new(inputs.kubernetes_version);
    for object in inputs.old.iter().chain(&inputs.live) {
        if object.kind.group_kind() == ("", "Service") {
            rules.observe_service(&object.value);
        }
    }
    let mut live = BTreeMap::new();
    for object in inputs.live {
        live.insert(object.kind.title(name(&object.value)), object);
    }
    let mut plan = Steps::default();
    for Object { kind, value: old } in inputs.old {
        let is_claim = kind.name() == CLAIMS;
        // Only its pods hold back the deletion of a claim, and they still write to it.
        if is_terminating(&old) && !is_claim {
            continue;
        }
        let name = match kind.group_kind() {
            ("", "Namespace") => target,
            _ => name(&old),
        };
        let present = live.remove(&kind.title(name)).map(|object| object.value);
        let mut step = Step::keep(&kind, name, stage(&rules, &kind), present);
        if let Some(reason) = generated(&rules, &kind, &old) {
            if !inputs.is_whole {
                step.skip(reason);
                plan.steps.push(step);
            }
            continue;
        }
        if is_claim {
            step.owners = manifest::owners(&old).to_vec();
            let mut claim = old.clone();
            manifest::set_list(&mut claim, "ownerReferences", Vec::new());
            plan.claims.push(claim);
        } else {
            step.aim_at(&old, source, target);
            step.compare(inputs.owners);
            if let Some(reason) = obstacle(&step, &old, source != target) {
                step.skip(reason);
            }
        }
        plan.steps.push(step);
    }
    for Object { kind, value } in live.into_values() {
        if is_terminating(&value) || generated(&rules, &kind, &value).is_some() {
            continue;
        }
        let is_removed = inputs.removes && is_removable(&kind, &value, inputs.time_ms);
        let is_own =
            account(&kind, &value).is_some_and(|it| inputs.user == format!("system:serviceaccount:{target}:{it}"));
        let name = name(&value).to_owned();
        let mut step = Step::keep(&kind, &name, stage(&rules, &kind), Some(value));
        match kind.name().as_str() {
            _ if !is_removed => {}
            CLAIMS | SNAPSHOTS => step.skip("it did not exist then, but has data"),
            _ if is_own => step.skip("it did not exist then, but you are using it"),
            _ if !kind.may.delete => step.skip(NOT_ALLOWED),
            _ => step.action = Action::Remove,
        }
        plan.steps.push(step);
    }
    note_missing_owners(&mut plan.steps, inputs.owners);
    plan.steps
        .order_by(|a, b| (a.stage, &a.object).cmp(&(b.stage, &b.object)));
    plan
}

fn stage(rules: &RestoreRules, kind: &Kind) -> usize {
    let mut resource = kind.resource();
    // Its defaults must be there before the first pod, like a ConfigMap.
    if kind.name() == "limitranges" {
        resource.plural = "configmaps".to_owned();
    }
    rules.stage(&resource)
}

fn generated(rules: &RestoreRules, kind: &Kind, object: &Value) -> Option<&'static str> {
    if kind.name() == "configmaps" && journal::is_config_map(name(object)) {
        return Some("it is the record of a restore");
    }
    Some(rules.generated(&kind.resource(), object)?.text)
}

/// Returns the reason why a step that writes must not.
fn obstacle(step: &Step, old: &Value, is_copy: bool) -> Option<&'static str> {
    let kind = &step.kind;
    let is_new = step.action == Action::Create;
    let is_route = match kind.group_kind() {
        ("networking.k8s.io", "Ingress") => true,
        ("gateway.networking.k8s.io", kind) => !matches!(kind, "ReferenceGrant" | "BackendTLSPolicy"),
        (_, kind) => kind.starts_with("IngressRoute"),
    };
    let is_provisioned = old["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"].is_string();
    Some(match kind.name().as_str() {
        _ if !step.writes() => return None,
        _ if is_copy && is_route => "its host names and addresses belong to the original",
        _ if is_copy && kind.group == "helm.cattle.io" => "it would manage the original's release",
        SNAPSHOTS => "it would be taken again, of today's data",
        "persistentvolumes" if is_new && is_provisioned => "it comes back with its claim",
        _ if !(if is_new { kind.may.create } else { kind.may.update }) => NOT_ALLOWED,
        _ => RestoreRules::finished_pod(&kind.resource(), old)?.text,
    })
}

/// Returns whether an object that the earlier state lacks did not exist then, and is not the namespace's own.
fn is_removable(kind: &Kind, object: &Value, time_ms: u64) -> bool {
    match kind.group_kind() {
        ("", "Namespace") => false,
        ("", "ServiceAccount") => name(object) != "default",
        // A tenant gets no earlier token Secrets.
        ("", "Secret") if is_token(object) => {
            let created = text(&object["metadata"]["creationTimestamp"]).parse::<jiff::Timestamp>();
            created.is_ok_and(|created| created.as_millisecond().unsigned_abs() > time_ms)
        }
        _ => true,
    }
}

/// Returns the name of a ServiceAccount, or of the one whose token a Secret has.
fn account<'a>(kind: &Kind, object: &'a Value) -> Option<&'a str> {
    match kind.group_kind() {
        ("", "ServiceAccount") => Some(name(object)),
        ("", "Secret") if is_token(object) => object["metadata"]["annotations"][token_secret::ACCOUNT_NAME].as_str(),
        _ => None,
    }
}

fn note_missing_owners(steps: &mut [Step], owners: &Owners) {
    let mut created = Owners::default();
    for step in steps.iter().filter(|step| step.action == Action::Create) {
        created.insert(&step.kind, &step.desired);
    }
    for step in steps.iter_mut().filter(|step| step.action == Action::Create) {
        let missing = step.owners.iter();
        for reference in missing.filter(|it| owners.uid(it).or(created.uid(it)).is_none()) {
            let [_, kind, name] = owners::target(reference);
            step.notes.push(format!("without its owner {kind} {name}"));
        }
    }
}
