//! The driver's side of a VolumeSnapshotContent: requests the snapshot in its Volume, reports it and deletes it.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use engenho_volume_api::{KeptSnapshot, PATH, SnapshotHandle, SnapshotRequest, SnapshotState, Volume};
use engenho_volumes::storage::{annotation, is_terminating, uid};
use k8s_openapi::api::core::v1::{Namespace, Node};
use serde_json::json;

use crate::api::{BEING_DELETED, CONTENT_FINALIZER, Content, Failure, Snapshot, VOLUMES, protect, release, set_status};
use crate::{limits, schedules};

/// Interval at which a snapshot that a limit refused is tried again.
const RETRY: Duration = Duration::from_secs(30);
/// Maximum size of the labels of a kept snapshot. Those of 64 must fit into one annotation.
const KEPT_LABELS_BYTES_MAX: usize = 2048;

pub(crate) struct Contents {
    context: ControllerContext,
    client: TypedClient,
}

/// Returns the handle of the snapshot that a content names or asks for.
fn handle(content: &Content) -> Option<SnapshotHandle> {
    match content.given_handle().or(content.status["snapshotHandle"].as_str()) {
        Some(handle) => SnapshotHandle::parse(handle),
        None => SnapshotHandle::parse(&format!(
            "{}/snapshot-{}",
            content.volume_name()?,
            uid(&content.metadata)
        )),
    }
}

