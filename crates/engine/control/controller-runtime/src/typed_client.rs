//! Typed API client. It acts as one of upstream's controllers and is fenced by the leader term.

use engenho_client::Payload;
use engenho_client::typed::beta;
use engenho_features::Features;
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::client::{Client, segment, unreadable};
use crate::error::ControlError;
use crate::kinds::{Key, Kind};

/// Deletion propagation policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are deleted after the owner.
    Background,
    /// Dependents are deleted before the owner.
    Foreground,
    /// Dependents are orphaned.
    Orphan,
}

/// Options of a delete request (`DeleteOptions`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delete<'a> {
    /// UID precondition.
    pub uid: Option<&'a str>,
    /// resourceVersion precondition.
    pub resource_version: Option<&'a str>,
    /// Grace period in seconds; `None` uses the object's default.
    pub grace_s: Option<i64>,
    /// Propagation policy; `None` uses the kind's default.
    pub propagation: Option<Propagation>,
}

impl Delete<'_> {
    /// Returns the `DeleteOptions` request body.
    pub(crate) fn options(&self) -> Value {
        let mut options = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
        if let Some(uid) = self.uid {
            options["preconditions"]["uid"] = uid.into();
        }
        if let Some(version) = self.resource_version {
            options["preconditions"]["resourceVersion"] = version.into();
        }
        if let Some(grace_s) = self.grace_s {
            options["gracePeriodSeconds"] = grace_s.into();
        }
        if let Some(propagation) = self.propagation {
            options["propagationPolicy"] = format!("{propagation:?}").into();
        }
        options
    }
}

/// A typed client. Cheap to clone.
#[derive(Clone)]
pub struct TypedClient {
    client: Client,
}

impl TypedClient {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Returns the underlying untyped client, for kinds without a Rust type.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the API server's Kubernetes version and feature gates.
    pub fn features(&self) -> Features {
        self.client.features()
    }

    /// Creates an object in the namespace given by its metadata.
    pub async fn create<T: Kind>(&self, object: &T) -> Result<T, ControlError> {
        let path = self.served::<T>(collection::<T>(object.metadata()));
        self.exchange(Method::POST, &path, self.json_of(object)?).await
    }

    /// Like [`create`](Self::create), but decodes only the metadata of the response.
    pub async fn create_for_metadata<T: Kind>(&self, object: &T) -> Result<ObjectMeta, ControlError> {
        let path = self.served::<T>(collection::<T>(object.metadata()));
        let response = self
            .client
            .exchange(Method::POST, &path, Some(self.json_of(object)?))
            .await?;
        engenho_client::typed::metadata(&response).map_err(unreadable(&path))
    }

    /// Replaces an object. Its resourceVersion, if set, is a precondition.
    pub async fn replace<T: Kind>(&self, object: &T) -> Result<T, ControlError> {
        let path = self.served::<T>(path_of::<T>(&Key::of(object), ""));
        self.exchange(Method::PUT, &path, self.json_of(object)?).await
    }

    /// Replaces the status of an object.
    pub async fn replace_status<T: Kind>(&self, object: &T) -> Result<T, ControlError> {
        let path = self.served::<T>(path_of::<T>(&Key::of(object), "/status"));
        self.exchange(Method::PUT, &path, self.json_of(object)?).await
    }

    /// Like [`replace_status`](Self::replace_status), but does not decode the response.
    pub async fn set_status<T: Kind>(&self, object: &T) -> Result<(), ControlError> {
        let path = self.served::<T>(path_of::<T>(&Key::of(object), "/status"));
        self.client
            .exchange(Method::PUT, &path, Some(self.json_of(object)?))
            .await
            .map(drop)
    }

    /// Applies a JSON merge patch (RFC 7396) to `subresource`, or to the object itself if `subresource` is empty.
    pub async fn merge<T: Kind>(&self, key: &Key, subresource: &str, patch: &Value) -> Result<T, ControlError> {
        let path = self.served::<T>(path_below::<T>(key, subresource));
        self.exchange(Method::PATCH, &path, Payload::Merge(patch.to_string()))
            .await
    }

