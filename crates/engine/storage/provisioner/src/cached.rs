//! Volume and the other kinds of its group as kinds of the informer cache and the typed client.

use std::fmt::Debug;
use std::ops::{Deref, DerefMut};

use engenho_controller_runtime::Kind;
use engenho_volume_api::Volume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A [`Volume`] that implements [`Kind`]. It is indexed by the Volume that it is still copying a snapshot of.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CachedVolume(pub Volume);

impl Deref for CachedVolume {
    type Target = Volume;

    fn deref(&self) -> &Volume {
        &self.0
    }
}

impl DerefMut for CachedVolume {
    fn deref_mut(&mut self) -> &mut Volume {
        &mut self.0
    }
}

impl Resource for CachedVolume {
    const API_VERSION: &'static str = Volume::API_VERSION;
    const GROUP: &'static str = Volume::GROUP;
    const KIND: &'static str = Volume::KIND;
    const VERSION: &'static str = Volume::VERSION;
    const URL_PATH_SEGMENT: &'static str = Volume::URL_PATH_SEGMENT;
    type Scope = ClusterResourceScope;
}

impl Metadata for CachedVolume {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Kind for CachedVolume {
    fn index_value(&self) -> Option<&str> {
        let source = self.spec.source.as_ref()?.volume.as_deref();
        source.filter(|_| !self.is_populated() && !self.is_deleted())
    }

    fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(&engenho_apiserver::object::without_managed_fields(bytes))
    }

    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}

/// Another kind of the group, so that it implements [`Kind`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Cached<T>(pub T);

impl<T> Deref for Cached<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Cached<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Resource> Resource for Cached<T> {
    const API_VERSION: &'static str = T::API_VERSION;
    const GROUP: &'static str = T::GROUP;
    const KIND: &'static str = T::KIND;
    const VERSION: &'static str = T::VERSION;
    const URL_PATH_SEGMENT: &'static str = T::URL_PATH_SEGMENT;
    type Scope = T::Scope;
}

impl<T: Metadata<Ty = ObjectMeta>> Metadata for Cached<T> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        self.0.metadata()
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        self.0.metadata_mut()
    }
}

impl<T> Kind for Cached<T>
where
    T: Metadata<Ty = ObjectMeta> + Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static,
{
    fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(&engenho_apiserver::object::without_managed_fields(bytes))
    }

    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}
