//! Virtual Leases: node Leases and API server identity Leases (KEP-1965), derived from cluster membership.
//!
//! They are merged into reads of stored Leases, and writes to them create no Raft log entry. Each disappears with its
//! member or, for an identity Lease, with its replica.

use std::collections::BTreeSet;

use engenho_apimachinery::nodes::LEASE_NAMESPACE;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::{Hooks, virtual_object};
use crate::base::selector::Selector;
use crate::base::{object, times};
use crate::context::Context;
use crate::context::heartbeat::Heartbeat;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

/// Namespace, component name and duration of API server identity Leases.
const SYSTEM: &str = "kube-system";
const COMPONENT: &str = "kube-apiserver";
const IDENTITY_DURATION_S: u32 = 3600;
/// Start of the name of every identity Lease.
const IDENTITY_PREFIX: &str = "apiserver-";
/// Interval at which a watch sends an event for each virtual Lease.
pub(crate) const WATCH_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);

/// Hooks of Leases.
pub(super) struct Leases;

impl Hooks for Leases {
    fn virtual_objects(&self, context: &Context) -> Vec<Value> {
        all(context)
    }

    fn write_virtual(&self, context: &Context, name: &str, sent: &Value) -> Option<Value> {
        accept_write(context, name, sent)
    }
}

/// Returns whether the requested collection includes virtual Leases.
pub(crate) fn are_requested(context: &Context) -> bool {
    context.resource.group == "coordination.k8s.io"
        && context.resource.plural == "leases"
        && ["", LEASE_NAMESPACE, SYSTEM].contains(&context.info.namespace.as_str())
}

/// Returns the current heartbeats and the store revision, and records them for watches that resume later.
pub(crate) fn observe(context: &Context) -> (Vec<Heartbeat>, u64) {
    let server = &context.server;
    let revision = context.storage().client().store.revision();
    let beats = server.deps.heartbeats.heartbeats();
    server.recent_heartbeats.lock().record(&beats, revision, Instant::now());
    (beats, revision)
}

/// Returns the virtual Leases that a client at `revision` may know, or 410 Gone if this server cannot tell.
pub(crate) fn known_at(context: &Context, selector: &Selector, revision: u64) -> Result<Vec<Value>, Status> {
    let name = selector.fields.exact("metadata.name");
    let is_stored = context.info.namespace == SYSTEM && name.is_some_and(|name| !name.starts_with(IDENTITY_PREFIX));
    if is_stored || !are_requested(context) {
        return Ok(Vec::new());
    }
    let recent = context.server.recent_heartbeats.lock();
    if revision < recent.complete_from() {
        return Err(Status::too_old(revision, recent.complete_from()));
    }
    let beats = recent.all();
    drop(recent);
    Ok(derive(context, beats, revision))
}

/// Returns the current virtual Leases in the request's namespace.
fn all(context: &Context) -> Vec<Value> {
    if !are_requested(context) {
        return Vec::new();
    }
    let (beats, revision) = observe(context);
    derive(context, beats, revision)
}

/// Converts heartbeats to the Leases in the request's namespace, ordered by node name.
fn derive(context: &Context, mut beats: Vec<Heartbeat>, revision: u64) -> Vec<Value> {
    beats.sort_by(|a, b| a.node.cmp(&b.node));
    let of_node = |beat| lease(beat, &context.resource.api_version(), revision);
    let of_servers = beats
        .iter()
        .filter(|beat| beat.serves)
        .map(|beat| identity(&beat.node, of_node(beat)));
    let requested = context.info.namespace.as_str();
    let has_nodes = requested != SYSTEM && !context.server.deps.options.is_standalone;
    let of_nodes = beats.iter().filter(|_| has_nodes).map(|beat| {
        let mut lease = of_node(beat);
        if let Some(owner) = node_reference(context, &beat.node) {
            object::set_meta(&mut lease, "ownerReferences", json!([owner]));
        }
        lease
    });
    let all = of_nodes.chain(of_servers);
    all.filter(|lease| requested.is_empty() || object::namespace(lease) == requested)
        .collect()
}

