//! Merging of the discovery and OpenAPI v3 documents of aggregated API servers into the local ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use engenho_apimachinery::json::{flag, items, items_mut, text, texts};
use engenho_catalog::Catalog;
use engenho_catalog::catalog::version_order;
use futures_util::future::join_all;
use http::header;
use serde_json::{Value, json};

use super::proxy::fetch;
use crate::context::ServerState;
use crate::discovery::aggregated::{Key, RemoteApiService, RemoteApiServices};

/// Time for which the documents of an aggregated API server are cached.
const CACHE_TTL_MS: u64 = 30_000;
/// Group priority of CRDs.
const CUSTOM_PRIORITY: i64 = 1_000;
/// Version priority of CRDs.
const CUSTOM_VERSION_PRIORITY: i64 = 100;
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

/// Inserts the aggregated groups into the local list, ordered by priority. `make` gets the local group of that name.
fn merge(
    builtin: &Catalog,
    remotes: &RemoteApiServices,
    own: &mut Vec<Value>,
    name_of: fn(&Value) -> &str,
    make: impl Fn(&str, Option<Value>) -> Value,
) {
    let mut priorities = remotes.builtin_priorities.clone();
    let custom = own.iter().map(name_of).filter(|name| builtin.group(name).is_none());
    priorities.extend(custom.map(|name| (name.to_owned(), CUSTOM_PRIORITY)));
    for (priority, name) in remotes.groups() {
        let priority = priorities.get(name).map_or(priority, |local| priority.max(*local));
        priorities.insert(name.to_owned(), priority);
        let have = own.iter().position(|group| name_of(group) == name);
        let made = make(name, have.map(|at| own.remove(at)));
        // A built-in group without an APIService has no priority, and keeps its place.
        let after = |group: &Value| {
            let other = priorities.get_key_value(name_of(group));
            other.is_some_and(|(other, rank)| (Reverse(*rank), other.as_str()) > (Reverse(priority), name))
        };
        let at = own.iter().position(after).unwrap_or(own.len());
        own.insert(at, made);
    }
}

/// Returns the local versions of a group together with its aggregated ones, preferred version first.
fn merged_versions(
    remotes: &RemoteApiServices,
    group: &str,
    local: &Value,
    describe: impl Fn(&RemoteApiService) -> Value,
) -> Vec<Value> {
    let mut versions = BTreeMap::new();
    for version in items(local) {
        versions.insert(text(&version["version"]), (CUSTOM_VERSION_PRIORITY, version.clone()));
    }
    for remote in remotes.versions(group) {
        versions.insert(remote.version.as_str(), (remote.version_priority, describe(remote)));
    }
    let mut versions = Vec::from_iter(versions);
    versions.sort_by(|(a, (of_a, _)), (b, (of_b, _))| of_b.cmp(of_a).then_with(|| version_order(a, b)));
    versions.into_iter().map(|(_, (_, version))| version).collect()
}

fn group_of(remotes: &RemoteApiServices, name: &str, own: Option<Value>) -> Value {
    let reference =
        |remote: &RemoteApiService| json!({"groupVersion": remote.api_version(), "version": remote.version});
    let versions = merged_versions(remotes, name, &own.unwrap_or_default()["versions"], reference);
    json!({"name": name, "versions": versions, "preferredVersion": versions.first()})
}

/// Returns `/apis` with the aggregated groups added.
pub(crate) fn groups(builtin: &Catalog, remotes: &RemoteApiServices, own: &Bytes) -> Option<Bytes> {
    let mut list: Value = serde_json::from_slice(own).ok()?;
    let groups = list["groups"].as_array_mut()?;
    merge(
        builtin,
        remotes,
        groups,
        |group| text(&group["name"]),
        |name, own| group_of(remotes, name, own),
    );
    Some(list.to_string().into())
}

/// Returns `/apis/GROUP`; `None` unless the group has aggregated versions.
pub(crate) fn group(remotes: &RemoteApiServices, name: &str, own: Option<&Bytes>) -> Option<Bytes> {
    remotes.versions(name).next()?;
    let mut document = group_of(remotes, name, own.and_then(|own| serde_json::from_slice(own).ok()));
    document["kind"] = "APIGroup".into();
    document["apiVersion"] = "v1".into();
    Some(document.to_string().into())
}

