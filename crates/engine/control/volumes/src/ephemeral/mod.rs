//! Ephemeral volume controller: creates the PVCs of a Pod's generic ephemeral volumes.

pub(crate) mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventKind, Key, Reconciler, Requeue, TypedClient, Watches, controller_of,
    reference,
};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use crate::events::{DedupRecorder, PlannedEvent};
use crate::storage::is_terminating;
use crate::users::volumes;

/// The ephemeral volume controller.
pub(crate) struct Ephemeral {
    context: ControllerContext,
    objects: TypedClient,
    recorder: DedupRecorder,
}

impl Ephemeral {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            recorder: DedupRecorder::new(context.recorder(Self::NAME)),
        }
    }

    async fn ensure(&self, claim: &PersistentVolumeClaim, pod: &Pod) -> Result<(), ControlError> {
        if let Some(there) = self.context.cache.get::<PersistentVolumeClaim>(&Key::of(claim)) {
            let foreign = plan::foreign(pod, &there);
            return foreign.map_or(Ok(()), |what| Err(ControlError::Other { what }));
        }
        self.objects.create(claim).await.map(drop)
    }
}

fn needs_claims(pod: &Pod) -> bool {
    !is_terminating(&pod.metadata) && volumes(pod).iter().any(|volume| volume.ephemeral.is_some())
}

impl Reconciler for Ephemeral {
    const NAME: &'static str = "ephemeral-volume-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Pod>(|change, _| {
            // The volumes of a Pod never change.
            let pod = change
                .after
                .as_deref()
                .filter(|pod| change.before.is_none() && needs_claims(pod));
            pod.map(|_| change.key.clone()).into_iter().collect()
        });
        on.watches::<PersistentVolumeClaim>(|change, _| {
            let gone = change.before.as_deref().filter(|_| change.after.is_none());
            let owner = gone
                .and_then(|claim| controller_of(&claim.metadata))
                .filter(|owner| owner.kind == "Pod");
            owner
                .map(|owner| Key::new(&change.key.namespace, &owner.name))
                .into_iter()
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(pod) = self.context.cache.get::<Pod>(key).filter(|pod| needs_claims(pod)) else {
            return Ok(Requeue::OnChange);
        };
        for volume in volumes(&pod) {
            let Some(claim) = plan::claim(&pod, volume) else {
                continue;
            };
            let Err(error) = self.ensure(&claim, &pod).await else {
                continue;
            };
            if error.is_namespace_terminating() {
                return Ok(Requeue::OnChange);
            }
            let event = PlannedEvent {
                about: reference(&*pod),
                kind: EventKind::Warning,
                reason: "FailedBinding",
                message: format!("ephemeral volume {}: {error}", volume.name),
            };
            self.recorder.record(event, self.context.now_unix_ms());
            return Err(error);
        }
        Ok(Requeue::OnChange)
    }
}