/// Returns the owner reference to a Node, if that is registered.
fn node_reference(context: &Context, name: &str) -> Option<Value> {
    let key = context.catalog.resource("", "v1", "nodes")?.storage_key("", name);
    let node = parse_stored(&context.storage().get(&key).ok()??.bytes).ok()?;
    Some(json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": object::uid(&node)}))
}

/// Returns the watch events, as type and object, that lead from the Leases `before` to those `now`.
pub(crate) fn events<'a>(before: &'a [Value], now: &'a [Value]) -> impl Iterator<Item = (&'static str, &'a Value)> {
    let uid = |lease: &'a Value| lease["metadata"]["uid"].as_str();
    let [known, left] = [before, now].map(|leases| leases.iter().map(uid).collect::<BTreeSet<_>>());
    let gone = before.iter().filter(move |lease| !left.contains(&uid(lease)));
    let there = now.iter().map(move |lease| {
        (
            if known.contains(&uid(lease)) {
                "MODIFIED"
            } else {
                "ADDED"
            },
            lease,
        )
    });
    gone.map(|lease| ("DELETED", lease)).chain(there)
}

/// Derives an API server's identity Lease from its node's Lease.
fn identity(node: &str, mut lease: Value) -> Value {
    let mut hash = Sha256::new();
    for part in [node, COMPONENT] {
        hash.update((part.len() as u16).to_be_bytes());
        hash.update(part);
    }
    let name = format!(
        "{IDENTITY_PREFIX}{}",
        data_encoding::BASE32_NOPAD
            .encode(&hash.finalize()[..16])
            .to_lowercase()
    );
    lease["spec"]["holderIdentity"] = format!("{name}_{}", uid(node)).into();
    lease["spec"]["leaseDurationSeconds"] = IDENTITY_DURATION_S.into();
    let metadata = &mut lease["metadata"];
    metadata["labels"] = json!({"apiserver.kubernetes.io/identity": COMPONENT, "kubernetes.io/hostname": node});
    (metadata["uid"], metadata["namespace"], metadata["name"]) = (uid(&name).into(), SYSTEM.into(), name.into());
    lease
}

/// Converts a heartbeat to a Lease.
fn lease(beat: &Heartbeat, api_version: &str, revision: u64) -> Value {
    json!({
        "kind": "Lease",
        "apiVersion": api_version,
        "metadata": {
            "name": beat.node,
            "namespace": LEASE_NAMESPACE,
            "uid": uid(&beat.node),
            "resourceVersion": revision.to_string(),
            "creationTimestamp": times::seconds(beat.acquire_unix_ms),
        },
        "spec": {
            "holderIdentity": beat.holder,
            "leaseDurationSeconds": beat.duration_s,
            "renewTime": times::micros(beat.renew_unix_ms),
        },
    })
}

/// Derives a uid from a name, so that all replicas serve the same one.
fn uid(node: &str) -> String {
    let hash = blake3::derive_key("engenho 2026 node lease uid v1", node.as_bytes());
    let hex: String = hash[..16].iter().map(|b| format!("{b:02x}")).collect();
    format!(
        "{}-{}-4{}-8{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[13..16],
        &hex[17..20],
        &hex[20..32]
    )
}

/// Acknowledges a kubelet's write to its Lease without storing it. Membership is the source of heartbeats. Any other
/// writer gets a warning.
fn accept_write(context: &Context, name: &str, sent: &Value) -> Option<Value> {
    let mut lease = virtual_object(context, name)?;
    if context.identity.user.strip_prefix("system:node:") != Some(name) {
        context.warn(format!(
            "this write is not stored: the Lease {name} is derived from cluster membership"
        ));
    }
    for field in ["holderIdentity", "leaseDurationSeconds", "renewTime"] {
        if let Some(value) = sent["spec"].get(field) {
            lease["spec"][field] = value.clone();
        }
    }
    for field in ["ownerReferences", "labels", "annotations"] {
        if let Some(value) = sent["metadata"].get(field) {
            object::set_meta(&mut lease, field, value.clone());
        }
    }
    Some(lease)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_lease_name_matches_upstream() {
        assert_eq!(
            object::name(&identity("vm", json!({}))),
            "apiserver-wlv32tlttr4jl3gtroqexyxapa"
        );
    }

    #[test]
    fn watch_events_report_added_and_removed_leases() {
        let all = ["a", "b", "c"].map(|node| identity(node, json!({})));
        let found: Vec<_> = events(&all[..2], &all[1..]).collect();
        assert_eq!(found, [("DELETED", &all[0]), ("MODIFIED", &all[1]), ("ADDED", &all[2])]);
    }
}
