//! Deletion of all objects in a Namespace.

use engenho_controller_runtime::{Client, ControlError, segment};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_catalog::{Catalog, Resource, Verb};
use engenho_store::{KeyRange, RangeRequest};
use futures_util::StreamExt;
use futures_util::stream::iter;
use serde_json::Value;

use super::aggregated;
use super::plan::Remaining;

/// Maximum number of concurrent deletions.
const CONCURRENCY: usize = 16;
/// Page size of store reads.
const PAGE: usize = 500;
/// Maximum number of errors kept per reconcile.
const ERRORS_MAX: usize = 8;
/// Timeout of the linearizable read after the deletions.
const CATCH_UP: Duration = Duration::from_secs(5);
/// Finalizers of the propagation policies. A background deletion removes them.
const PROPAGATION: [&str; 2] = ["orphan", "foregroundDeletion"];

/// Result of one attempt to delete a Namespace's content.
#[derive(Default)]
pub(super) struct DeletionResult {
    /// Remaining objects. If there are no errors, they are only waiting for finalization.
    pub remains: Remaining,
    /// Key ranges of the remaining objects.
    pub ranges: Vec<KeyRange>,
    /// Number of deletions.
    pub deletions: usize,
    /// Errors of failed deletions.
    pub errors: Vec<ControlError>,
}

/// Returns the deletable namespaced resources, one per storage prefix.
pub(super) fn resources(catalog: &Catalog) -> Vec<Arc<Resource>> {
    let mut prefixes = BTreeSet::new();
    let of = |r: &&Arc<Resource>| r.namespaced && r.is_stored() && r.verbs.contains(Verb::Delete);
    let all = catalog.resources().filter(of);
    all.filter(|r| prefixes.insert(r.storage_prefix())).cloned().collect()
}

/// Deletes the Namespace's content and reports the remaining objects.
///
/// Pods are deleted first, and nothing else until they are gone (KEP-5080). Otherwise they would keep running without
/// their NetworkPolicies.
pub(super) async fn delete(client: &Client, namespace: &str) -> Result<DeletionResult, ControlError> {
    let mut content = DeletionResult::default();
    let (pods, others): (Vec<_>, Vec<_>) = resources(&client.api().catalog())
        .into_iter()
        .partition(|resource| resource.group.is_empty() && resource.plural == "pods");
    delete_stored(client, namespace, &pods, &mut content).await?;
    if content.remains.is_empty() {
        delete_stored(client, namespace, &others, &mut content).await?;
        aggregated::delete(client, namespace, &mut content).await?;
    }
    Ok(content)
}

async fn delete_stored(
    client: &Client,
    namespace: &str,
    resources: &[Arc<Resource>],
    content: &mut DeletionResult,
) -> Result<(), ControlError> {
    for resource in resources {
        let mut after = None;
        while let Some(page) = page(client, resource, namespace, after.as_deref())? {
            delete_page(client, resource, namespace, &page, content).await;
            after = page.last().map(|(key, _)| key.clone());
        }
    }
    if content.deletions > 0 {
        client.api().storage().client().linearizable(CATCH_UP).await?;
    }
    for resource in resources {
        let name = format!("{}.{}", resource.plural, resource.group);
        let prefix = resource.storage_namespace_prefix(namespace);
        let mut after = None;
        while let Some(page) = page(client, resource, namespace, after.as_deref())? {
            page.iter().for_each(|(_, object)| content.remains.note(&name, object));
            after = page.last().map(|(key, _)| key.clone());
        }
        if content.remains.resources.contains_key(&name) {
            content.ranges.push(KeyRange::prefix(prefix));
        }
    }
    Ok(())
}

/// Returns the next page of objects with their keys, or `None` at the end.
fn page(
    client: &Client,
    resource: &Resource,
    namespace: &str,
    after: Option<&[u8]>,
) -> Result<Option<Vec<(Vec<u8>, Value)>>, ControlError> {
    let mut range = KeyRange::prefix(resource.storage_namespace_prefix(namespace));
    if let Some(after) = after {
        range.start = [after, b"\0"].concat().into();
    }
    let storage = client.api().storage();
    let read = storage
        .client()
        .store
        .range_page(&RangeRequest::new(range).limit(PAGE))?;
    let mut objects = Vec::with_capacity(read.kvs.len());
    for kv in &read.kvs {
        // An undecodable object can still be deleted by name.
        let opened = storage.open(kv).ok();
        let object = opened
            .and_then(|stored| serde_json::from_slice(&stored.bytes).ok())
            .unwrap_or_default();
        objects.push((kv.key.to_vec(), object));
    }
    Ok((!objects.is_empty()).then_some(objects))
}

async fn delete_page(
    client: &Client,
    resource: &Resource,
    namespace: &str,
    page: &[(Vec<u8>, Value)],
    content: &mut DeletionResult,
) {
    let (api, plural) = (resource.api_path(), &resource.plural);
    let requests: Vec<(String, String)> = page
        .iter()
        .filter(|(_, object)| needs_deletion(object))
        .map(|(key, object)| {
            let name = String::from_utf8_lossy(key.rsplit(|b| *b == b'/').next().unwrap_or_default()).into_owned();
            let path = format!("{api}/namespaces/{}/{plural}/{}", segment(namespace), segment(&name));
            (path, object["metadata"]["uid"].as_str().unwrap_or_default().to_owned())
        })
        .collect();
    delete_each(client, requests, content).await;
}

/// Deletes objects, given as pairs of API path and UID.
pub(super) async fn delete_each(client: &Client, requests: Vec<(String, String)>, content: &mut DeletionResult) {
    content.deletions += requests.len();
    let mut results = iter(requests)
        .map(|(path, uid)| {
            let client = client.clone();
            async move { client.delete(&path, &uid).await }
        })
        .buffer_unordered(CONCURRENCY);
    while let Some(result) = results.next().await {
        if let Err(error) = result
            && content.errors.len() < ERRORS_MAX
        {
            content.errors.push(error);
        }
    }
}

/// Returns whether a delete request would change the object.
pub(super) fn needs_deletion(object: &Value) -> bool {
    let mut finalizers = object["metadata"]["finalizers"].as_array().into_iter().flatten();
    !object["metadata"]["deletionTimestamp"].is_string()
        || finalizers.any(|f| f.as_str().is_some_and(|f| PROPAGATION.contains(&f)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    #[test]
    fn each_storage_prefix_is_listed_once() {
        let resources = resources(Catalog::for_version(KubernetesVersion::V1_34));
        let count = |plural: &str| resources.iter().filter(|r| r.plural == plural).count();
        assert_eq!(
            (count("pods"), count("events"), count("deployments"), count("secrets")),
            (1, 1, 1, 1)
        );
        assert_eq!(
            (count("bindings"), count("nodes"), count("localsubjectaccessreviews")),
            (0, 0, 0)
        );
    }
}
