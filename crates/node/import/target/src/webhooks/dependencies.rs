//! The workloads that a webhook's pods may need before they can become ready, such as their database.
//!
//! The finish records them with their pod templates, so a workload that is created or changed later is never one.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{at, fields, int, is_empty, items, text};
use engenho_apimachinery::{storage_key, time};
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, object};
use serde_json::{Value, json};

use super::plan::selects;
use crate::id::service_key;

/// Time for which a webhook's pod runs without being ready, before the Services that its settings name start.
pub const NAMED_DELAY_MS: u64 = 30_000;
/// The same for the other Services of its namespace, whose names may be built into its image.
pub const NEIGHBOUR_DELAY_MS: u64 = 180_000;
/// Maximum number of Services that are examined for one webhook and delay.
const SERVICES_MAX: usize = 32;
/// Maximum number of recorded workloads.
const WORKLOADS_MAX: usize = 1_000;

/// For each workload's [`fingerprint`], the webhook Services that may need it, with the delay in milliseconds.
pub type Dependencies = BTreeMap<String, BTreeMap<String, u64>>;

/// Returns the dependencies of the webhooks behind these Services.
pub fn find(server: &Loopback, webhooks: &[String]) -> Result<Dependencies, Status> {
    let mut found = Dependencies::new();
    for webhook in webhooks {
        let mut neighbours = Vec::new();
        for service in server.list(&service_key(&format!("{}/", namespace_of(webhook))))? {
            neighbours.push(format!("{}/{}", namespace_of(webhook), object::name(&service?)));
        }
        for (services, delay_ms) in [
            (vec![webhook.clone()], NAMED_DELAY_MS),
            (neighbours, NEIGHBOUR_DELAY_MS),
        ] {
            for workload in reachable(server, services)?
                .into_iter()
                .take(WORKLOADS_MAX - found.len())
            {
                found
                    .entry(workload)
                    .or_default()
                    .entry(webhook.clone())
                    .or_insert(delay_ms);
            }
        }
    }
    Ok(found)
}

/// Returns the webhook Services that have waited long enough for a workload, or for the controller of a pod.
pub fn stalled_on<'a>(
    server: &Loopback,
    dependencies: &'a Dependencies,
    namespace: &str,
    workload: &Value,
) -> Result<Vec<&'a str>, Status> {
    let mut owners = object::owner_references(workload).iter();
    let workload = match owners.find(|owner| owner["controller"] == true) {
        Some(owner) if workload["spec"]["template"].is_null() => {
            let (kind, name) = (text(&owner["kind"]).to_lowercase(), text(&owner["name"]));
            &server
                .get(&storage_key::object("apps", &format!("{kind}s"), Some(namespace), name))?
                .unwrap_or_default()
        }
        _ => workload,
    };
    let mut stalled = Vec::new();
    for (webhook, delay_ms) in dependencies.get(&fingerprint(workload)).into_iter().flatten() {
        let since_ms = selected(server, webhook, storage_key::PODS)?
            .iter()
            .filter_map(running_since_ms)
            .min();
        if since_ms.is_some_and(|since_ms| server.now_unix_ms().saturating_sub(since_ms) >= *delay_ms) {
            stalled.push(webhook.as_str());
        }
    }
    Ok(stalled)
}

/// Returns the hash of a workload's uid and pod template.
fn fingerprint(workload: &Value) -> String {
    let identity = json!([object::uid(workload), workload["spec"]["template"]]);
    blake3::hash(identity.to_string().as_bytes()).to_hex()[..32].to_owned()
}

/// Returns the time since which a pod has run or crashed. A pod that waits for a node or an image has none.
fn running_since_ms(pod: &Value) -> Option<u64> {
    let status = &pod["status"];
    let since = |container: &Value| match int(&container["restartCount"]) {
        0 => time::parse(text(at(container, "state.running.startedAt"))),
        _ => time::parse(text(&status["startTime"])),
    };
    let containers = items(&status["initContainerStatuses"])
        .iter()
        .chain(items(&status["containerStatuses"]));
    containers
        .filter(|container| container["ready"] != true)
        .filter_map(since)
        .min()
}

