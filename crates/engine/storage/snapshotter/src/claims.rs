//! The controller that removes a claim's finalizer once no snapshot of it is being taken.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use engenho_volume_api::is_ours;
use engenho_volumes::storage::{STORAGE_PROVISIONER, annotation};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::api::{CLAIM_FINALIZER, SOURCE_FINALIZER, Snapshot, has_finalizer, release};
use crate::{external, source};

pub(crate) struct SourceProtection {
    context: ControllerContext,
    client: TypedClient,
}

impl SourceProtection {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME),
        }
    }
}

fn is_protected(claim: &Arc<PersistentVolumeClaim>) -> bool {
    has_finalizer(&claim.metadata, CLAIM_FINALIZER)
}

impl Reconciler for SourceProtection {
    const NAME: &'static str = "snapshot-source-protection";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        external::register(on);
        on.subject::<PersistentVolumeClaim>()
            .reads::<PersistentVolume>()
            .watches::<PersistentVolumeClaim>(|change, _| {
                Vec::from_iter(change.states().any(is_protected).then(|| change.key.clone()))
            })
            .watches::<Snapshot>(|change, _| Vec::from_iter(change.latest().and_then(|snapshot| snapshot.claim_key())));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let Some(claim) = cache.get(key).filter(is_protected) else {
            return Ok(Requeue::OnChange);
        };
        let has_our_driver = match source::bound_volume(cache, &claim) {
            Some(volume) => engenho_volume_api::handle_of(&volume).is_some(),
            None => annotation(&claim.metadata, STORAGE_PROVISIONER).is_some_and(is_ours),
        };
        let needs_claim = |snapshot: &Arc<Snapshot>| {
            let status = &snapshot.status;
            // One that failed before it got a content, as with a wrong class, is not being taken.
            let is_refused = !status["error"].is_null() && !has_finalizer(&snapshot.metadata, SOURCE_FINALIZER);
            snapshot.claim_key().as_ref() == Some(key) && status["creationTime"].is_null() && !is_refused
        };
        if !has_our_driver || cache.by_index(&key.name).iter().any(needs_claim) {
            return Ok(Requeue::OnChange);
        }
        for unreadable in cache.unreadable::<Snapshot>() {
            if unreadable.namespace == key.namespace {
                cache.check_readable::<Snapshot>(&unreadable)?;
            }
        }
        if external::has_controller(&self.context, &self.client)? {
            return Ok(external::RECHECK);
        }
        release(&self.client, &*claim, &[CLAIM_FINALIZER]).await?;
        Ok(Requeue::OnChange)
    }
}
