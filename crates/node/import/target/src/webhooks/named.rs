//! The workloads that the user lets start without the awaited webhooks, such as a webhook's database.
//!
//! Each is recorded with its uid and its pod spec, so a workload that is replaced or changed later is never one.

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, object};
use serde_json::{Value, json};

use crate::state::refusal;

/// Maximum number of recorded workloads.
pub(crate) const WORKLOADS_MAX: usize = 1_000;

/// Returns the [`fingerprint`] of each Deployment, StatefulSet and DaemonSet that is called `NAMESPACE/NAME`.
pub(crate) fn find(server: &Loopback, name: &str) -> Result<Vec<String>, Status> {
    let mut found = Vec::new();
    if let Some((namespace, name)) = name.split_once('/') {
        for plural in ["deployments", "statefulsets", "daemonsets"] {
            let workload = server.get(&storage_key::object("apps", plural, Some(namespace), name))?;
            found.extend(workload.as_ref().map(fingerprint));
        }
    }
    match found.is_empty() {
        true => Err(refusal(format!(
            "there is no Deployment, StatefulSet or DaemonSet {name:?}: pass its NAMESPACE/NAME to --without-webhooks"
        ))),
        false => Ok(found),
    }
}

/// Returns the [`fingerprint`] of a workload, or of the controller of a pod.
pub(crate) fn identify(server: &Loopback, namespace: &str, written: &Value) -> Result<String, Status> {
    match controller(written) {
        Some(owner) if written["spec"]["template"].is_null() => {
            let plural = format!("{}s", text(&owner["kind"]).to_lowercase());
            let key = storage_key::object("apps", &plural, Some(namespace), text(&owner["name"]));
            Ok(fingerprint(&server.get(&key)?.unwrap_or_default()))
        }
        _ => Ok(fingerprint(written)),
    }
}

fn controller(object: &Value) -> Option<&Value> {
    let mut owners = object::owner_references(object).iter();
    owners.find(|owner| owner["controller"] == true)
}

/// Returns the hash of a workload's namespace, uid and pod spec. A Deployment's current ReplicaSet has the same.
fn fingerprint(workload: &Value) -> String {
    let deployment = controller(workload).filter(|owner| owner["kind"] == "Deployment");
    let uid = deployment.map_or(object::uid(workload), |owner| text(&owner["uid"]));
    let identity = json!([object::namespace(workload), uid, workload["spec"]["template"]["spec"]]);
    blake3::hash(identity.to_string().as_bytes()).to_hex()[..32].to_owned()
}