    /// Applies a strategic merge patch to an object or its subresource. Lists with a merge key are merged by that key.
    pub async fn strategic<T: Kind>(&self, key: &Key, subresource: &str, patch: &Value) -> Result<T, ControlError> {
        let path = self.served::<T>(path_below::<T>(key, subresource));
        self.exchange(Method::PATCH, &path, Payload::Strategic(patch.to_string()))
            .await
    }

    /// POSTs an object of another kind, such as a Binding or an Eviction, to a subresource.
    pub async fn post_to<T: Kind>(&self, key: &Key, subresource: &str, payload: &Value) -> Result<Value, ControlError> {
        let path = self.served::<T>(path_below::<T>(key, subresource));
        self.client.create(&path, payload).await
    }

    /// Gets an object from the API server, bypassing the cache.
    pub async fn get<T: Kind>(&self, key: &Key) -> Result<Option<T>, ControlError> {
        let path = self.served::<T>(path_of::<T>(key, ""));
        match self.client.exchange(Method::GET, &path, None).await {
            Ok(found) => T::from_json(&found).map(Some).map_err(unreadable(&path)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes an object. NotFound is not an error.
    pub async fn delete<T: Kind>(&self, key: &Key, how: &Delete<'_>) -> Result<(), ControlError> {
        let path = self.served::<T>(path_of::<T>(key, ""));
        self.client.delete_how(&path, how).await
    }

    async fn exchange<T: Kind>(&self, method: Method, path: &str, payload: Payload) -> Result<T, ControlError> {
        let response = self.client.exchange(method, path, Some(payload)).await?;
        T::from_json(&response).map_err(unreadable(path))
    }

    /// Changes a path of `T` to the beta version, if the cluster serves that instead.
    fn served<T: Kind>(&self, path: String) -> String {
        match beta::served_instead::<T>(self.features().version()) {
            Some(api_version) => path.replacen(T::API_VERSION, &api_version, 1),
            None => path,
        }
    }

    fn json_of<T: Kind>(&self, object: &T) -> Result<Payload, ControlError> {
        let json = match beta::served_instead::<T>(self.features().version()) {
            Some(_) => beta::to_json(object),
            None => object.to_json(),
        };
        json.map(Payload::Json).map_err(|error| ControlError::Other {
            what: format!("failed to encode {} {} as JSON: {error}", T::KIND, Key::of(object)),
        })
    }
}

fn base<T: Kind>(namespace: &str) -> String {
    collection_path(T::GROUP, T::API_VERSION, T::URL_PATH_SEGMENT, namespace)
}

fn collection_path(group: &str, api_version: &str, plural: &str, namespace: &str) -> String {
    let root = if group.is_empty() { "/api" } else { "/apis" };
    if namespace.is_empty() {
        format!("{root}/{api_version}/{plural}")
    } else {
        format!("{root}/{api_version}/namespaces/{}/{plural}", segment(namespace))
    }
}

fn path_below<T: Kind>(key: &Key, subresource: &str) -> String {
    if subresource.is_empty() {
        path_of::<T>(key, "")
    } else {
        path_of::<T>(key, &format!("/{subresource}"))
    }
}

fn collection<T: Kind>(metadata: &ObjectMeta) -> String {
    base::<T>(metadata.namespace.as_deref().unwrap_or_default())
}

/// Returns the API path of an object, with `below` appended.
pub fn path_of<T: Kind>(key: &Key, below: &str) -> String {
    format!("{}/{}{below}", base::<T>(&key.namespace), segment(&key.name))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use k8s_openapi::api::core::v1::Node;

    use super::*;

    #[test]
    fn path_of_builds_namespaced_and_cluster_scoped_paths() {
        let path = path_of::<ReplicaSet>(&Key::new("ns", "a"), "/status");
        assert_eq!(path, "/apis/apps/v1/namespaces/ns/replicasets/a/status");
        assert_eq!(path_of::<Node>(&Key::new("", "n"), ""), "/api/v1/nodes/n");
    }
}
