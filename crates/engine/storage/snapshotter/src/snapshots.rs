//! The snapshot controller: binds each VolumeSnapshot to a content, copies its status, and releases it on deletion.

use std::sync::Arc;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches, reference,
    times,
};
use engenho_volume_api::{DRIVER, handle_of, quantity};
use engenho_volumes::storage::{annotation, claim_phase, is_terminating, name};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::json;

use crate::api::{
    BEING_DELETED, BOUND_FINALIZER, CLAIM_FINALIZER, CONTENT_FINALIZER, Class, Content, Failure, GROUP,
    SOURCE_FINALIZER, Snapshot, patch, protect, release, set_status,
};
use crate::external;
use crate::source::{self, Source};

/// Annotation that identifies our VolumeSnapshots after their content, class and claim are gone.
const DRIVER_ANNOTATION: &str = "storage.engenho.io/driver";

pub(crate) struct Snapshots {
    context: ControllerContext,
    client: TypedClient,
    events: EventRecorder,
}

/// Returns the key of the VolumeSnapshot that a pending claim is restored from.
fn restored_from(claim: &PersistentVolumeClaim) -> Option<Key> {
    let (source, namespace) = (
        claim.spec.as_ref()?.data_source.as_ref()?,
        claim.metadata.namespace.as_deref()?,
    );
    let is_snapshot = source.kind == "VolumeSnapshot" && source.api_group.as_deref() == Some(GROUP);
    (is_snapshot && claim_phase(claim) == "Pending").then(|| Key::new(namespace, &source.name))
}

impl Snapshots {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME),
            events: context.privileged_recorder(Self::NAME),
        }
    }

    async fn fail(&self, snapshot: &Snapshot, failure: Failure) -> Result<(), ControlError> {
        failure
            .report(&self.context, Self::NAME, snapshot, &snapshot.status)
            .await
    }

    async fn mark(&self, snapshot: &Snapshot) -> Result<Snapshot, ControlError> {
        if annotation(&snapshot.metadata, DRIVER_ANNOTATION).is_some() {
            return Ok(snapshot.clone());
        }
        patch(
            &self.client,
            snapshot,
            "",
            json!({"metadata": {"annotations": {DRIVER_ANNOTATION: DRIVER}}}),
        )
        .await
    }

    async fn create_content(&self, snapshot: &Snapshot) -> Result<(), ControlError> {
        let content_key = snapshot.content_key();
        // A second content would pass off today's data as the original snapshot.
        let Some(claim_key) = snapshot
            .claim_key()
            .filter(|_| snapshot.status["boundVolumeSnapshotContentName"].is_null())
        else {
            let message = format!("the VolumeSnapshotContent {content_key} does not exist");
            return self.fail(snapshot, Failure("SnapshotContentMissing", message)).await;
        };
        let Source { claim, volume, class } = match source::resolve(&self.context.cache, snapshot, &claim_key) {
            Ok(source) => source,
            Err(failure) => return self.fail(snapshot, failure).await,
        };
        let chosen = json!({
            "metadata": {"annotations": {DRIVER_ANNOTATION: DRIVER}},
            "spec": {"volumeSnapshotClassName": class.metadata.name},
        });
        let snapshot = patch(&self.client, snapshot, "", chosen).await?;
        let snapshot = protect(&self.client, &snapshot, SOURCE_FINALIZER).await?;
        protect(&self.client, &*claim, CLAIM_FINALIZER).await?;
        let spec = json!({
            "driver": DRIVER,
            "deletionPolicy": class.deletion_policy,
            "source": {"volumeHandle": handle_of(&volume)},
            "sourceVolumeMode": volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_ref()),
            "volumeSnapshotClassName": class.metadata.name,
            "volumeSnapshotRef": reference(&snapshot),
        });
        let mut content = Content {
            spec,
            status: json!({}),
            ..Content::default()
        };
        content.metadata.name = Some(content_key.to_string());
        content.metadata.finalizers = Some(vec![CONTENT_FINALIZER.to_owned()]);
        self.client.create(&content).await?;
        self.events.normal(
            &snapshot,
            "CreatingSnapshot",
            format!("Taking a snapshot of the claim {claim_key}"),
        );
        Ok(())
    }

    async fn bind(&self, snapshot: &Snapshot, content: &Content) -> Result<(), ControlError> {
        let failure = |reason, why: &str| {
            Failure(
                reason,
                format!("the VolumeSnapshotContent {} {why}", name(&content.metadata)),
            )
        };
        let is_reserved = content.snapshot_key() == Key::of(snapshot) && content.snapshot_uid().is_empty();
        if !is_reserved && !content.is_bound_to(snapshot) {
            return self
                .fail(
                    snapshot,
                    failure("SnapshotContentMisbound", "belongs to another VolumeSnapshot"),
                )
                .await;
        }
        if snapshot.claim_name().is_some() == content.given_handle().is_some() {
            let why = "has the wrong source; a claim needs a volumeHandle, and a named content a snapshotHandle";
            return self.fail(snapshot, failure("SnapshotContentMismatch", why)).await;
        }
        let mut snapshot = protect(&self.client, &self.mark(snapshot).await?, SOURCE_FINALIZER).await?;
        if content.deletes_data() {
            snapshot = protect(&self.client, &snapshot, BOUND_FINALIZER).await?;
        }
        if is_reserved {
            let binding = json!({
                "metadata": {"annotations": {BEING_DELETED: null}},
                "spec": {"volumeSnapshotRef": {"uid": snapshot.metadata.uid}},
            });
            patch(&self.client, content, "", binding).await?;
        }
        self.copy_status(&snapshot, content).await
    }

    async fn copy_status(&self, snapshot: &Snapshot, content: &Content) -> Result<(), ControlError> {
        let (before, status) = (&snapshot.status, &content.status);
        let is_ready = status["readyToUse"] == true;
        let wanted = json!({
            "boundVolumeSnapshotContentName": content.metadata.name,
            "readyToUse": is_ready,
            "creationTime": status["creationTime"].as_u64().map(|ns| times::typed(ns / 1_000_000)),
            "restoreSize": status["restoreSize"].as_u64().map(quantity),
            "error": status["error"],
        });
        set_status(&self.client, snapshot, before, wanted).await?;
        if is_ready && before["readyToUse"] != true {
            self.events
                .normal(snapshot, "SnapshotCreated", "The snapshot was taken");
            self.events
                .normal(snapshot, "SnapshotReady", "The snapshot is ready to use");
        }
        if let Some(message) = status["error"]["message"]
            .as_str()
            .filter(|_| before["error"] != status["error"])
        {
            self.events.warning(snapshot, "SnapshotCreationFailed", message);
        }
        Ok(())
    }

    async fn finalize(&self, snapshot: &Snapshot, content: Option<&Content>) -> Result<(), ControlError> {
        let (key, mut snapshot) = (Key::of(snapshot), snapshot.clone());
        if let Some(content) = content.filter(|content| content.is_bound_to(&snapshot)) {
            let claims = self.context.cache.in_namespace::<PersistentVolumeClaim>(&key.namespace);
            if let Some(claim) = claims.iter().find(|claim| restored_from(claim).as_ref() == Some(&key)) {
                let message = format!(
                    "The claim {} is being restored from the snapshot",
                    name(&claim.metadata)
                );
                self.events.warning(&snapshot, "SnapshotDeletePending", message);
                return self.copy_status(&snapshot, content).await;
            }
            snapshot = self.mark(&snapshot).await?;
            let released = json!({"metadata": {"annotations": {BEING_DELETED: "yes"}}});
            let content = patch(&self.client, content, "", released).await?;
            if content.deletes_data() {
                let unchanged = Delete {
                    resource_version: content.metadata.resource_version.as_deref(),
                    ..Delete::default()
                };
                return self.client.delete::<Content>(&Key::of(&content), &unchanged).await;
            }
        }
        release(&self.client, &snapshot, &[SOURCE_FINALIZER, BOUND_FINALIZER]).await
    }
}

