//! The images, pull Secrets and owner of a Pod, or of an object with a pod template.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, optional_text, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;
use serde_json::Value;

/// Size of the pull Secrets of one workload, beyond which the later ones are not used.
const PULL_SECRET_BYTES_MAX: usize = 2 << 20;

/// Returns the JSON pointer of a resource's pod spec, if it has one.
pub(crate) fn pod_spec_pointer(group: &str, plural: &str) -> Option<&'static str> {
    match (group, plural) {
        ("", "pods") => Some("/spec"),
        ("", "replicationcontrollers")
        | ("apps", "deployments" | "replicasets" | "statefulsets" | "daemonsets")
        | ("batch", "jobs") => Some("/spec/template/spec"),
        ("batch", "cronjobs") => Some("/spec/jobTemplate/spec/template/spec"),
        _ => None,
    }
}

/// Returns the images of a pod spec, each with its JSON pointer.
pub(crate) fn images(spec: &Value) -> Vec<(String, String)> {
    let mut images = Vec::new();
    for (list, field) in [
        ("initContainers", "/image"),
        ("containers", "/image"),
        ("ephemeralContainers", "/image"),
        ("volumes", "/image/reference"),
    ] {
        for (at, item) in items(&spec[list]).iter().enumerate() {
            let image = item
                .pointer(field)
                .and_then(Value::as_str)
                .filter(|image| !image.trim().is_empty());
            images.extend(image.map(|image| (format!("/{list}/{at}{field}"), image.to_owned())));
        }
    }
    images
}

/// Returns whether a pod is the mirror of a static pod.
pub(crate) fn is_mirror(pod: &Value) -> bool {
    pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_string()
}

/// Returns the owner reference of an object's controller.
pub(crate) fn controller(object: &Value) -> Option<&Value> {
    items(&object["metadata"]["ownerReferences"])
        .iter()
        .find(|owner| owner["controller"] == true)
}

/// Returns the pull Secrets of a pod spec, or else those of its ServiceAccount.
pub(crate) fn pull_secrets(server: &Loopback, namespace: &str, spec: &Value) -> Result<Vec<Value>, Status> {
    let account = optional_text(&spec["serviceAccountName"]).unwrap_or("default");
    let account = server
        .get(&storage_key::namespaced(
            storage_key::SERVICE_ACCOUNTS,
            namespace,
            account,
        ))?
        .unwrap_or_default();
    let lists = [spec, &account].map(|holder| items(&holder["imagePullSecrets"]));
    let named = lists.into_iter().find(|list| !list.is_empty()).unwrap_or_default();
    let (mut secrets, mut seen, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for name in named
        .iter()
        .map(|secret| text(&secret["name"]))
        .filter(|name| seen.insert(*name))
    {
        let Some(stored) = server
            .storage()
            .get(&storage_key::namespaced(storage_key::SECRETS, namespace, name))?
        else {
            continue;
        };
        bytes += stored.bytes.len();
        if bytes > PULL_SECRET_BYTES_MAX {
            break;
        }
        secrets.push(serde_json::from_slice(&stored.bytes).map_err(Status::internal)?);
    }
    Ok(secrets)
}
