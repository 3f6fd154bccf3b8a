//! The snapshots that were deleted with their namespace. They share the fate of their claim's data.

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, Key};
use engenho_volume_api::{DRIVER, SnapshotState, Volume};
use engenho_volumes::storage::{is_terminating, remove_annotation};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use serde_json::{Value, json};

use super::keep;
use crate::cluster::{Cluster, claim_of_volume, named};

const API_VERSION: &str = "snapshot.storage.k8s.io/v1";

/// Returns whether a PersistentVolume is about to get a DeletedClaim.
pub(super) fn will_be_kept(cluster: &Cluster, volume: &PersistentVolume) -> bool {
    let is_doomed = claim_of_volume(&cluster.cache, volume).is_none_or(|claim| {
        let namespace = cluster.cache.get::<Namespace>(&named(&Key::of(&*claim).namespace));
        namespace.is_none_or(|namespace| is_terminating(&namespace.metadata))
    });
    is_doomed && keep::policy(volume) == "Delete" && keep::period_ms(cluster, volume) > 0
}

/// Returns the VolumeSnapshotContents that are not being deleted.
fn contents(cluster: &Cluster) -> Result<Vec<Value>, ControlError> {
    let prefix = [storage_key::SNAPSHOT_GROUP, "volumesnapshotcontents/"].concat();
    let mut all = cluster.objects.client().stored(&prefix)?;
    all.retain(|content| content["metadata"]["deletionTimestamp"].is_null());
    Ok(all)
}

fn content_of<'a>(contents: &'a [Value], handle: &str) -> Option<&'a Value> {
    let mut all = contents.iter();
    all.find(|content| content["spec"]["source"]["snapshotHandle"] == handle)
}

/// Removes a Volume's list of kept snapshots, and the requests of those that have no content again.
pub(super) fn release(cluster: &Cluster, volume: &mut Volume) -> Result<(), ControlError> {
    let kept = volume.kept_snapshots();
    if !kept.is_empty() {
        let contents = contents(cluster)?;
        for id in kept.keys() {
            if content_of(&contents, &format!("{}/{id}", volume.name())).is_none() {
                volume.spec.snapshots.remove(id);
            }
        }
    }
    remove_annotation(&mut volume.metadata, Volume::KEPT_SNAPSHOTS_ANNOTATION);
    Ok(())
}

/// Creates a content and a VolumeSnapshot in `namespace` for each kept snapshot that a node still has.
pub(super) async fn restore(cluster: &Cluster, volume: &Volume, namespace: &str) -> Result<(), ControlError> {
    let client = cluster.objects.client();
    let contents = contents(cluster)?;
    let exists = |name: &str| {
        let key = format!("{}volumesnapshots/{namespace}/{name}", storage_key::SNAPSHOT_GROUP);
        client.revision_of(&key).is_some()
    };
    for (id, kept) in volume.kept_snapshots() {
        if !matches!(volume.snapshot_state(&id), SnapshotState::Ready { .. }) {
            continue;
        }
        let handle = format!("{}/{id}", volume.name());
        let content = match content_of(&contents, &handle) {
            Some(content) => content.clone(),
            None => {
                // Git may have created a snapshot of the empty claim under the same name.
                let names = [kept.name.clone(), format!("{:.243}-undeleted", kept.name)];
                let name = names.into_iter().find(|name| !exists(name)).unwrap_or(id);
                let content = json!({
                    "apiVersion": API_VERSION, "kind": "VolumeSnapshotContent",
                    "metadata": {"generateName": "snapcontent-undeleted-"},
                    "spec": {
                        "driver": DRIVER, "deletionPolicy": "Delete", "source": {"snapshotHandle": handle},
                        "sourceVolumeMode": if volume.spec.fs_type.is_some() { "Filesystem" } else { "Block" },
                        "volumeSnapshotRef": {"namespace": namespace, "name": name},
                    },
                });
                let path = format!("/apis/{API_VERSION}/volumesnapshotcontents");
                client.create(&path, &content).await?
            }
        };
        let reserved = &content["spec"]["volumeSnapshotRef"];
        let name = reserved["name"].as_str().unwrap_or_default();
        if reserved["namespace"] == namespace && !exists(name) {
            let snapshot = json!({
                "apiVersion": API_VERSION, "kind": "VolumeSnapshot",
                "metadata": {"name": name, "labels": kept.labels},
                "spec": {"source": {"volumeSnapshotContentName": content["metadata"]["name"]}},
            });
            let path = format!("/apis/{API_VERSION}/namespaces/{namespace}/volumesnapshots");
            client.create(&path, &snapshot).await?;
        }
    }
    Ok(())
}
