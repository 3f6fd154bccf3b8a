//! Removes finished pods from `status.reservedFor`, deallocates unused claims, and deletes generated ones.

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches,
};
use engenho_scheduler::resource_claims::{self, FINALIZER};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::json;

use super::{ACCOUNT, plan};

/// Reconciles ResourceClaims.
pub(super) struct ClaimRelease {
    context: ControllerContext,
    objects: TypedClient,
}

impl ClaimRelease {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client_as(Self::NAME, ACCOUNT),
        }
    }

    /// Carries out a plan. Each write is conditional on the one before, so a concurrent reservation stops it.
    async fn apply(&self, key: &Key, mut claim: ResourceClaim, plan: plan::Release) -> Result<(), ControlError> {
        let before = claim.status.clone().unwrap_or_default();
        let mut status = before.clone();
        if plan.deallocate {
            (status.allocation, status.reserved_for, status.devices) = (None, None, None);
        } else if let Some(reserved_for) = plan.reserved_for {
            status.reserved_for = Some(reserved_for).filter(|consumers| !consumers.is_empty());
        }
        if status != before {
            claim.status = Some(status);
            claim = self.objects.replace_status(&claim).await?;
        }
        if plan.deallocate {
            let finalizers: Vec<_> = claim
                .metadata
                .finalizers
                .iter()
                .flatten()
                .filter(|name| *name != FINALIZER)
                .collect();
            let patch =
                json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "finalizers": finalizers}});
            claim = self.objects.merge(key, "", &patch).await?;
        }
        if plan.delete {
            let how = Delete {
                uid: claim.metadata.uid.as_deref(),
                resource_version: claim.metadata.resource_version.as_deref(),
                ..Delete::default()
            };
            self.objects.delete::<ResourceClaim>(key, &how).await?;
        }
        Ok(())
    }
}

/// Returns the claims of a pod that is done, gone, or replaced by another of its name.
fn claims_of_ended(change: &Change<Pod>, cache: &Cache) -> Vec<Key> {
    let running = change
        .after
        .as_deref()
        .filter(|pod| !plan::is_done(pod))
        .map(|pod| &pod.metadata.uid);
    let mut keys = Vec::new();
    for pod in change.states() {
        if running == Some(&pod.metadata.uid) {
            continue;
        }
        keys.extend(resource_claims::names(pod).map(|name| Key::new(&change.key.namespace, name)));
        // This includes the claim that the scheduler creates for extended resources, which is not in the pod's spec.
        let owned = cache.owned::<ResourceClaim>(pod.metadata.uid.as_deref().unwrap_or_default());
        keys.extend(owned.iter().map(|claim| Key::of(&**claim)));
    }
    keys
}

impl Reconciler for ClaimRelease {
    const NAME: &'static str = "resource-claim-release";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<ResourceClaim>().watches::<Pod>(claims_of_ended);
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        // The claim is read before the pods, so every pod that it is reserved for has reached the cache.
        let Some(claim) = cache.get::<ResourceClaim>(key) else {
            return Ok(Requeue::OnChange);
        };
        let plan = plan::release(&claim, |name| cache.get::<Pod>(&Key::new(&key.namespace, name)));
        if plan == plan::Release::default() {
            return Ok(Requeue::OnChange);
        }
        let consumers = claim.status.iter().flat_map(|status| &status.reserved_for).flatten();
        let owners = claim.metadata.owner_references.iter().flatten();
        for pod in consumers
            .map(|consumer| &consumer.name)
            .chain(owners.map(|owner| &owner.name))
        {
            cache.check_readable::<Pod>(&Key::new(&key.namespace, pod))?;
        }
        match self.apply(key, ResourceClaim::clone(&claim), plan).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(Requeue::OnChange),
        }
    }
}
