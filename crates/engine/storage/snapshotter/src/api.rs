//! The kinds of the snapshot API, upstream's finalizers and annotations, and guarded writes.
//!
//! Specs and statuses stay JSON, and every write is a patch, because a user's CRDs may have more fields than ours.

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Kind, TypedClient, times};
use engenho_volume_api::Volume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) const GROUP: &str = "snapshot.storage.k8s.io";
pub(crate) const API_VERSION: &str = "snapshot.storage.k8s.io/v1";
pub(crate) const CLAIM_FINALIZER: &str = "snapshot.storage.kubernetes.io/pvc-as-source-protection";
pub(crate) const CONTENT_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
pub(crate) const SOURCE_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshot-as-source-protection";
pub(crate) const BOUND_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection";
/// Annotation of a content whose VolumeSnapshot has released it.
pub(crate) const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";
pub(crate) const IS_DEFAULT: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// Name of the VolumeSnapshotClass that engenho creates.
pub(crate) const BUILT_IN_CLASS: &str = "engenho";
/// Storage key prefix of Volumes.
pub(crate) const VOLUMES: &str = storage_key::VOLUMES;

macro_rules! kind {
    ($name:ident, $($rest:tt)*) => {
        kind!($name in (GROUP, "v1", API_VERSION), $($rest)*);
    };
    (
        $name:ident in ($group:expr, $version:expr, $api_version:expr),
        $kind:literal, $plural:literal, $scope:ty, [$($field:ident),*] $(, $index:ident)?
    ) => {
        #[derive(Debug, Clone, Default, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub(crate) struct $name {
            pub metadata: ObjectMeta,
            $(pub $field: Value,)*
        }

        impl Resource for $name {
            const API_VERSION: &'static str = $api_version;
            const GROUP: &'static str = $group;
            const KIND: &'static str = $kind;
            const VERSION: &'static str = $version;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl Metadata for $name {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl Kind for $name {
            $(fn index_value(&self) -> Option<&str> {
                self.$index()
            })?

            fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
                let mut object: Self = serde_json::from_slice(bytes)?;
                object.metadata.managed_fields = None;
                Ok(object)
            }

            fn to_json(&self) -> serde_json::Result<String> {
                let mut object = serde_json::to_value(self)?;
                (object["apiVersion"], object["kind"]) = (Self::API_VERSION.into(), $kind.into());
                Ok(object.to_string())
            }
        }
    };
}

kind!(
    Snapshot,
    "VolumeSnapshot",
    "volumesnapshots",
    NamespaceResourceScope,
    [spec, status],
    claim_name
);
kind!(
    Content,
    "VolumeSnapshotContent",
    "volumesnapshotcontents",
    ClusterResourceScope,
    [spec, status],
    volume_name
);
kind!(
    Class,
    "VolumeSnapshotClass",
    "volumesnapshotclasses",
    ClusterResourceScope,
    [driver, deletion_policy]
);
kind!(
    Schedule in (Volume::GROUP, Volume::VERSION, Volume::API_VERSION),
    "SnapshotSchedule",
    "snapshotschedules",
    NamespaceResourceScope,
    [spec, status]
);

impl Snapshot {
    pub(crate) fn claim_name(&self) -> Option<&str> {
        self.spec["source"]["persistentVolumeClaimName"].as_str()
    }

    pub(crate) fn claim_key(&self) -> Option<Key> {
        Some(Key::new(self.metadata.namespace.as_deref()?, self.claim_name()?))
    }

    /// Returns the key of the content, which need not exist. It never depends on the status.
    pub(crate) fn content_key(&self) -> Key {
        let dynamic = format!("snapcontent-{}", self.metadata.uid.as_deref().unwrap_or_default());
        Key::new(
            "",
            self.spec["source"]["volumeSnapshotContentName"]
                .as_str()
                .unwrap_or(&dynamic),
        )
    }
}

impl Content {
    pub(crate) fn is_ours(&self) -> bool {
        engenho_volume_api::is_ours(text(&self.spec["driver"]))
    }

    pub(crate) fn deletes_data(&self) -> bool {
        self.spec["deletionPolicy"] == "Delete"
    }

