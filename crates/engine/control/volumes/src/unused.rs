//! The `Unused` condition of bound PersistentVolumeClaims. Its transition time says since when no pod has used a claim.

use std::sync::Arc;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches, controller_of, times,
};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod};

use crate::storage::{claim_phase, is_terminating, name, uid};
use crate::users::{self, ClaimUsers};

const UNUSED: &str = "Unused";

/// Maintains the condition, as a part of upstream's PVC protection controller does.
pub(crate) struct UnusedClaims {
    context: ControllerContext,
    objects: TypedClient,
    users: Arc<ClaimUsers>,
}

impl UnusedClaims {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            users: ClaimUsers::follow(&context.cache),
        }
    }
}

/// Returns whether a pod that may still run refers to the claim. An ephemeral volume's claim must be the pod's own.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let is_owner = controller_of(&claim.metadata).is_some_and(|owner| owner.uid == uid(&pod.metadata));
    !users::is_terminated(pod)
        && users::volumes(pod).iter().any(|volume| {
            users::claim_of(pod, volume).as_deref() == Some(name(&claim.metadata))
                && (is_owner || volume.persistent_volume_claim.is_some())
        })
}

/// Returns the claim with its new condition, or `None` if that is current.
fn with_condition(claim: &PersistentVolumeClaim, is_used: bool, now_unix_ms: u64) -> Option<PersistentVolumeClaim> {
    let (status, reason, message) = if is_used {
        ("False", "PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC")
    };
    let mut existing = claim.status.iter().flat_map(|status| &status.conditions).flatten();
    if existing.any(|have| have.type_ == UNUSED && have.status == status) {
        return None;
    }
    let mut changed = claim.clone();
    let conditions = changed
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    conditions.retain(|have| have.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(times::typed(now_unix_ms)),
        last_probe_time: None,
    });
    Some(changed)
}

impl Reconciler for UnusedClaims {
    const NAME: &'static str = "pvc-protection-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<PersistentVolumeClaim>().watches::<Pod>(|change, _| {
            let [before, after] = [&change.before, &change.after]
                .map(|pod| pod.as_ref().map(|pod| (uid(&pod.metadata), users::is_terminated(pod))));
            if before == after {
                return Vec::new();
            }
            change.states().flat_map(|pod| users::claims(pod)).collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        // The binder would conflict with a write to a claim that it is still binding.
        let claim = cache.get::<PersistentVolumeClaim>(key);
        let Some(claim) = claim.filter(|claim| claim_phase(claim) == "Bound" && !is_terminating(&claim.metadata))
        else {
            return Ok(Requeue::OnChange);
        };
        let is_used = self.users.of(key, cache).iter().any(|pod| uses(pod, &claim));
        let Some(changed) = with_condition(&claim, is_used, self.context.now_unix_ms()) else {
            return Ok(Requeue::OnChange);
        };
        // An unreadable pod may use any claim of its namespace.
        for pod in cache.unreadable::<Pod>() {
            if !is_used && pod.namespace == key.namespace {
                cache.check_readable::<Pod>(&pod)?;
            }
        }
        self.objects.set_status(&changed).await?;
        Ok(Requeue::OnChange)
    }
}