/// Returns the aggregated discovery document of `/apis` with the remote group versions added. An unavailable one is
/// marked `Stale`.
pub(crate) async fn groups_aggregated(server: &ServerState, remotes: &RemoteApiServices, own: &Bytes) -> Option<Bytes> {
    let mut list: Value = serde_json::from_slice(own).ok()?;
    let read = remotes.all.iter().map(|(key, remote)| async move {
        let version = discovered(server, remotes, key, remote).await;
        (key.clone(), version)
    });
    let read: BTreeMap<Key, Value> = join_all(read).await.into_iter().collect();
    let describe = |remote: &RemoteApiService| read[&(remote.group.clone(), remote.version.clone())].clone();
    let make = |name: &str, own: Option<Value>| {
        let versions = merged_versions(remotes, name, &own.unwrap_or_default()["versions"], describe);
        json!({"metadata": {"name": name, "creationTimestamp": null}, "versions": versions})
    };
    merge(
        server.builtin(),
        remotes,
        list["items"].as_array_mut()?,
        |group| text(&group["metadata"]["name"]),
        make,
    );
    Some(list.to_string().into())
}

/// Returns the aggregated discovery entry of one remote group version, from the cache if it is fresh.
async fn discovered(server: &ServerState, remotes: &RemoteApiServices, key: &Key, remote: &RemoteApiService) -> Value {
    let stale = json!({"version": remote.version, "freshness": "Stale"});
    if !remote.available {
        return stale;
    }
    let now = server.deps.clock.unix_ms();
    if let Some((read, version)) = remotes.discovered.lock().get(key)
        && now.saturating_sub(*read) < CACHE_TTL_MS
    {
        return version.clone();
    }
    let version = Box::pin(discover(server, remote)).await.unwrap_or(stale);
    remotes.discovered.lock().insert(key.clone(), (now, version.clone()));
    version
}

async fn discover(server: &ServerState, remote: &RemoteApiService) -> Option<Value> {
    if let Ok(response) = fetch(server, remote, "/apis", AGGREGATED).await
        && response.status().is_success()
    {
        let kind = response.headers().get(header::CONTENT_TYPE);
        let aggregated = kind
            .and_then(|kind| kind.to_str().ok())
            .is_some_and(|kind| kind.contains("APIGroupDiscoveryList"));
        let list = serde_json::from_slice::<Value>(response.body())
            .ok()
            .filter(|_| aggregated);
        if let Some(list) = list {
            let group = items(&list["items"])
                .iter()
                .find(|group| group["metadata"]["name"] == remote.group.as_str())?;
            let mut versions = items(&group["versions"]).iter();
            let mut version = versions
                .find(|version| version["version"] == remote.version.as_str())?
                .clone();
            version["freshness"] = "Current".into();
            add_response_kinds(&mut version, "resources");
            return Some(version);
        }
    }
    let path = format!("/apis/{}", remote.api_version());
    let response = fetch(server, remote, &path, "application/json").await.ok()?;
    let list: Value = serde_json::from_slice(response.body())
        .ok()
        .filter(|_| response.status().is_success())?;
    Some(json!({"version": remote.version, "resources": resources(remote, &list), "freshness": "Current"}))
}

/// Gives an empty `responseKind` to the resources and subresources that have none, on which client-go 0.26 panics.
fn add_response_kinds(parent: &mut Value, list: &str) {
    for entry in items_mut(parent, list).filter(|entry| entry.is_object()) {
        if entry["responseKind"].is_null() {
            entry["responseKind"] = no_kind();
        }
        add_response_kinds(entry, "subresources");
    }
}

fn no_kind() -> Value {
    json!({"group": "", "version": "", "kind": ""})
}

