//! Data sources of claims: VolumeSnapshots, and other claims through a temporary snapshot.

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::Key;
use engenho_volume_api::{SnapshotHandle, SnapshotState, Source, VolumeSpec, is_ours};
use engenho_volumes::storage::{claim_spec, is_terminating, uid};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::Value;

use super::Stop;
use super::plan::check_source;
use crate::cluster::{Cluster, claim_reference, volume_of_claim};

const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

/// The content that a claim asks for. Names are in the claim's namespace.
#[derive(PartialEq)]
pub(super) enum DataSource {
    Empty,
    Snapshot(Key),
    Claim(Key),
    OtherNamespace,
    /// Any other kind, which a volume populator handles.
    Populator,
}

impl DataSource {
    pub(crate) fn of(claim: &PersistentVolumeClaim) -> Self {
        let (spec, own) = (claim_spec(claim), Key::of(claim).namespace);
        let (group, kind, name, namespace) = match (spec.data_source_ref, spec.data_source) {
            (Some(source), _) => (source.api_group, source.kind, source.name, source.namespace),
            (None, Some(source)) => (source.api_group, source.kind, source.name, None),
            (None, None) => return Self::Empty,
        };
        let source = match (group.as_deref().unwrap_or_default(), kind.as_str()) {
            (SNAPSHOT_GROUP, "VolumeSnapshot") => Self::Snapshot(Key::new(&own, &name)),
            ("", "PersistentVolumeClaim") => Self::Claim(Key::new(&own, &name)),
            _ => return Self::Populator,
        };
        match namespace {
            Some(other) if !other.is_empty() && *other != *own => Self::OtherNamespace,
            _ => source,
        }
    }
}

/// Sets the source of a new volume, and returns the nodes that hold it.
pub(super) async fn resolve(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    spec: &mut VolumeSpec,
) -> Result<Vec<String>, Stop> {
    let handle = match DataSource::of(claim) {
        DataSource::Empty => return Ok(Vec::new()),
        DataSource::Snapshot(snapshot) => bound_snapshot(cluster, &snapshot)?,
        DataSource::Claim(source) => clone_snapshot(cluster, claim, spec, &source).await?,
        DataSource::OtherNamespace | DataSource::Populator => {
            return Err(
                "the data source must be a VolumeSnapshot or a claim in the same namespace"
                    .to_owned()
                    .into(),
            );
        }
    };
    let missing = || format!("the snapshot {handle} does not exist");
    let source = cluster.volume(&handle.volume).ok_or_else(missing)?;
    let request = source.spec.snapshots.get(&handle.id).ok_or_else(missing)?;
    match source.snapshot_state(&handle.id) {
        SnapshotState::Ready { size_bytes, nodes } => {
            check_source(spec, &source.spec, size_bytes)?;
            spec.blank = request.blank;
            spec.source = Some(Source {
                volume: Some(handle.volume),
                snapshot: handle.id,
            });
            Ok(nodes)
        }
        SnapshotState::Pending => Err(Stop::Waiting("Waiting for the snapshot of the source".to_owned())),
        SnapshotState::Failed(reason) => Err(format!("the snapshot {handle} is unusable: {reason}").into()),
        SnapshotState::Absent | SnapshotState::Deleting => Err(missing().into()),
    }
}

/// Returns the handle of a VolumeSnapshot whose VolumeSnapshotContent refers back to it.
pub(crate) fn bound_snapshot(cluster: &Cluster, key: &Key) -> Result<SnapshotHandle, Stop> {
    let waiting = || Stop::Waiting(format!("Waiting for VolumeSnapshot {key} to exist and be ready"));
    let read = |path: String| -> Result<Value, Stop> {
        let stored = cluster
            .objects
            .client()
            .stored_at([storage_key::SNAPSHOT_GROUP, &path].concat().as_bytes())?;
        Ok(stored.ok_or_else(waiting)?.1)
    };
    let snapshot = read(format!("volumesnapshots/{key}"))?;
    let content = snapshot["status"]["boundVolumeSnapshotContentName"]
        .as_str()
        .ok_or_else(waiting)?;
    let content = read(format!("volumesnapshotcontents/{content}"))?;
    let refers_back = |field: &&str| content["spec"]["volumeSnapshotRef"][field] == snapshot["metadata"][field];
    if !["uid", "namespace"].iter().all(refers_back) {
        return Err(format!("the content of VolumeSnapshot {key} is bound to another snapshot").into());
    }
    if !content["spec"]["driver"].as_str().is_some_and(is_ours) {
        return Err(format!("VolumeSnapshot {key} belongs to another driver").into());
    }
    content["status"]["snapshotHandle"]
        .as_str()
        .and_then(SnapshotHandle::parse)
        .ok_or_else(waiting)
}

/// Requests the snapshot that a clone starts from, or returns its handle.
async fn clone_snapshot(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    spec: &VolumeSpec,
    source: &Key,
) -> Result<SnapshotHandle, Stop> {
    let id = format!("clone-{}", uid(&claim.metadata));
    // The source claim may have been deleted since the request.
    let all = cluster.cache.all::<crate::cached::CachedVolume>();
    if let Some(volume) = all.iter().find(|volume| volume.spec.snapshots.contains_key(&id)) {
        return Ok(SnapshotHandle {
            volume: volume.name().to_owned(),
            id,
        });
    }
    if cluster
        .cache
        .get::<PersistentVolumeClaim>(source)
        .is_some_and(|found| is_terminating(&found.metadata))
    {
        return Err(format!("the source claim {source} is being deleted").into());
    }
    let volume = volume_of_claim(&cluster.cache, source);
    let volume =
        volume.ok_or_else(|| format!("the source claim {source} is not bound to a volume of this provisioner"))?;
    check_source(spec, &volume.spec, volume.spec.size_bytes)?;
    for (node, offer) in cluster.storage_nodes("") {
        if volume.in_sync_nodes().contains(&&*node) && !offer.storage.has_room_for_snapshot(volume.spec.size_bytes) {
            return Err(
                format!("the disk of node {node} is too full for a snapshot of the source; free some space").into(),
            );
        }
    }
    let mut volume = (*volume).clone();
    volume.request_snapshot(&id, cluster.context.now_unix_ms())?.clone = Some(claim_reference(claim));
    cluster.objects.replace(&volume).await?;
    Err(Stop::Waiting(format!("Taking a snapshot of claim {source}")))
}
