//! Typed requests for one resource. Each method only encodes and decodes, because it is compiled for every kind.

use bytes::Bytes;
use engenho_features::KubernetesVersion;
use http::Method;
use k8s_openapi::Resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::{Client, Payload};
use crate::collection::{Collection, Consistency, Selector};
use crate::error::{Error, Result};
use crate::informer::{Subscription, Watch};
use crate::typed::{Kind, ObjectMeta};

pub(crate) type Decode<T> = fn(&[u8]) -> serde_json::Result<T>;

const STATUS: Option<&str> = Some("status");

/// Returns the options that delete only the object with this UID, and never a later one of its name.
pub fn only_uid(uid: Option<String>) -> DeleteOptions {
    DeleteOptions {
        preconditions: Some(Preconditions {
            uid,
            resource_version: None,
        }),
        ..DeleteOptions::default()
    }
}

/// A change to an object.
#[derive(Debug, Clone, Copy)]
pub enum Patch<'a> {
    /// A JSON merge patch (RFC 7396).
    Merge(&'a Value),
    /// A strategic merge patch.
    Strategic(&'a Value),
    /// A JSON patch (RFC 6902).
    Json(&'a Value),
    /// Server-side apply that forces conflicts. It needs [`Api::managed_by`].
    Apply(&'a Value),
}

impl Patch<'_> {
    fn payload(self) -> Payload {
        match self {
            Self::Merge(patch) => Payload::Merge(patch.to_string()),
            Self::Strategic(patch) => Payload::Strategic(patch.to_string()),
            Self::Json(patch) => Payload::JsonPatch(patch.to_string()),
            Self::Apply(object) => Payload::Apply(object.to_string()),
        }
    }
}

impl Client {
    /// Returns the objects of a cluster-scoped kind, or those of all namespaces.
    pub fn all<T: Kind>(&self) -> Api<T> {
        self.namespaced("")
    }

    /// Returns the objects in a namespace. They are decoded without their `managedFields`.
    pub fn namespaced<T: Kind>(&self, namespace: &str) -> Api<T> {
        Api {
            collection: self.collection(Collection::path_of(T::API_VERSION, T::URL_PATH_SEGMENT, namespace)),
            decode: T::from_json,
            encode: T::to_json,
        }
    }

    /// Like [`namespaced`](Self::namespaced), for a kind that a Kubernetes version may serve only as beta.
    pub fn gated<T: Kind>(&self, kubernetes: KubernetesVersion, namespace: &str) -> Api<T> {
        match crate::typed::beta::served_instead::<T>(kubernetes) {
            None => self.namespaced(namespace),
            Some(api_version) => Api {
                collection: self.collection(Collection::path_of(&api_version, T::URL_PATH_SEGMENT, namespace)),
                decode: T::from_json,
                encode: crate::typed::beta::to_json,
            },
        }
    }

    /// Returns the objects of a custom resource. The namespace is empty for all of them.
    pub fn custom<T: Resource + Serialize + DeserializeOwned>(&self, namespace: &str) -> Api<T> {
        self.with_serde(Collection::path_of(T::API_VERSION, T::URL_PATH_SEGMENT, namespace))
    }

    /// Returns the objects of the collection at `path`, for a kind without a Rust type.
    pub fn dynamic(&self, path: &str) -> Api<Value> {
        self.with_serde(path.to_owned())
    }

    fn with_serde<T: Serialize + DeserializeOwned>(&self, path: String) -> Api<T> {
        Api {
            collection: self.collection(path),
            decode: |json| serde_json::from_slice(json),
            encode: |object| serde_json::to_string(object),
        }
    }

    pub(crate) fn collection(&self, path: String) -> Collection {
        Collection {
            client: self.clone(),
            path,
            manager: None,
            consistency: Consistency::Current,
        }
    }
}

/// The objects of one kind, in one namespace or in all.
#[derive(Debug)]
pub struct Api<T> {
    collection: Collection,
    decode: Decode<T>,
    encode: fn(&T) -> serde_json::Result<String>,
}

impl<T> Clone for Api<T> {
    fn clone(&self) -> Self {
        Self {
            collection: self.collection.clone(),
            decode: self.decode,
            encode: self.encode,
        }
    }
}

impl<T> Api<T> {
    /// Sets the field manager of writes.
    #[must_use]
    pub fn managed_by(mut self, manager: &str) -> Self {
        self.collection.manager = Some(manager.to_owned());
        self
    }

    /// Lets gets and lists return a replica's last known state while there is no quorum. Without this, they fail then.
    ///
    /// It is for what must go on without a quorum, such as the start of a pod. Never destroy data on such a read.
    #[must_use]
    pub fn or_stale(mut self) -> Self {
        self.collection.consistency = Consistency::OrStale;
        self
    }

    /// Returns the path of an object, for [`Client::request`].
    pub fn path(&self, name: &str) -> Result<String> {
        self.collection.object(name)
    }

    /// Reads an object.
    pub async fn get(&self, name: &str) -> Result<T> {
        self.read(self.collection.get(name).await)
    }

    /// Reads an object, or returns `None` if it does not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<T>> {
        match self.collection.get(name).await {
            Err(error) if error.is_not_found() => Ok(None),
            response => self.read(response).map(Some),
        }
    }

    /// Lists objects. Fails if one cannot be decoded, so that the caller does not take it for absent.
    pub async fn list(&self, selector: &Selector) -> Result<Vec<T>> {
        read_all(&self.collection.list(selector, &[]).await?.items, self.decode)
    }

    /// Lists objects, and decodes only their metadata.
    pub async fn list_metadata(&self, selector: &Selector) -> Result<Vec<ObjectMeta>> {
        let page = self.collection.list(selector, &[]).await?;
        read_all(&page.items, crate::typed::metadata)
    }

    /// Lists the metadata of at most `limit` objects from the continue token on, which is empty at first. Also returns
    /// the next token, unless the list is complete.
    pub async fn metadata_page(&self, limit: u32, token: &str) -> Result<(Vec<ObjectMeta>, Option<String>)> {
        let (items, next) = self.collection.metadata_page(limit, token).await?;
        Ok((read_all(&items, crate::typed::metadata)?, next))
    }

    /// Creates an object.
    pub async fn create(&self, object: &T) -> Result<T> {
        let payload = self.payload(object)?;
        self.read(self.collection.write(Method::POST, None, None, payload).await)
    }

    /// Replaces an object. Its resourceVersion, if set, is a precondition.
    pub async fn replace(&self, name: &str, object: &T) -> Result<T> {
        let payload = self.payload(object)?;
        self.read(self.collection.write(Method::PUT, Some(name), None, payload).await)
    }

    /// Replaces the status of an object.
    pub async fn replace_status(&self, name: &str, object: &T) -> Result<T> {
        let payload = self.payload(object)?;
        self.read(self.collection.write(Method::PUT, Some(name), STATUS, payload).await)
    }

    /// Patches an object.
    pub async fn patch(&self, name: &str, patch: Patch<'_>) -> Result<T> {
        let payload = patch.payload();
        self.read(self.collection.write(Method::PATCH, Some(name), None, payload).await)
    }

    /// Patches the status of an object.
    pub async fn patch_status(&self, name: &str, patch: Patch<'_>) -> Result<T> {
        let payload = patch.payload();
        self.read(self.collection.write(Method::PATCH, Some(name), STATUS, payload).await)
    }

    /// Posts to a subresource of an object, such as a ServiceAccount's `token`.
    pub async fn create_subresource<S: Kind>(&self, name: &str, subresource: &str, object: &S) -> Result<S> {
        let payload = Payload::Json(object.to_json().map_err(Error::Encode)?);
        let request = self
            .collection
            .write(Method::POST, Some(name), Some(subresource), payload);
        S::from_json(&request.await?).map_err(Error::Decode)
    }

    /// Deletes an object. NotFound is an error.
    pub async fn delete(&self, name: &str, options: &DeleteOptions) -> Result<()> {
        self.collection.delete(name, options).await.map(drop)
    }

    /// Deletes the selected objects.
    pub async fn delete_all(&self, selector: &Selector) -> Result<()> {
        let path = self.collection.query(selector, &[]);
        let request = self.collection.client.request(Method::DELETE, &path, None);
        request.await.map(drop)
    }

    /// Subscribes to an informer, and starts it if it has no subscriber yet.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn watch(&self, watch: Watch) -> Subscription<T>
    where
        T: Send + Sync + 'static,
    {
        Subscription::new(&self.collection, watch, self.decode)
    }

    fn payload(&self, object: &T) -> Result<Payload> {
        (self.encode)(object).map(Payload::Json).map_err(Error::Encode)
    }

    fn read(&self, response: Result<Bytes>) -> Result<T> {
        (self.decode)(&response?).map_err(Error::Decode)
    }
}

fn read_all<T>(items: &[Bytes], decode: Decode<T>) -> Result<Vec<T>> {
    let mut objects = Vec::with_capacity(items.len());
    for item in items {
        objects.push(decode(item).map_err(Error::Decode)?);
    }
    Ok(objects)
}
