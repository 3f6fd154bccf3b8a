//! Admission of the two requests of `kubectl drain`: the cordon and the evictions.

use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Loopback, Write};
use engenho_apiserver::object;
use engenho_controller_runtime::{Key, Kind};
use engenho_volume_api::Volume;
use engenho_volumes::users::{claims, is_terminated};
use http::Method;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde::Deserialize;
use serde_json::Value;

use super::plan;
use crate::admission::CONTROLLER;
use crate::install::NAMESPACE;

/// Time that a cordon waits for its guard, which webhooks may delay.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of reads of a new guard. Three suffice without a conflict.
const PLACEMENT_STEPS_MAX: usize = 5;
/// `Retry-After` while a cordon's guard settles. kubectl retries ten times without a message.
const SETTLING_RETRY_S: u32 = 2;

/// Reads an object from the local replica. One that cannot be decoded counts as absent.
fn read<T: Kind>(server: &Loopback, key: &str) -> Result<Option<T>, Status> {
    Ok(server
        .storage()
        .get(key)?
        .and_then(|stored| T::from_json(&stored.bytes).ok()))
}

fn read_node(server: &Loopback, name: &str) -> Result<Option<Node>, Status> {
    read(server, &storage_key::cluster_scoped(storage_key::NODES, name))
}

fn readiness(server: &Loopback, name: &str) -> Option<bool> {
    plan::readiness(&read_node(server, name).ok()??)
}

fn volumes_where(server: &Loopback, is_wanted: impl Fn(&Volume) -> bool) -> Result<Vec<Volume>, Status> {
    let mut found = Vec::new();
    for stored in server.list(storage_key::VOLUMES)? {
        found.extend(Volume::deserialize(stored?).ok().filter(&is_wanted));
    }
    Ok(found)
}

/// Refuses, with 429, to evict the guard or a pod of a volume from a cordoned node that has the last good copy.
pub(crate) fn check_eviction(write: &Write<'_>, eviction: &Value) -> Result<(), Status> {
    let server = write.server();
    let key = storage_key::namespaced(storage_key::PODS, object::namespace(eviction), object::name(eviction));
    let Some(pod) = read::<Pod>(&server, &key)? else {
        return Ok(());
    };
    let is_guard = plan::is_guard(&pod);
    let used = Vec::from_iter(claims(&pod).filter(|_| !is_terminated(&pod)));
    let Some(node) = pod.index_value().filter(|_| is_guard || !used.is_empty()) else {
        return Ok(());
    };
    if read_node(&server, node)?.and_then(|node| node.spec?.unschedulable) != Some(true) {
        return Ok(());
    }
    let awaited = volumes_where(&server, |volume| {
        let claim = volume.spec.claim.as_ref();
        let is_used = claim.is_some_and(|claim| used.contains(&Key::new(&claim.namespace, &claim.name)));
        (is_guard || is_used) && plan::is_awaited(volume, node, |name| readiness(&server, name))
    })?;
    let (reason, retry_after_s) = if !awaited.is_empty() {
        // Without Retry-After, kubectl prints the message at once, and tries again every 5 s.
        (plan::refusal(node, &awaited), 0)
    } else if is_guard && plan::settling_ms(&pod, server.now_unix_ms()).is_some() {
        let reason = format!("checking for 15 s that the volumes of node {node} have a good copy elsewhere");
        (reason, SETTLING_RETRY_S)
    } else {
        return Ok(());
    };
    let mut refusal = Status::eviction_refused(&reason, retry_after_s);
    refusal.message = format!("Cannot evict pod yet: {reason}");
    Err(refusal)
}

/// Creates, finishes and binds the guard of a cordon. Returns `None` if the node has no guard afterwards.
///
/// The controller may take the same steps meanwhile, so a step that fails does not end the attempt.
async fn place_guard(server: &Loopback, node: &str) -> Option<()> {
    let send = |method: Method, path: String, sent: Value| async move {
        let answer = server
            .request((CONTROLLER, "system:masters"), method, &path, &sent)
            .await;
        answer.ok().filter(|(code, _)| *code < 300).map(|(_, body)| body)
    };
    let pods = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    let path = format!("{pods}/{}", plan::guard_name(node));
    send(Method::POST, pods, plan::guard(node, plan::CORDON)).await;
    for _ in 0..PLACEMENT_STEPS_MAX {
        let mut stored = send(Method::GET, path.clone(), Value::Null).await?;
        Pod::deserialize(&stored).ok().filter(plan::is_guard)?;
        if stored["spec"]["nodeName"] == node {
            return Some(());
        }
        if stored["status"]["phase"] == "Succeeded" {
            send(Method::POST, format!("{path}/binding"), plan::binding(node)).await;
        } else {
            let finished = plan::finished();
            stored["status"]["phase"] = finished["phase"].clone();
            stored["status"]["message"] = finished["message"].clone();
            send(Method::PUT, format!("{path}/status"), stored).await;
        }
    }
    None
}

/// Gives a node that is being cordoned its guard, and warns of the last copies that waiting cannot help or that have none.
pub(crate) async fn guard_cordon(write: &Write<'_>, node: &Value) -> Result<(), Status> {
    let is_cordoned = |node: &Value| node["spec"]["unschedulable"] == true;
    if !is_cordoned(node) || write.old.is_none_or(is_cordoned) {
        return Ok(());
    }
    let (server, name) = (write.server(), object::name(node));
    let held = volumes_where(&server, |volume| volume.holds_last_good_copy(name, |_| false))?;
    let is_reachable = readiness(&server, name).is_some();
    let needs_guard = is_reachable && held.iter().any(|volume| volume.awaits_second_copy(name, |_| false));
    // A quota or a policy can refuse the guard.
    let is_guarded = !needs_guard
        || write.dry_run
        || tokio::time::timeout(PLACEMENT_TIMEOUT, Box::pin(place_guard(&server, name))).await == Ok(Some(()));
    let exposed = Vec::from_iter(held.into_iter().filter(|volume| {
        volume.holds_last_good_copy(name, |other| readiness(&server, other) == Some(true))
            && !(is_guarded && plan::is_awaited(volume, name, |other| readiness(&server, other)))
    }));
    if !exposed.is_empty() {
        write.warn(plan::warning(name, &exposed));
    }
    if !is_guarded {
        let guard = plan::guard_name(name);
        write.warn(format!(
            "failed to create the pod {NAMESPACE}/{guard}, so a drain may not wait for the last copy of a volume"
        ));
    }
    Ok(())
}
