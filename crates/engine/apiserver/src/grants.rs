//! Grants: the labels and annotations that keep what an upgraded or imported cluster has in use allowed.
//!
//! The annotation [`STATE`] of the Namespace kube-system says whether the leader has written them. Until then, no
//! component refuses what needs a grant. A new cluster starts with [`RECORDED`].

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_apimachinery::json::{ensure_object, text};
use engenho_apimachinery::pod_grants::{PENDING, RECORDED, STATE};
use engenho_apimachinery::storage_key;
use engenho_catalog::Resource;
use engenho_store::Store;
use foundation::finding::Finding;
use serde_json::{Value, json};

use crate::base::{object, times};
use crate::context::ServerState;
use crate::context::extension::Loopback;
use crate::protocol::status::Status;
use crate::storage::TxnExtras;

/// The ConfigMap in kube-system that lists the grants, one a line under [`LIST_KEY`].
const LIST: &str = "engenho-grants";
const LIST_KEY: &str = "grants";
/// Limits that keep the list below the size of a ConfigMap.
const LINES_MAX: usize = 900;
const LINE_CHARS_MAX: usize = 280;
/// Number of lines that `engenho status` shows.
const LINES_SHOWN: usize = 5;

/// One change of a stored object that allows something that is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The object's storage key. Nothing is written if the object is gone.
    pub key: String,
    /// A JSON merge patch. It is stored without admission or validation.
    pub patch: Value,
    /// The line in the list: what is allowed, to whom, and by which label or annotation.
    pub line: String,
}

impl Grant {
    /// Returns a grant that sets `name` in a Namespace's `labels` or `annotations`. `reason` names what is in use.
    pub fn on_namespace(namespace: &str, field: &str, name: &str, value: &str, reason: &str) -> Self {
        Self {
            key: storage_key::cluster_scoped(storage_key::NAMESPACES, namespace),
            patch: json!({"metadata": {field: {name: value}}}),
            line: format!("namespace {namespace}: {name}={value}, for {reason}"),
        }
    }
}

/// Returns whether the Namespace kube-system says that the grants are written.
pub fn is_recorded_in(kube_system: &Value) -> bool {
    kube_system["metadata"]["annotations"][STATE] == RECORDED
}

/// Returns whether the grants are written, and what lacks one must therefore be refused.
pub fn are_recorded(server: &Loopback) -> Result<bool, Status> {
    are_recorded_at(&server.0)
}

pub(crate) fn are_recorded_at(server: &ServerState) -> Result<bool, Status> {
    let Some(stored) = server.storage.get(storage_key::KUBE_SYSTEM)? else {
        return Ok(false);
    };
    Ok(is_recorded_in(&*server.decoded.get(&stored)?))
}

/// Copies [`STATE`] into a replacement of kube-system that lacks it, so that `kubectl replace` grants nothing.
pub(crate) fn keep_state(namespace: &mut Value, old: &Value) {
    if object::name(old) == "kube-system"
        && let Some(state) = old["metadata"]["annotations"].get(STATE)
        && let Some(metadata) = ensure_object(namespace, "metadata")
        && let Some(annotations) = ensure_object(metadata, "annotations")
        && annotations.get(STATE).is_none()
    {
        annotations[STATE] = state.clone();
    }
}

/// Returns the stored objects of a resource, without those that cannot be read.
pub fn objects<'a>(
    server: &'a Loopback,
    group: &str,
    plural: &str,
) -> Result<impl Iterator<Item = Value> + use<'a>, Status> {
    let listed = server.list(&storage_key::resource(group, plural))?;
    Ok(listed.filter_map(Result::ok))
}

/// Writes the list, then the grants, then [`RECORDED`]. After a failure, call it again with the grants that are still
/// missing: the list keeps its lines.
pub async fn record(server: &Loopback, grants: &[Grant], term: u64) -> Result<(), Status> {
    if !grants.is_empty() {
        extend_list(server, grants, term).await?;
    }
    for grant in grants {
        patch(server, &grant.key, &grant.patch, term).await?;
        tracing::info!(grant = grant.line, "granted what is in use");
    }
    let recorded = json!({"metadata": {"annotations": {STATE: RECORDED}}});
    patch(server, storage_key::KUBE_SYSTEM, &recorded, term).await
}

