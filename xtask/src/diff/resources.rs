//! The writable resources, from kube-apiserver's discovery.

use engenho_harness::ApiClient;
use serde::Deserialize;
use serde_json::Value;

/// Subresources that stream or proxy. They store nothing.
const CONNECT: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

/// A resource or subresource in one API version.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Resource {
    /// The plural, or the name of the subresource.
    pub name: String,
    pub kind: String,
    pub namespaced: bool,
    verbs: Vec<String>,
    #[serde(default)]
    pub group: String,
    #[serde(default)]
    version: String,
    #[serde(skip)]
    pub subresources: Vec<Resource>,
}

impl Resource {
    /// Returns the `apiVersion` of the resource's objects.
    pub(crate) fn api_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
            .trim_start_matches('/')
            .to_owned()
    }

    /// Returns an identifier such as `apps/v1/Deployment`.
    pub(crate) fn id(&self) -> String {
        format!("{}/{}", self.api_version(), self.kind)
    }

    /// Returns whether the object is of this kind and version.
    pub(crate) fn holds(&self, object: &Value) -> bool {
        object["kind"] == self.kind && object["apiVersion"] == self.api_version()
    }

    /// Returns whether the resource supports `verb`.
    pub(crate) fn allows(&self, verb: &str) -> bool {
        self.verbs.iter().any(|allowed| allowed == verb)
    }

    /// Returns the subresource called `name`.
    pub(crate) fn subresource(&self, name: &str) -> Option<&Resource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    /// Returns the URL path of the resource's API version.
    pub(crate) fn root(&self) -> String {
        root(&self.api_version())
    }

    /// Returns the URL path of the collection. `namespace` is ignored for a cluster-scoped resource.
    pub(crate) fn collection(&self, namespace: &str) -> String {
        match self.namespaced {
            true => format!("{}/namespaces/{namespace}/{}", self.root(), self.name),
            false => format!("{}/{}", self.root(), self.name),
        }
    }
}

fn root(api_version: &str) -> String {
    match api_version.contains('/') {
        true => format!("/apis/{api_version}"),
        false => format!("/api/{api_version}"),
    }
}

/// Lists the resources that can be created, in all API versions.
pub(crate) async fn discover(client: &ApiClient) -> anyhow::Result<Vec<Resource>> {
    let groups = client.get("/apis").await?.want(200)?.json()?;
    let groups = groups["groups"].as_array().into_iter().flatten();
    let versions = groups.flat_map(|group| group["versions"].as_array().into_iter().flatten());
    let mut found = Vec::new();
    for version in ["v1"]
        .into_iter()
        .chain(versions.filter_map(|version| version["groupVersion"].as_str()))
    {
        found.extend(of_version(client, version).await?);
    }
    found.sort_by_key(Resource::id);
    Ok(found)
}

/// Lists the resources of one API version that can be created. Empty if the version is not served.
pub(crate) async fn of_version(client: &ApiClient, api_version: &str) -> anyhow::Result<Vec<Resource>> {
    let reply = client.get(&root(api_version)).await?;
    if reply.status == 404 {
        return Ok(Vec::new());
    }
    let mut listed: Vec<Resource> = serde_json::from_value(reply.want(200)?.json()?["resources"].take())?;
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let mut found: Vec<Resource> = Vec::new();
    for mut resource in listed {
        if resource.version.is_empty() {
            (resource.group, resource.version) = (group.to_owned(), version.to_owned());
        }
        let name = resource.name.clone();
        match name.split_once('/') {
            None if resource.allows("create") => found.push(resource),
            Some((plural, name)) if !CONNECT.contains(&name) => {
                resource.name = name.to_owned();
                if let Some(parent) = found.iter_mut().find(|parent| parent.name == plural) {
                    parent.subresources.push(resource);
                }
            }
            _ => {}
        }
    }
    Ok(found)
}
