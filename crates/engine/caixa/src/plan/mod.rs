//! The objects and status that each caixa object should have. Nothing here does I/O.

mod application;
mod holds;
pub(crate) mod limits;
mod namespace;
pub(crate) mod otp;
pub(crate) mod routes;
pub(crate) mod spec;
pub(crate) mod summary;
mod supervisor;
pub(crate) mod validate;
mod workload;

use std::collections::BTreeSet;

use engenho_apimachinery::json::items;
use engenho_controller_runtime::Readiness;
use serde_json::{Value, json};

pub(crate) use self::application::Network;
pub use self::application::NodeTraffic;
pub(crate) use self::namespace::{Namespace, OwnedKind, owner_uid};
use self::spec::{Caixa, Kind};
use crate::API_VERSION;

/// The label by which Services, NetworkPolicies and contracts select the pods of a Servico or Binario.
const NAME_LABEL: &str = "caixa.engenho.io/name";
/// The annotation with the hash of the program that a Job runs.
pub(crate) const REVISION: &str = "caixa.engenho.io/revision";
/// The name of the container and of its port.
const MAIN: &str = "main";

/// Returns the pod template of a Servico or Binario, if it has a valid one.
pub(crate) fn pod_template(caixa: &Caixa) -> Option<Value> {
    matches!(caixa.kind, Kind::Servico | Kind::Binario).then(|| workload::template(caixa).ok())?
}

/// The plan for one object.
pub(crate) struct Plan {
    /// The objects that it should own.
    pub objects: Vec<(OwnedKind, Value)>,
    /// Its other objects are deleted, unless they have one of these names. `None` keeps all.
    pub kept: Option<BTreeSet<String>>,
    pub status: Value,
    pub readiness: Readiness,
    /// A supervisor's next state, which must be stored before anything else is done.
    pub next_state: Option<otp::State>,
    /// True if the plan may change by the passing of time alone.
    pub is_timed: bool,
}

impl Plan {
    fn new(readiness: Readiness) -> Self {
        Self {
            objects: Vec::new(),
            kept: Some(BTreeSet::new()),
            status: json!({}),
            readiness,
            next_state: None,
            is_timed: false,
        }
    }

    /// Returns a plan that leaves everything as it is.
    fn unchanged(readiness: Readiness) -> Self {
        Self {
            kept: None,
            ..Self::new(readiness)
        }
    }

    /// Adds an object. `content` has its spec, and may have metadata.
    fn add(&mut self, owner: &Caixa, kind: OwnedKind, name: &str, mut content: Value) {
        (content["apiVersion"], content["kind"]) = (kind.api_version().into(), format!("{kind:?}").into());
        let metadata = &mut content["metadata"];
        (metadata["name"], metadata["namespace"]) = (name.into(), owner.namespace().into());
        metadata["labels"]["app.kubernetes.io/managed-by"] = "caixa".into();
        metadata["ownerReferences"] = json!([{
            "apiVersion": API_VERSION, "kind": format!("{:?}", owner.kind), "name": owner.name(), "uid": owner.uid(),
            "controller": true, "blockOwnerDeletion": true,
        }]);
        drop_nulls(&mut content);
        self.objects.push((kind, content));
    }
}

/// Plans one object of a namespace.
pub(crate) fn plan(caixa: &Caixa, namespace: &Namespace, network: &Network, now_ms: u64) -> Plan {
    match caixa.kind {
        Kind::Servico | Kind::Binario => workload::plan(caixa, namespace),
        Kind::Supervisor => supervisor::plan(caixa, namespace, now_ms),
        Kind::Aplicacao => application::plan(caixa, namespace, network),
        Kind::Biblioteca => Plan::new(namespace.hold(caixa).unwrap_or(ready("Available"))),
    }
}

fn ready(reason: &'static str) -> Readiness {
    Readiness {
        is_ready: true,
        reason,
        message: String::new(),
    }
}

pub(crate) fn not_ready(reason: &'static str, message: impl Into<String>) -> Readiness {
    Readiness {
        is_ready: false,
        reason,
        message: message.into(),
    }
}

/// Returns an object's condition of this type, if it is true.
fn true_condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"])
        .iter()
        .find(|one| one["type"] == name && one["status"] == "True")
}

fn is_ready(object: &Value) -> bool {
    true_condition(object, "Ready").is_some() && !is_deleting(object)
}

pub(crate) fn is_deleting(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn is_finished(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

pub(crate) fn hash(value: &Value) -> String {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    blake3::hash(sorted.to_string().as_bytes()).to_hex()[..16].to_owned()
}

fn selector(name: &str) -> Value {
    json!({"matchLabels": {NAME_LABEL: name}})
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.retain(|_, field| {
            drop_nulls(field);
            !field.is_null()
        }),
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}
