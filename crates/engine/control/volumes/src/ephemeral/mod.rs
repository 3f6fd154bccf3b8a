//! Volumes that live as long as their Pod get a claim of their own, as upstream's ephemeral-volume-controller has it.

pub(crate) mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{
    ControlError, EventKind, Frame, Key, Next, Objects, Reconciler, Watching, controller_of, reference,
};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use crate::storage::is_leaving;
use crate::told::{Note, Teller};
use crate::users::volumes;

/// Creates the claims.
pub(crate) struct Ephemeral {
    frame: Frame,
    objects: Objects,
    teller: Teller,
}

impl Ephemeral {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
            teller: Teller::new(frame.recorder(Self::NAME)),
        }
    }

    async fn ensure(&self, claim: &PersistentVolumeClaim, pod: &Pod) -> Result<(), ControlError> {
        if let Some(there) = self.frame.cache.get::<PersistentVolumeClaim>(&Key::of(claim)) {
            let foreign = plan::foreign(pod, &there);
            return foreign.map_or(Ok(()), |what| Err(ControlError::Unfit { what }));
        }
        self.objects.create(claim).await.map(drop)
    }
}

fn needs_claims(pod: &Pod) -> bool {
    !is_leaving(&pod.metadata) && volumes(pod).iter().any(|volume| volume.ephemeral.is_some())
}

impl Reconciler for Ephemeral {
    const NAME: &'static str = "ephemeral-volume-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Pod>(|change, _| {
            // The volumes of a Pod never change.
            let pod = change
                .after
                .as_deref()
                .filter(|pod| change.before.is_none() && needs_claims(pod));
            pod.map(|_| change.key.clone()).into_iter().collect()
        });
        on.keys::<PersistentVolumeClaim>(|change, _| {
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

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(pod) = self.frame.cache.get::<Pod>(key).filter(|pod| needs_claims(pod)) else {
            return Ok(Next::OnChange);
        };
        for volume in volumes(&pod) {
            let Some(claim) = plan::claim(&pod, volume) else {
                continue;
            };
            let Err(error) = self.ensure(&claim, &pod).await else {
                continue;
            };
            if error.is_namespace_ending() {
                return Ok(Next::OnChange);
            }
            let note = Note {
                about: reference(&*pod),
                kind: EventKind::Warning,
                reason: "FailedBinding",
                message: format!("ephemeral volume {}: {error}", volume.name),
            };
            self.teller.tell(note, self.frame.now_unix_ms());
            return Err(error);
        }
        Ok(Next::OnChange)
    }
}
