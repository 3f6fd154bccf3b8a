//! Admission of the two requests of `kubectl drain`: the cordon and the evictions.

use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Loopback, Write};
use engenho_apiserver::object;
use engenho_controller_runtime::{Key, Kind};
use engenho_volume_api::Volume;
use engenho_volumes::users::{claims, is_terminated};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde::Deserialize;
use serde_json::Value;

use super::plan;
use crate::install::NAMESPACE;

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
    if awaited.is_empty() {
        return Ok(());
    }
    // Without Retry-After, kubectl prints the message at once, and tries again every 5 s.
    let reason = plan::refusal(node, &awaited);
    let mut refusal = Status::eviction_refused(&reason, 0);
    refusal.message = format!("Cannot evict pod yet: {reason}");
    Err(refusal)
}

/// Warns whoever cordons a node of the last copies that waiting cannot help, or that have no guard.
pub(crate) fn warn_of_cordon(write: &Write<'_>, node: &Value) -> Result<(), Status> {
    let is_cordoned = |node: &Value| node["spec"]["unschedulable"] == true;
    if !is_cordoned(node) || write.old.is_none_or(is_cordoned) {
        return Ok(());
    }
    let (server, name) = (write.server(), object::name(node));
    // A quota or a policy can refuse the guard, and an older leader creates none.
    let guard = storage_key::namespaced(storage_key::PODS, NAMESPACE, &plan::guard_name(name));
    let is_guarded = read::<Pod>(&server, &guard)?.is_some_and(|pod| pod.index_value() == Some(name));
    let exposed = volumes_where(&server, |volume| {
        volume.holds_last_good_copy(name, |other| readiness(&server, other) == Some(true))
            && !(is_guarded && plan::is_awaited(volume, name, |other| readiness(&server, other)))
    })?;
    if !exposed.is_empty() {
        write.warn(plan::warning(name, &exposed));
    }
    Ok(())
}
