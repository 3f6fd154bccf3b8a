//! Limits on new snapshots. A snapshot outlives its claim, so a quota on claims does not bound them.

use engenho_controller_runtime::{Cache, Key};
use engenho_volume_api::{NodeStorage, Volume};
use engenho_volumes::storage::annotation;
use k8s_openapi::api::core::v1::{Namespace, Node};
use serde_json::Value;

/// Namespace annotation that replaces [`NAMESPACE_SNAPSHOTS_MAX`].
const LIMIT_ANNOTATION: &str = "storage.engenho.io/snapshots-max";
const NAMESPACE_SNAPSHOTS_MAX: usize = 256;
/// The free space above which no node refuses a copy-on-write snapshot.
const LAYERS_ROOM_BYTES: u64 = 3 << 30;

/// Checks that `volume` may get another snapshot. The count is taken from all `volumes`, which a tenant cannot edit.
pub(crate) fn check(cache: &Cache, volume: &Volume, volumes: &[Value]) -> Result<(), String> {
    if let Some(namespace) = volume.spec.claim.as_ref().map(|claim| claim.namespace.as_str()) {
        let object = cache.get::<Namespace>(&Key::new("", namespace));
        let limit = object
            .as_ref()
            .and_then(|object| annotation(&object.metadata, LIMIT_ANNOTATION));
        let limit = limit
            .map_or(Ok(NAMESPACE_SNAPSHOTS_MAX), str::parse)
            .map_err(|_| format!("the annotation {LIMIT_ANNOTATION} of the namespace {namespace} is not a number"))?;
        let own = volumes
            .iter()
            .filter(|volume| volume["spec"]["claim"]["namespace"] == namespace)
            // Those of a deleted namespace do not count against its successor.
            .filter(|volume| volume["metadata"]["annotations"][Volume::KEPT_SNAPSHOTS_ANNOTATION].is_null());
        if own
            .filter_map(|volume| volume["spec"]["snapshots"].as_object())
            .flatten()
            .count()
            >= limit
        {
            return Err(format!(
                "the namespace {namespace} has reached its limit of {limit} snapshots; delete one, or raise its annotation {LIMIT_ANNOTATION}"
            ));
        }
    }
    // A layer starts empty, and the node may have the snapshots of another namespace make room for it.
    let bytes = if volume.allows_layers() {
        1
    } else {
        volume.spec.size_bytes
    };
    check_room(cache, volume, bytes)
}

/// Returns the likely reason why no node takes a requested snapshot.
pub(crate) fn obstacle(cache: &Cache, volume: &Volume) -> String {
    check_room(cache, volume, LAYERS_ROOM_BYTES)
        .err()
        .unwrap_or_else(|| "check the free space of its nodes, and `engenho volume status`".to_owned())
}

fn check_room(cache: &Cache, volume: &Volume, bytes: u64) -> Result<(), String> {
    for node in volume.in_sync_nodes() {
        let storage = cache
            .get::<Node>(&Key::new("", node))
            .and_then(|node| NodeStorage::of(&node));
        if storage.is_some_and(|storage| !storage.has_room_for_snapshot(bytes)) {
            return Err(format!("the disk of the node {node} is nearly full; free some space"));
        }
    }
    Ok(())
}