fn namespace_of(service: &str) -> &str {
    service.split('/').next().unwrap_or_default()
}

/// Returns the objects below the key prefix `resource` that a Service selects.
fn selected(server: &Loopback, service: &str, resource: &str) -> Result<Vec<Value>, Status> {
    let prefix = storage_key::in_namespace(resource, namespace_of(service));
    let service = server.get(&service_key(service))?.unwrap_or_default();
    if is_empty(&service["spec"]["selector"]) {
        return Ok(Vec::new());
    }
    let objects = server.list(&prefix)?;
    objects
        .filter(|object| object.as_ref().map_or(true, |object| selects(&service, object)))
        .collect()
}

/// Returns the fingerprints of the workloads behind `services`, and behind the Services that those name in turn.
fn reachable(server: &Loopback, mut services: Vec<String>) -> Result<Vec<String>, Status> {
    let mut found = Vec::new();
    for next in 0..SERVICES_MAX {
        let Some(service) = services.get(next).cloned() else {
            break;
        };
        let mut named = BTreeSet::new();
        for plural in ["deployments", "replicasets", "statefulsets", "daemonsets"] {
            for workload in selected(server, &service, &storage_key::resource("apps", plural))? {
                found.push(fingerprint(&workload));
                if workload["spec"]["replicas"] != 0 {
                    named.extend(named_services(server, &workload)?);
                }
            }
        }
        named.retain(|service| !services.contains(service));
        services.extend(named);
    }
    Ok(found)
}

/// Returns the Services that a workload's arguments, environment, ConfigMaps and Secrets name.
fn named_services(server: &Loopback, workload: &Value) -> Result<BTreeSet<String>, Status> {
    let (namespace, mut named) = (object::namespace(workload), BTreeSet::new());
    let mut scan = |settings: &str| {
        let exists = |service: &String| server.storage().revision_of(&service_key(service)).is_some();
        named.extend(candidates(settings, namespace).filter(exists));
    };
    let (mut open, mut sources) = (vec![("", at(workload, "spec.template.spec"))], BTreeSet::new());
    while let Some((field, value)) = open.pop() {
        match field {
            "command" | "args" | "value" => scan(text(value)),
            "configMap" | "configMapRef" | "configMapKeyRef" => sources.extend([("configmaps", text(&value["name"]))]),
            "secret" | "secretRef" | "secretKeyRef" => sources.extend([("secrets", text(&value["name"]))]),
            "secretName" => sources.extend([("secrets", text(value))]),
            _ => {}
        }
        open.extend(fields(value).map(|(field, value)| (field.as_str(), value)));
        open.extend(items(value).iter().map(|item| (field, item)));
    }
    for (plural, name) in sources {
        let source = server
            .get(&storage_key::object("", plural, Some(namespace), name))?
            .unwrap_or_default();
        for (_, value) in fields(&source["data"]) {
            if plural == "configmaps" {
                scan(text(value));
            } else if let Ok(bytes) = data_encoding::BASE64.decode(text(value).as_bytes()) {
                scan(str::from_utf8(&bytes).unwrap_or_default());
            }
        }
    }
    Ok(named)
}

/// Returns each `NAMESPACE/NAME` that a word would mean as the DNS name of a Service, or of one of its pods.
pub fn candidates<'a>(settings: &'a str, namespace: &'a str) -> impl Iterator<Item = String> + 'a {
    let words = settings.split(|char: char| !char.is_ascii_alphanumeric() && !"-.".contains(char));
    words.flat_map(move |word| {
        let labels = Vec::from_iter(word.split('.').take_while(|label| !["svc", ""].contains(label)).take(4));
        match labels[..] {
            [name] => vec![format!("{namespace}/{name}")],
            [first, second] => vec![format!("{second}/{first}"), format!("{namespace}/{second}")],
            [_, name, namespace] => vec![format!("{namespace}/{name}")],
            _ => Vec::new(),
        }
    })
}
