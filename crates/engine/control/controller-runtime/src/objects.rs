//! Typed objects, written through the API as one of upstream's controllers, fenced by the term.

use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::client::{Client, JSON, MERGE_PATCH, STRATEGIC_PATCH, segment};
use crate::error::ControlError;
use crate::kinds::{Key, Kind};

/// What becomes of the dependents of an object that is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// They go after it.
    Background,
    /// They go before it.
    Foreground,
    /// They stay.
    Orphan,
}

/// How an object is deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delete<'a> {
    /// Only if it still has this uid.
    pub uid: Option<&'a str>,
    /// Only if it still has this resourceVersion.
    pub resource_version: Option<&'a str>,
    /// Seconds that it has to end; `None` leaves that to the object.
    pub grace_s: Option<i64>,
    /// What becomes of its dependents; `None` leaves that to the kind.
    pub propagation: Option<Propagation>,
}

impl Delete<'_> {
    /// The DeleteOptions that say so.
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
pub struct Objects {
    client: Client,
}

impl Objects {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// The client below, for kinds without a type.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates an object where its metadata say.
    pub async fn create<T: Kind>(&self, object: &T) -> Result<T, ControlError> {
        let path = collection::<T>(object.metadata());
        self.exchange(Method::POST, &path, JSON, text(object)?).await
    }

    /// Replaces an object; its resourceVersion guards it if there is one.
    pub async fn replace<T: Kind>(&self, object: &T) -> Result<T, ControlError> {
        let path = path_of::<T>(&Key::of(object), "");
        self.exchange(Method::PUT, &path, JSON, text(object)?).await
    }

    /// Replaces the status of an object.
    pub async fn replace_status<T: Kind>(&self, object: &T) -> Result<T, ControlError> {
        let path = path_of::<T>(&Key::of(object), "/status");
        self.exchange(Method::PUT, &path, JSON, text(object)?).await
    }

    /// The same, for who does not need the outcome.
    pub async fn set_status<T: Kind>(&self, object: &T) -> Result<(), ControlError> {
        let path = path_of::<T>(&Key::of(object), "/status");
        self.client
            .exchange(Method::PUT, &path, JSON, Some(text(object)?))
            .await
            .map(drop)
    }

    /// Changes an object by a JSON merge patch (RFC 7396) of `subresource`, "" for the object itself.
    pub async fn merge<T: Kind>(&self, key: &Key, subresource: &str, patch: &Value) -> Result<T, ControlError> {
        let path = path_below::<T>(key, subresource);
        self.exchange(Method::PATCH, &path, MERGE_PATCH, patch.to_string())
            .await
    }

    /// Changes an object, or a subresource of it, by a strategic merge patch: lists with a key are merged by it.
    pub async fn strategic<T: Kind>(&self, key: &Key, subresource: &str, patch: &Value) -> Result<T, ControlError> {
        let path = path_below::<T>(key, subresource);
        self.exchange(Method::PATCH, &path, STRATEGIC_PATCH, patch.to_string())
            .await
    }

    /// Sends an object of another kind to a subresource: a Binding, an Eviction, a Scale.
    pub async fn post_to<T: Kind>(&self, key: &Key, subresource: &str, sent: &Value) -> Result<Value, ControlError> {
        let path = path_below::<T>(key, subresource);
        self.client.create(&path, sent).await
    }

    /// Reads an object from the API and not from the cache.
    pub async fn get<T: Kind>(&self, key: &Key) -> Result<Option<T>, ControlError> {
        let path = path_of::<T>(key, "");
        match self.client.exchange(Method::GET, &path, JSON, None).await {
            Ok(found) => read(&path, &found).map(Some),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes an object. One that is gone is no error.
    pub async fn delete<T: Kind>(&self, key: &Key, how: &Delete<'_>) -> Result<(), ControlError> {
        self.client.delete_how(&path_of::<T>(key, ""), how).await
    }

    async fn exchange<T: Kind>(
        &self,
        method: Method,
        path: &str,
        content_type: &'static str,
        sent: String,
    ) -> Result<T, ControlError> {
        let answer = self.client.exchange(method, path, content_type, Some(sent)).await?;
        read(path, &answer)
    }
}

fn read<T: Kind>(path: &str, answer: &[u8]) -> Result<T, ControlError> {
    T::from_json(answer).map_err(|source| ControlError::Unreadable {
        key: path.to_owned(),
        source,
    })
}

fn text<T: Kind>(object: &T) -> Result<String, ControlError> {
    object.to_json().map_err(|error| ControlError::Unfit {
        what: format!("{} {} cannot be written as JSON: {error}", T::KIND, Key::of(object)),
    })
}

fn base<T: Kind>(namespace: &str) -> String {
    let root = if T::GROUP.is_empty() { "/api" } else { "/apis" };
    let plural = T::URL_PATH_SEGMENT;
    if namespace.is_empty() {
        format!("{root}/{}/{plural}", T::API_VERSION)
    } else {
        format!("{root}/{}/namespaces/{}/{plural}", T::API_VERSION, segment(namespace))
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

/// The path of an object in the API, with what is below it.
pub fn path_of<T: Kind>(key: &Key, below: &str) -> String {
    format!("{}/{}{below}", base::<T>(&key.namespace), segment(&key.name))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use k8s_openapi::api::core::v1::Node;

    use super::*;

    #[test]
    fn paths_are_those_of_the_api() {
        let path = path_of::<ReplicaSet>(&Key::new("ns", "a"), "/status");
        assert_eq!(path, "/apis/apps/v1/namespaces/ns/replicasets/a/status");
        assert_eq!(path_of::<Node>(&Key::new("", "n"), ""), "/api/v1/nodes/n");
    }
}
