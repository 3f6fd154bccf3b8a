//! Requests about the objects of add-ons. The API server's refusals can quote values, so errors only describe them.

use std::collections::{BTreeSet, HashMap};

use anyhow::{Context, Result, anyhow};
use engenho_apimachinery::json::{items, text};
use engenho_client::{Api, Client, DeleteOptions, Error, Payload, only_uid};
use http::Method;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResourceList;
use kube::core::{ApiResource, DynamicObject, GroupVersionKind, Resource, Status};
use serde_json::{Value, json};

use crate::manifest::Object;
use crate::plan::Entry;
use crate::refusal;

pub(crate) const FIELD_MANAGER: &str = "engenho-addons";
const PAGE_OBJECTS: u32 = 100;

/// The resource of each kind that was looked up, and whether it is namespaced.
pub(crate) type Discovered = HashMap<GroupVersionKind, Option<(ApiResource, bool)>>;

fn collection(client: &Client, entry: &Entry) -> Api<Value> {
    client.dynamic(&DynamicObject::url_path(&entry.resource, entry.namespace.as_deref()))
}

fn without_values(error: Error) -> anyhow::Error {
    let Error::Api(status) = error else {
        return error.into();
    };
    anyhow!(refusal::describe(&Status {
        code: status.code,
        details: serde_json::from_value(json!(status.details)).unwrap_or_default(),
        message: status.message,
        ..Status::default()
    }))
}

async fn discover(client: &Client, kind: &GroupVersionKind) -> Option<(ApiResource, bool)> {
    let root = if kind.group.is_empty() { "api" } else { "apis" };
    let path = format!("/{root}/{}", kind.api_version());
    let list: APIResourceList = serde_json::from_slice(&client.request(Method::GET, &path, None).await.ok()?).ok()?;
    let mut served = list.resources.into_iter();
    let found = served.find(|resource| resource.kind == kind.kind && !resource.name.contains('/'))?;
    Some((ApiResource::from_gvk_with_plural(kind, &found.name), found.namespaced))
}

pub(crate) async fn apply(client: &Client, discovered: &mut Discovered, object: &Object) -> Result<Entry> {
    if !discovered.contains_key(&object.kind) {
        discovered.insert(object.kind.clone(), discover(client, &object.kind).await);
    }
    let found = discovered.get(&object.kind).cloned().flatten();
    let (resource, is_namespaced) =
        found.with_context(|| format!("{} does not serve this kind", object.kind.api_version()))?;
    let mut entry = Entry {
        resource,
        namespace: is_namespaced.then(|| object.namespace.clone()),
        name: object.name.clone(),
        uid: String::new(),
    };
    // The object is sent as text, because its decoded value can be a hundred times larger.
    let payload = Payload::Apply(object.json.get().to_owned());
    let path = collection(client, &entry).path(&entry.name)? + "?force=true&fieldManager=" + FIELD_MANAGER;
    let applied = client.request(Method::PATCH, &path, Some(payload)).await;
    let metadata = engenho_client::typed::metadata(&applied.map_err(without_values)?).ok();
    entry.uid = metadata.context("the response is invalid")?.uid.unwrap_or_default();
    Ok(entry)
}

/// Returns the live object, unless it is gone or was replaced by another of the same name.
pub(crate) async fn get(client: &Client, entry: &Entry) -> Result<Option<Value>> {
    let live = collection(client, entry).get_opt(&entry.name).await;
    let live = live.map_err(without_values)?;
    Ok(live.filter(|live| engenho_apiserver::object::uid(live) == entry.uid))
}

/// Returns whether a custom resource of this CRD has finalizers. More resources than one page holds count as having some.
pub(crate) async fn has_finalized_resources(client: &Client, definition: &Value) -> Result<bool> {
    let spec = &definition["spec"];
    let Some(version) = items(&spec["versions"])
        .iter()
        .find(|version| version["served"] == true)
    else {
        return Ok(false);
    };
    let path = format!(
        "/apis/{}/{}/{}",
        text(&spec["group"]),
        text(&version["name"]),
        text(&spec["names"]["plural"])
    );
    match client.dynamic(&path).metadata_page(PAGE_OBJECTS, "").await {
        Ok((page, next)) => {
            let mut finalizers = page.iter().flat_map(|metadata| metadata.finalizers.iter().flatten());
            Ok(next.is_some() || finalizers.next().is_some())
        }
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(without_values(error)),
    }
}

pub(crate) fn has_finalizers(object: &Value) -> bool {
    !items(&object["metadata"]["finalizers"]).is_empty()
}

/// Deletes an object. Returns false if it is protected (like kube-system), already deleted, or was replaced.
pub(crate) async fn delete(client: &Client, entry: &Entry) -> Result<bool> {
    let options = DeleteOptions {
        propagation_policy: Some("Background".to_owned()),
        ..only_uid(Some(entry.uid.clone()))
    };
    match collection(client, entry).delete(&entry.name, &options).await {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.code(), Some(403 | 404 | 409)) => Ok(false),
        Err(error) => Err(without_values(error)),
    }
}

/// Returns the UIDs of the owners of all PersistentVolumeClaims.
pub(crate) async fn claim_owners(client: &Client) -> Result<BTreeSet<String>> {
    let claims: Api<PersistentVolumeClaim> = client.all();
    let mut owners = BTreeSet::new();
    let mut next = Some(String::new());
    while let Some(token) = next {
        let page;
        (page, next) = claims.metadata_page(PAGE_OBJECTS, &token).await?;
        let references = page.into_iter().filter_map(|metadata| metadata.owner_references);
        owners.extend(references.flatten().map(|owner| owner.uid));
    }
    Ok(owners)
}