impl Reconciler for Snapshots {
    const NAME: &'static str = "snapshot-controller";
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watches) {
        fn unready(snapshots: Vec<Arc<Snapshot>>) -> impl Iterator<Item = Key> {
            let unready = snapshots
                .into_iter()
                .filter(|snapshot| snapshot.status["readyToUse"] != true);
            unready.map(|snapshot| Key::of(&*snapshot))
        }
        external::register(on);
        on.for_kind::<Snapshot>()
            .reads::<PersistentVolume>()
            .watches::<Content>(|change, _| change.states().map(|content| content.snapshot_key()).collect())
            .watches::<Class>(|_, cache| unready(cache.all()).collect())
            .watches::<PersistentVolumeClaim>(|change, cache| {
                let taken =
                    unready(cache.by_index(&change.key.name)).filter(|key| key.namespace == change.key.namespace);
                taken
                    .chain(change.states().filter_map(|claim| restored_from(claim)))
                    .collect()
            });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let (cache, client) = (&self.context.cache, self.client.client());
        let Some(snapshot) = cache.get::<Snapshot>(key) else {
            return Ok(Requeue::OnChange);
        };
        cache.check_readable::<Content>(&snapshot.content_key())?;
        let content = cache.get::<Content>(&snapshot.content_key());
        let is_ours = match &content {
            Some(content) => content.is_ours(),
            None if annotation(&snapshot.metadata, DRIVER_ANNOTATION).is_some() => true,
            // Without a driver there is only an error to report, which is left to whoever provides the API.
            None => source::is_ours(cache, &snapshot).unwrap_or_else(|| !external::has_crds(client)),
        };
        if !is_ours {
            return Ok(Requeue::OnChange);
        }
        let is_deleted = is_terminating(&snapshot.metadata);
        if external::has_controller(&self.context, &self.client)? {
            let is_settled = snapshot.status["readyToUse"] == true && !is_deleted;
            return Ok(if is_settled {
                Requeue::OnChange
            } else {
                external::RECHECK
            });
        }
        match content.as_deref() {
            content if is_deleted => Box::pin(self.finalize(&snapshot, content)).await?,
            Some(content) => Box::pin(self.bind(&snapshot, content)).await?,
            None => Box::pin(self.create_content(&snapshot)).await?,
        }
        Ok(Requeue::OnChange)
    }
}