/// Converts a legacy APIResourceList to the resources of aggregated discovery.
fn resources(remote: &RemoteApiService, list: &Value) -> Vec<Value> {
    let kind = |of: &Value| {
        let or = |given: &str, own: &str| {
            if given.is_empty() {
                own.to_owned()
            } else {
                given.to_owned()
            }
        };
        json!({"group": or(text(&of["group"]), &remote.group), "version": or(text(&of["version"]), &remote.version),
            "kind": of["kind"]})
    };
    let copy = |from: &Value, to: &mut Value, key: &str| {
        if texts(&from[key]).next().is_some() {
            to[key] = from[key].clone();
        }
    };
    let scope = |of: &Value| {
        if flag(&of["namespaced"]) {
            "Namespaced"
        } else {
            "Cluster"
        }
    };
    let listed = items(&list["resources"]);
    let mut made: Vec<Value> = Vec::new();
    for one in listed.iter().filter(|one| !text(&one["name"]).contains('/')) {
        let mut entry = json!({"resource": text(&one["name"]), "responseKind": kind(one), "scope": scope(one),
            "singularResource": text(&one["singularName"]), "verbs": one["verbs"]});
        copy(one, &mut entry, "shortNames");
        copy(one, &mut entry, "categories");
        made.push(entry);
    }
    for one in listed {
        let Some((name, part)) = text(&one["name"]).split_once('/') else {
            continue;
        };
        // The custom metrics API lists only subresources. Clients skip a parent whose kind is empty.
        let at = made.iter().position(|of| of["resource"] == name).unwrap_or_else(|| {
            made.push(json!({"resource": name, "responseKind": no_kind(), "scope": scope(one),
                "singularResource": "", "verbs": null}));
            made.len() - 1
        });
        let entry = json!({"subresource": part, "responseKind": kind(one), "verbs": one["verbs"]});
        match made[at]["subresources"].as_array_mut() {
            Some(parts) => parts.push(entry),
            None => made[at]["subresources"] = json!([entry]),
        }
    }
    made
}

/// Returns the `/openapi/v3` index with the paths of aggregated API servers added.
pub(crate) async fn schema_index(server: &ServerState, remotes: &RemoteApiServices, own: &Bytes) -> Option<Bytes> {
    let mut index: Value = serde_json::from_slice(own).ok()?;
    let read = remotes
        .all
        .iter()
        .map(|(key, remote)| schema_paths(server, remotes, key, remote));
    let read = join_all(read).await;
    let paths = index["paths"].as_object_mut()?;
    for (path, at) in read.iter().filter_map(Value::as_object).flatten() {
        paths.insert(path.clone(), at.clone());
    }
    Some(index.to_string().into())
}