/// Writes [`PENDING`], so that nothing is refused until the grants are written again.
pub async fn reopen(server: &Loopback, term: u64) -> Result<(), Status> {
    let pending = json!({"metadata": {"annotations": {STATE: PENDING}}});
    patch(server, storage_key::KUBE_SYSTEM, &pending, term).await
}

/// Returns the lines of the list. There are none once an administrator has deleted it.
pub fn listed(store: &Store) -> Vec<String> {
    let stored = store.get(list_key().as_bytes());
    let list = stored.and_then(|stored| serde_json::from_slice::<Value>(&stored.value).ok());
    Vec::from_iter(
        text(&list.unwrap_or_default()["data"][LIST_KEY])
            .lines()
            .map(str::to_owned),
    )
}

/// Returns the findings for the lines of the list.
pub fn findings(lines: &[String]) -> Vec<Finding> {
    let granted = |message: String, remedy: String| Finding::notice("UseGranted", message, remedy).about_cluster();
    let shown = lines.iter().take(LINES_SHOWN);
    let mut findings = Vec::from_iter(shown.map(|line| granted(format!("granted to {line}"), String::new())));
    if !lines.is_empty() {
        findings.push(granted(
            format!(
                "an upgrade or an import granted what was in use ({} in all)",
                lines.len()
            ),
            format!(
                "run `kubectl -n kube-system describe configmap {LIST}` to review the list, then delete that ConfigMap"
            ),
        ));
    }
    findings
}

fn list_key() -> String {
    storage_key::namespaced(storage_key::CONFIG_MAPS, "kube-system", LIST)
}

async fn extend_list(server: &Loopback, grants: &[Grant], term: u64) -> Result<(), Status> {
    let key = list_key();
    let mut list = server.get(&key)?.unwrap_or_else(|| {
        let metadata = json!({
            "name": LIST,
            "namespace": "kube-system",
            "uid": server.random_uid(),
            "creationTimestamp": times::seconds(server.now_unix_ms()),
        });
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
    });
    let mut lines = BTreeSet::new();
    lines.extend(text(&list["data"][LIST_KEY]).lines().map(str::to_owned));
    lines.extend(grants.iter().map(|grant| format!("{:.LINE_CHARS_MAX$}", grant.line)));
    let kept = lines.into_iter().take(LINES_MAX).map(|line| line + "\n");
    list["data"][LIST_KEY] = String::from_iter(kept).into();
    write(server, &key, &list, term).await
}

async fn patch(server: &Loopback, key: &str, patch: &Value, term: u64) -> Result<(), Status> {
    let Some(stored) = server.get(key)? else {
        return Ok(());
    };
    let patched = engenho_patch::merge_patch::apply(stored.clone(), patch);
    if patched == stored {
        return Ok(());
    }
    write(server, key, &patched, term).await
}

/// Stores an object without admission, because no webhook may keep a cluster from closing.
async fn write(server: &Loopback, key: &str, object: &Value, term: u64) -> Result<(), Status> {
    let storage = server.storage();
    let resource = resource_of(server, key).ok_or_else(Status::no_such_resource)?;
    let encoded = object::encode(object, &resource.kind, text(&object["apiVersion"]));
    let revision = object::resource_version(object).parse().unwrap_or(0);
    let mut writes = TxnExtras::default();
    writes.replace(storage.put(&resource, key, &encoded)?, key.to_owned(), revision);
    let has_succeeded = storage.txn(writes.into_txn(), Some(term)).await?;
    storage.linearize().await.map_err(|error| storage.read_status(&error))?;
    match has_succeeded {
        true => Ok(()),
        false => Err(Status::unavailable(&format!("another writer changed {key}"))),
    }
}

fn resource_of(server: &Loopback, key: &str) -> Option<Arc<Resource>> {
    let catalog = server.catalog();
    let mut resources = catalog.resources();
    resources.find(|it| key.starts_with(&it.storage_prefix())).cloned()
}
