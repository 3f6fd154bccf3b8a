//! Volume as a kind of the informer cache and the typed client.

use std::ops::{Deref, DerefMut};

use engenho_controller_runtime::Kind;
use engenho_volume_api::Volume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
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
