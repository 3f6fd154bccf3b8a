//! Resets stale `DisruptionTarget` conditions on Pods that were never deleted.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches, times,
};
use k8s_openapi::api::core::v1::{Pod, PodCondition};

use crate::pods;

const TARGET: &str = "DisruptionTarget";
/// Age at which the condition is stale if the Pod has not been deleted.
const STALE_MS: u64 = 120_000;

/// Reconciler of stale conditions, keyed by Pod.
pub(crate) struct StaleConditions {
    context: ControllerContext,
    objects: TypedClient,
}

impl StaleConditions {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(super::ACCOUNT),
        }
    }
}

/// Returns the time at which a Pod's condition becomes stale, if it can. A condition set by the kubelet never does.
fn stale_unix_ms(pod: &Pod) -> Option<u64> {
    let condition = pods::condition(pod, TARGET).filter(|condition| condition.status == "True")?;
    let is_kubelets = condition.reason.as_deref() == Some("TerminationByKubelet");
    if pods::is_deleted(pod) || pods::is_terminal(pod) || is_kubelets {
        return None;
    }
    Some(
        condition
            .last_transition_time
            .as_ref()
            .map_or(0, times::unix_ms)
            .saturating_add(STALE_MS),
    )
}

impl Reconciler for StaleConditions {
    const NAME: &'static str = "disruption-conditions";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Pod>(|change, _| {
            let stale = change.after.as_ref().filter(|pod| stale_unix_ms(pod).is_some());
            stale.map(|_| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(pod) = self.context.cache.get::<Pod>(key) else {
            return Ok(Requeue::OnChange);
        };
        let Some(stale) = stale_unix_ms(&pod) else {
            return Ok(Requeue::OnChange);
        };
        let now = self.context.now_unix_ms();
        if stale > now {
            return Ok(Requeue::After(Duration::from_millis(stale - now)));
        }
        let mut changed = (*pod).clone();
        let conditions = changed
            .status
            .get_or_insert_default()
            .conditions
            .get_or_insert_default();
        for condition in conditions.iter_mut().filter(|condition| condition.type_ == TARGET) {
            *condition = PodCondition {
                type_: TARGET.to_owned(),
                status: "False".to_owned(),
                observed_generation: pod.metadata.generation,
                last_transition_time: Some(times::typed(now)),
                ..PodCondition::default()
            };
        }
        self.objects.replace_status(&changed).await?;
        Ok(Requeue::OnChange)
    }
}