async fn schema_paths(
    server: &ServerState,
    remotes: &RemoteApiServices,
    key: &Key,
    remote: &RemoteApiService,
) -> Value {
    if !remote.available {
        return Value::Null;
    }
    let now = server.deps.clock.unix_ms();
    if let Some((read, paths)) = remotes.schemas.lock().get(key)
        && now.saturating_sub(*read) < CACHE_TTL_MS
    {
        return paths.clone();
    }
    let wanted = format!("apis/{}", remote.api_version());
    let response = Box::pin(fetch(server, remote, "/openapi/v3", "application/json")).await;
    let index = response.ok().filter(|response| response.status().is_success());
    let index = index.and_then(|response| serde_json::from_slice::<Value>(response.body()).ok());
    let mut paths = json!({});
    if let Some(at) = index.as_ref().and_then(|index| index["paths"].get(&wanted)) {
        paths[&wanted] = at.clone();
    }
    remotes.schemas.lock().insert(key.clone(), (now, paths.clone()));
    paths
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use std::sync::Arc;

    use super::*;
    use crate::outbound::Roots;

    fn remote(group: &str, version: &str, group_priority: i64, version_priority: i64) -> (Key, Arc<RemoteApiService>) {
        let remote = RemoteApiService {
            group: group.into(),
            version: version.into(),
            namespace: "n".into(),
            service: "s".into(),
            port: 443,
            roots: Roots::System,
            available: true,
            group_priority,
            version_priority,
        };
        ((group.into(), version.into()), Arc::new(remote))
    }

    #[test]
    fn groups_are_ordered_by_priority() {
        let all = [
            remote("a.example", "v1beta1", 100, 10),
            remote("a.example", "v1", 100, 20),
            remote("z.example", "v1", 2_000, 10),
            remote("m.example", "v2", 10, 10),
            remote("x.example", "v1alpha1", 17_500, 101),
        ];
        let builtin = [("apps".to_owned(), 17_800), ("batch".to_owned(), 17_400)];
        let remotes = RemoteApiServices::new(all.into_iter().collect(), builtin.into());
        let custom =
            |name: &str| json!({"name": name, "versions": [{"groupVersion": format!("{name}/v1"), "version": "v1"}]});
        let own = json!({"groups": [{"name": "apiregistration.k8s.io"}, {"name": "apps"}, {"name": "batch"},
            custom("b.example"), custom("m.example"), custom("x.example")]});
        let list: Value = serde_json::from_slice(
            &groups(
                Catalog::for_version(KubernetesVersion::V1_34),
                &remotes,
                &own.to_string().into(),
            )
            .expect("a list"),
        )
        .expect("JSON");
        let names: Vec<&str> = items(&list["groups"])
            .iter()
            .map(|group| text(&group["name"]))
            .collect();
        assert_eq!(names[..4], ["apiregistration.k8s.io", "apps", "x.example", "batch"]);
        assert_eq!(names[4..], ["z.example", "b.example", "m.example", "a.example"]);
        assert_eq!(list["groups"][2]["preferredVersion"]["version"], "v1alpha1");
        assert_eq!(list["groups"][7]["preferredVersion"]["version"], "v1");
        assert_eq!(list["groups"][6]["versions"][1]["version"], "v2");
        assert!(remotes.of_path("/apis/a.example/v1/namespaces/x/y").is_some());
        assert!(remotes.of_path("/apis/a.example").is_none());
        assert!(remotes.of_schema("/openapi/v3/apis/a.example/v1").is_some());
    }

    #[test]
    fn legacy_resource_list_is_converted_to_aggregated_discovery() {
        let (_, remote) = remote("a.example", "v1", 1, 1);
        let list = json!({"resources": [
            {"name": "dogs", "singularName": "dog", "namespaced": true, "kind": "Dog", "verbs": ["get"], "shortNames": ["d"]},
            {"name": "dogs/status", "singularName": "", "namespaced": true, "kind": "Dog", "verbs": ["update"]},
        ]});
        let kind = json!({"group": "a.example", "version": "v1", "kind": "Dog"});
        let wanted = json!([{"resource": "dogs", "scope": "Namespaced", "singularResource": "dog", "shortNames": ["d"],
            "responseKind": kind, "verbs": ["get"],
            "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["update"]}]}]);
        assert_eq!(Value::from(resources(&remote, &list)), wanted);
    }

    #[test]
    fn subresources_are_listed_without_their_parent_and_before_it() {
        let (_, remote) = remote("a.example", "v1", 1, 1);
        let entry = |name: &str| json!({"name": name, "namespaced": true, "kind": "Value", "verbs": ["get"]});
        let list = json!({"resources": (["pods/requests", "dogs/age", "pods/errors", "dogs"].map(entry))});
        let made = resources(&remote, &list);
        assert_eq!(made.len(), 2);
        assert_eq!(made[0]["subresources"][0]["subresource"], "age");
        assert_eq!(made[1]["resource"], "pods");
        assert_eq!(made[1]["scope"], "Namespaced");
        assert_eq!(made[1]["responseKind"], no_kind());
        assert_eq!(made[1]["subresources"][1]["subresource"], "errors");
    }

    #[test]
    fn missing_response_kinds_become_empty() {
        let kind = json!({"kind": "Dog"});
        let mut version = json!({"resources": [{"subresources": [{}, {"responseKind": kind}]}, 7]});
        add_response_kinds(&mut version, "resources");
        let subresources = json!([{"responseKind": no_kind()}, {"responseKind": kind}]);
        let wanted = json!([{"responseKind": no_kind(), "subresources": subresources}, 7]);
        assert_eq!(version["resources"], wanted);
    }
}