    /// Returns the handle of a pre-provisioned snapshot.
    pub(crate) fn given_handle(&self) -> Option<&str> {
        self.spec["source"]["snapshotHandle"].as_str()
    }

    pub(crate) fn volume_name(&self) -> Option<&str> {
        self.spec["source"]["volumeHandle"]
            .as_str()
            .or_else(|| self.given_handle()?.split('/').next())
    }

    pub(crate) fn snapshot_key(&self) -> Key {
        let reference = &self.spec["volumeSnapshotRef"];
        Key::new(text(&reference["namespace"]), text(&reference["name"]))
    }

    /// Returns the UID of the bound VolumeSnapshot, or "".
    pub(crate) fn snapshot_uid(&self) -> &str {
        text(&self.spec["volumeSnapshotRef"]["uid"])
    }

    pub(crate) fn is_bound_to(&self, snapshot: &Snapshot) -> bool {
        self.snapshot_key() == Key::of(snapshot) && snapshot.metadata.uid.as_deref() == Some(self.snapshot_uid())
    }
}

impl Class {
    pub(crate) fn is_ours(&self) -> bool {
        engenho_volume_api::is_ours(text(&self.driver))
    }
}

/// The reason and the message of a Warning Event. The message also goes into `status.error`.
#[derive(Debug)]
pub(crate) struct Failure(pub &'static str, pub String);

impl Failure {
    /// Stores the failure in the object's status and records its Event, unless the status already has it.
    pub(crate) async fn report<T: Kind>(
        self,
        context: &ControllerContext,
        component: &'static str,
        object: &T,
        status: &Value,
    ) -> Result<(), ControlError> {
        let Self(reason, message) = self;
        if status["error"]["message"] != message {
            let error = json!({"message": message, "time": times::typed(context.now_unix_ms())});
            let wanted = json!({"readyToUse": false, "error": error});
            set_status(&context.privileged_client(component), object, status, wanted).await?;
            context.privileged_recorder(component).warning(object, reason, message);
        }
        Ok(())
    }
}

pub(crate) fn has_finalizer(metadata: &ObjectMeta, name: &str) -> bool {
    metadata.finalizers.iter().flatten().any(|held| held == name)
}

/// Applies a merge patch, unless the object has changed since it was read.
pub(crate) async fn patch<T: Kind>(
    client: &TypedClient,
    object: &T,
    subresource: &str,
    mut patch: Value,
) -> Result<T, ControlError> {
    patch["metadata"]["resourceVersion"] = json!(object.metadata().resource_version);
    client.merge(&Key::of(object), subresource, &patch).await
}

/// Writes the fields of `wanted` if one differs from `status`. A null removes its field.
pub(crate) async fn set_status<T: Kind>(
    client: &TypedClient,
    object: &T,
    status: &Value,
    wanted: Value,
) -> Result<(), ControlError> {
    if wanted
        .as_object()
        .into_iter()
        .flatten()
        .any(|(field, value)| status[field] != *value)
    {
        patch(client, object, "status", json!({"status": wanted})).await?;
    }
    Ok(())
}

/// Adds a finalizer if it is missing, and returns the current object.
pub(crate) async fn protect<T: Kind>(client: &TypedClient, object: &T, name: &str) -> Result<T, ControlError> {
    if has_finalizer(object.metadata(), name) {
        return Ok(object.clone());
    }
    let mut finalizers = object.metadata().finalizers.clone().unwrap_or_default();
    finalizers.push(name.to_owned());
    patch(client, object, "", json!({"metadata": {"finalizers": finalizers}})).await
}

/// Removes finalizers.
pub(crate) async fn release<T: Kind>(client: &TypedClient, object: &T, names: &[&str]) -> Result<(), ControlError> {
    if names.iter().any(|name| has_finalizer(object.metadata(), name)) {
        let mut finalizers = object.metadata().finalizers.clone().unwrap_or_default();
        finalizers.retain(|held| !names.contains(&held.as_str()));
        patch(client, object, "", json!({"metadata": {"finalizers": finalizers}})).await?;
    }
    Ok(())
}
