//! Pods that were to be disrupted and then were not lose the condition that says so.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Frame, Key, Next, Objects, Reconciler, Watching, times};
use k8s_openapi::api::core::v1::{Pod, PodCondition};

use crate::pods;

const TARGET: &str = "DisruptionTarget";
/// A Pod that isn't deleted for so long after it was to be will not be.
const STALE_MS: u64 = 120_000;

/// Resets the condition. Its keys are Pods.
pub(crate) struct Stale {
    frame: Frame,
    objects: Objects,
}

impl Stale {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(super::ACCOUNT),
        }
    }
}

/// When the condition of a Pod is stale, if it has one that can be. What the kubelet ends takes as long as it takes.
fn stale_unix_ms(pod: &Pod) -> Option<u64> {
    let condition = pods::condition(pod, TARGET).filter(|condition| condition.status == "True")?;
    let is_kubelets = condition.reason.as_deref() == Some("TerminationByKubelet");
    if pods::is_deleted(pod) || pods::is_over(pod) || is_kubelets {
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

impl Reconciler for Stale {
    const NAME: &'static str = "disruption-conditions";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Pod>(|change, _| {
            let stale = change.after.as_ref().filter(|pod| stale_unix_ms(pod).is_some());
            stale.map(|_| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(pod) = self.frame.cache.get::<Pod>(key) else {
            return Ok(Next::OnChange);
        };
        let Some(stale) = stale_unix_ms(&pod) else {
            return Ok(Next::OnChange);
        };
        let now = self.frame.now_unix_ms();
        if stale > now {
            return Ok(Next::After(Duration::from_millis(stale - now)));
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
        Ok(Next::OnChange)
    }
}