impl Contents {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME),
        }
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>, ControlError> {
        let key = format!("{VOLUMES}{name}");
        let Some((revision, mut stored)) = self.client.client().stored_at(key.as_bytes())? else {
            return Ok(None);
        };
        stored["metadata"]["resourceVersion"] = revision.to_string().into();
        serde_json::from_value(stored).map_err(|source| ControlError::Unreadable { key, source })
    }

    async fn set_request(
        &self,
        volume: &Volume,
        id: &str,
        request: Option<SnapshotRequest>,
    ) -> Result<(), ControlError> {
        let patch = json!({"metadata": {"resourceVersion": volume.metadata.resource_version}, "spec": {"snapshots": {id: request}}});
        self.client
            .client()
            .merge(&format!("{PATH}/{}", volume.name()), &patch)
            .await
            .map(drop)
    }

    async fn fail(&self, content: &Content, message: String) -> Result<Requeue, ControlError> {
        let failure = Failure("SnapshotContentCheckandUpdateFailed", message);
        failure
            .report(&self.context, Self::NAME, content, &content.status)
            .await?;
        Ok(Requeue::OnChange)
    }

    async fn request(&self, content: &Content, mut volume: Volume, id: &str) -> Result<Requeue, ControlError> {
        let request = match volume.request_snapshot(id, self.context.now_unix_ms()) {
            Ok(request) => request.clone(),
            Err(why) => return self.fail(content, why).await,
        };
        // A snapshot that exists already needs no room.
        if content.given_handle().is_none()
            && let Err(why) = limits::check(&self.context.cache, &volume, &self.client.client().stored(VOLUMES)?)
        {
            return self.fail(content, why).await.map(|_| Requeue::After(RETRY));
        }
        self.set_request(&volume, id, Some(request)).await?;
        Ok(Requeue::OnChange)
    }

    /// Reports a copy-on-write snapshot that is not ready yet. It takes no time, so a long wait has a cause.
    async fn await_layer(
        &self,
        content: &Content,
        volume: &Volume,
        request: &SnapshotRequest,
    ) -> Result<Requeue, ControlError> {
        let waited = Duration::from_millis(self.context.now_unix_ms().saturating_sub(request.requested_ms));
        if let Some(left) = RETRY.checked_sub(waited).filter(|left| !left.is_zero()) {
            let wanted = json!({"readyToUse": false, "error": null});
            set_status(&self.client, content, &content.status, wanted).await?;
            return Ok(Requeue::After(left));
        }
        let why = limits::obstacle(&self.context.cache, volume);
        let reported = self
            .fail(content, format!("the snapshot is not taken yet: {why}"))
            .await;
        reported.map(|_| Requeue::After(RETRY))
    }

    async fn sync(&self, content: &Content) -> Result<Requeue, ControlError> {
        let Some(handle) = handle(content) else {
            let message = "spec.source is invalid; give a Volume's name, or a snapshotHandle of the form VOLUME/ID";
            return self.fail(content, message.to_owned()).await;
        };
        let Some(volume) = self.volume(&handle.volume)? else {
            return self
                .fail(content, format!("the volume {} does not exist", handle.volume))
                .await;
        };
        let is_new = content.given_handle().is_none() && content.status["snapshotHandle"].is_null();
        let is_found = content.given_handle().is_some() && volume.forgotten_snapshots().contains(handle.id.as_str());
        let wanted = match (volume.snapshot_state(&handle.id), volume.spec.snapshots.get(&handle.id)) {
            (SnapshotState::Absent, _) if is_new || is_found => return self.request(content, volume, &handle.id).await,
            (SnapshotState::Pending, Some(request)) if volume.allows_layers() => {
                return self.await_layer(content, &volume, request).await;
            }
            // Backup tools let the application write again once they see a handle or a time, so neither is set early.
            (SnapshotState::Pending, _) => json!({"readyToUse": false, "error": null}),
            (SnapshotState::Ready { size_bytes, .. }, Some(request)) => json!({
                "snapshotHandle": handle.to_string(),
                "creationTime": request.requested_ms.saturating_mul(1_000_000),
                "restoreSize": size_bytes,
                "readyToUse": true,
                "error": null,
            }),
            (SnapshotState::Failed(why), _) if volume.allows_layers() && !volume.is_deleted() => {
                let hint = "nodes give up snapshots when their disk is nearly full, and `engenho status` there says so";
                return self.fail(content, format!("{why}; {hint}")).await;
            }
            (SnapshotState::Failed(why), _) => return self.fail(content, why).await,
            _ => {
                return self
                    .fail(content, format!("the snapshot {handle} does not exist"))
                    .await;
            }
        };
        set_status(&self.client, content, &content.status, wanted).await?;
        Ok(Requeue::OnChange)
    }

    /// Returns whether no VolumeSnapshot needs the content any more.
    fn is_released(&self, content: &Content) -> bool {
        let snapshot = self.context.cache.get::<Snapshot>(&content.snapshot_key());
        snapshot
            .filter(|snapshot| content.is_bound_to(snapshot))
            .is_none_or(|snapshot| {
                is_terminating(&snapshot.metadata) && annotation(&content.metadata, BEING_DELETED).is_some()
            })
    }

    /// Returns the record of a snapshot that is deleted only because its namespace is. The controller of deleted claims
    /// decides how long it stays.
    fn to_keep(&self, content: &Content, volume: &Volume, id: &str) -> Option<KeptSnapshot> {
        let (cache, key) = (&self.context.cache, content.snapshot_key());
        let namespace = cache.get::<Namespace>(&Key::new("", &key.namespace))?;
        let labels = cache
            .get::<Snapshot>(&key)
            .and_then(|snapshot| snapshot.metadata.labels.clone());
        let mut kept = KeptSnapshot {
            name: key.name.to_string(),
            labels: labels.unwrap_or_default(),
        };
        if json!(kept.labels).to_string().len() > KEPT_LABELS_BYTES_MAX {
            kept.labels.clear();
        }
        // A schedule that was created again would delete it as soon as it is back.
        kept.labels.remove(schedules::LABEL);
        let is_kept = is_terminating(&namespace.metadata)
            && !is_terminating(&volume.metadata)
            && matches!(volume.snapshot_state(id), SnapshotState::Ready { .. });
        is_kept.then_some(kept)
    }

    async fn keep(&self, volume: &Volume, id: &str, snapshot: KeptSnapshot) -> Result<(), ControlError> {
        let mut all = volume.kept_snapshots();
        all.insert(id.to_owned(), snapshot);
        let annotations = json!({Volume::KEPT_SNAPSHOTS_ANNOTATION: json!(all).to_string()});
        let patch =
            json!({"metadata": {"resourceVersion": volume.metadata.resource_version, "annotations": annotations}});
        let path = format!("{PATH}/{}", volume.name());
        self.client.client().merge(&path, &patch).await.map(drop)
    }

    /// Applies the deletion policy. The Volume tracks the deletion from here, so a node that is down delays nothing.
    async fn finalize(&self, content: &Content) -> Result<Requeue, ControlError> {
        if content.deletes_data()
            && let Some(handle) = handle(content)
            && let Some(volume) = self.volume(&handle.volume)?
            && volume.spec.snapshots.contains_key(&handle.id)
        {
            match self.to_keep(content, &volume, &handle.id) {
                Some(snapshot) => self.keep(&volume, &handle.id, snapshot).await?,
                None => self.set_request(&volume, &handle.id, None).await?,
            }
        }
        release(&self.client, content, &[CONTENT_FINALIZER]).await?;
        Ok(Requeue::OnChange)
    }
}

impl Reconciler for Contents {
    const NAME: &'static str = "volume-snapshotter";
    /// Two workers could both take a namespace's last free snapshot.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Content>()
            .reads::<Namespace>()
            .reads::<Node>()
            .watches::<Snapshot>(|change, _| change.states().map(|snapshot| snapshot.content_key()).collect());
        let queue = on.queue().clone();
        on.cache().subscribe_raw(move |change, cache| {
            if let Some(volume) = change.key.strip_prefix(VOLUMES) {
                for content in cache.by_index::<Content>(volume) {
                    queue.add(Key::of(&*content));
                }
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(mut content) = self
            .context
            .cache
            .get::<Content>(key)
            .filter(|content| content.is_ours())
        else {
            return Ok(Requeue::OnChange);
        };
        if !is_terminating(&content.metadata) {
            // Before the request, so that no snapshot is left without a content.
            content = Arc::new(protect(&self.client, &*content, CONTENT_FINALIZER).await?);
        } else if self.is_released(&content) {
            self.context.cache.check_readable::<Snapshot>(&content.snapshot_key())?;
            return Box::pin(self.finalize(&content)).await;
        }
        Box::pin(self.sync(&content)).await
    }
}
