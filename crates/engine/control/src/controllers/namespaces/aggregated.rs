//! Deletion of a Namespace's content in aggregated API servers, found through discovery.

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlError, segment};
use serde_json::Value;

use super::content::{DeletionResult, delete_each, needs_deletion};

/// Maximum number of objects of one resource per reconcile.
const PAGE: usize = 500;

/// Deletes the content and records remaining objects. An unreachable server may still hold objects, so it is recorded
/// as a discovery failure.
pub(super) async fn delete(client: &Client, namespace: &str, content: &mut DeletionResult) -> Result<(), ControlError> {
    for service in client.stored(storage_key::API_SERVICES)? {
        let spec = &service["spec"];
        if !spec["service"].is_object() {
            continue;
        }
        let version = format!("{}/{}", segment(text(&spec["group"])), segment(text(&spec["version"])));
        if let Err(error) = delete_of(client, &version, namespace, content).await {
            content.remains.unknown.push(format!("{version}: {error}"));
        }
    }
    Ok(())
}

async fn delete_of(
    client: &Client,
    version: &str,
    namespace: &str,
    content: &mut DeletionResult,
) -> Result<(), ControlError> {
    let discovery = client.get(&format!("/apis/{version}")).await?;
    let group = version.split('/').next().unwrap_or_default();
    for plural in deletable(&discovery) {
        let path = format!("/apis/{version}/namespaces/{}/{}", segment(namespace), segment(plural));
        let page = format!("{path}?limit={PAGE}");
        let mut list = client.get(&page).await?;
        let requests: Vec<_> = items(&list["items"])
            .iter()
            .filter(|object| needs_deletion(object))
            .map(|object| &object["metadata"])
            .map(|meta| {
                (
                    format!("{path}/{}", segment(text(&meta["name"]))),
                    text(&meta["uid"]).to_owned(),
                )
            })
            .collect();
        if !requests.is_empty() {
            delete_each(client, requests, content).await;
            list = client.get(&page).await?;
        }
        let name = format!("{plural}.{group}");
        items(&list["items"])
            .iter()
            .for_each(|object| content.remains.note(&name, object));
    }
    Ok(())
}

/// Returns the namespaced resources of an APIResourceList that support list and delete.
fn deletable(discovery: &Value) -> Vec<&str> {
    let can = |resource: &Value, verb: &str| items(&resource["verbs"]).iter().any(|has| has == verb);
    items(&discovery["resources"])
        .iter()
        .filter(|resource| resource["namespaced"] == true && can(resource, "list") && can(resource, "delete"))
        .map(|resource| text(&resource["name"]))
        .filter(|name| !name.contains('/'))
        .collect()
}
