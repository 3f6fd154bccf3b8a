//! The built-in kinds that have a codec, object keys, and controller owner references.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenReview};
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, ClusterTrustBundle, PodCertificateRequest};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController,
    ResourceQuota, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPAddress, NetworkPolicy, ServiceCIDR};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::{Metadata, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A kind that typed clients and informers can read and write.
pub trait Kind:
    Resource + Metadata<Ty = ObjectMeta> + Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static
{
    /// Returns the value of the kind's field index: a Pod's node name, or an EndpointSlice's Service name.
    fn index_value(&self) -> Option<&str> {
        None
    }

    /// Decodes an object without its `managedFields`. No controller reads them, and an update that omits them leaves
    /// them unchanged.
    fn from_json(bytes: &[u8]) -> serde_json::Result<Self>;

    /// Decodes an object as it is: nothing is repaired or dropped, and a value of the wrong type is an error.
    fn from_exact_json(bytes: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(bytes)
    }

    /// Like [`from_json`](Self::from_json), for an object that stays in memory. Unchanged parts may be copied from the
    /// previous version, which is given with its JSON.
    fn from_update(bytes: &[u8], _before: Option<(&[u8], &Self)>) -> serde_json::Result<Self> {
        // Decoding leaves spare capacity in every list, and a clone has none. Some items take a kilobyte each.
        Ok(Self::from_json(bytes)?.clone())
    }

    /// Encodes the object as JSON.
    fn to_json(&self) -> serde_json::Result<String>;
}

// The JSON codec is most of a kind's code. These non-generic methods compile it once here, not in each crate that uses
// the kind.
macro_rules! codec {
    () => {
        #[inline(never)]
        fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
            crate::typed::from_slice(&crate::typed::without_managed_fields(bytes))
        }

        #[inline(never)]
        fn from_exact_json(bytes: &[u8]) -> serde_json::Result<Self> {
            serde_json::from_slice(bytes)
        }

        #[inline(never)]
        fn to_json(&self) -> serde_json::Result<String> {
            serde_json::to_string(self)
        }
    };
}

macro_rules! kinds {
    ($($kind:ty),* $(,)?) => { $(impl Kind for $kind { codec!(); })* };
}

kinds!(
    CSIDriver,
    CSINode,
    CSIStorageCapacity,
    CertificateSigningRequest,
    ClusterRole,
    ClusterRoleBinding,
    ClusterTrustBundle,
    ConfigMap,
    ControllerRevision,
    CronJob,
    DaemonSet,
    Deployment,
    DeviceClass,
    DeviceTaintRule,
    Endpoints,
    Event,
    HorizontalPodAutoscaler,
    IPAddress,
    Job,
    Lease,
    Namespace,
    NetworkPolicy,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    PodCertificateRequest,
    PodDisruptionBudget,
    ReplicaSet,
    ReplicationController,
    ResourceClaim,
    ResourceClaimTemplate,
    ResourceQuota,
    ResourceSlice,
    RuntimeClass,
    Secret,
    Service,
    ServiceAccount,
    ServiceCIDR,
    StatefulSet,
    StorageClass,
    SubjectAccessReview,
    TokenRequest,
    TokenReview,
    VolumeAttachment,
    VolumeAttributesClass,
);

impl Kind for Pod {
    codec!();

    fn from_update(bytes: &[u8], before: Option<(&[u8], &Self)>) -> serde_json::Result<Self> {
        crate::typed::pod_codec::decode(bytes, before)
    }

    fn index_value(&self) -> Option<&str> {
        self.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
    }
}

impl Kind for EndpointSlice {
    codec!();

    fn index_value(&self) -> Option<&str> {
        self.metadata
            .labels
            .as_ref()?
            .get("kubernetes.io/service-name")
            .map(String::as_str)
    }
}

/// Namespace and name of an object. The namespace is empty for cluster-scoped kinds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Namespace, or "".
    pub namespace: Arc<str>,
    /// Name.
    pub name: Arc<str>,
}

impl Key {
    /// Creates a key.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Returns the key of an object.
    pub fn of<T: Kind>(object: &T) -> Self {
        Self::of_metadata(object.metadata())
    }

    /// Returns the key of the object with this metadata.
    pub fn of_metadata(metadata: &ObjectMeta) -> Self {
        Self::new(
            metadata.namespace.as_deref().unwrap_or_default(),
            metadata.name.as_deref().unwrap_or_default(),
        )
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// Returns the owner reference with `controller: true`, like `metav1.GetControllerOf`.
pub fn controller_of(metadata: &ObjectMeta) -> Option<&OwnerReference> {
    let owners = metadata.owner_references.as_deref().unwrap_or_default();
    owners.iter().find(|owner| owner.controller == Some(true))
}

/// Builds a controller owner reference to `owner`, like `metav1.NewControllerRef`.
pub fn controller_reference<T: Kind>(owner: &T) -> OwnerReference {
    let metadata = owner.metadata();
    OwnerReference {
        api_version: T::API_VERSION.to_owned(),
        kind: T::KIND.to_owned(),
        name: metadata.name.clone().unwrap_or_default(),
        uid: metadata.uid.clone().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}
