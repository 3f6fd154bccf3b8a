//! Deployment controller: rollouts and scaling through ReplicaSets.

mod annotations;
mod conditions;
mod plan;
mod sizes;
mod status;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selects;
use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, Key, Reconciler, Requeue, Watches, controller_of,
};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;

use crate::pod_control::{PodControl, event_message};
use crate::replicas::replicas;
use crate::{adoption, pods};
use plan::{View, Write};

/// The Deployment controller.
pub(crate) struct Deployments {
    context: ControllerContext,
    control: PodControl,
}

impl Deployments {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            control: PodControl::new(context, Self::NAME, Self::NAME),
        }
    }

    async fn sets(&self, deployment: &Deployment) -> Result<Vec<Arc<ReplicaSet>>, ControlError> {
        let cache = &self.context.cache;
        adoption::of(cache, deployment, |_| true, |set| matches_selector(deployment, set))
            .settle(&self.control.objects, deployment)
            .await
    }

    async fn write(&self, deployment: &Deployment, write: Write) -> Result<(), ControlError> {
        let objects = &self.control.objects;
        match write {
            Write::Create(set) => self.create(deployment, set).await,
            Write::Delete(set) => adoption::delete(objects, &*set).await,
            Write::Replace { set, from } => {
                objects.replace(&*set).await?;
                let (name, to) = (set.metadata.name.as_deref().unwrap_or_default(), replicas(&set));
                if from != to {
                    let way = if from < to { "up" } else { "down" };
                    let message = format!("Scaled {way} replica set {name} from {from} to {to}");
                    self.control.recorder.normal(deployment, "ScalingReplicaSet", message);
                }
                Ok(())
            }
        }
    }

    async fn create(&self, deployment: &Deployment, set: ReplicaSet) -> Result<(), ControlError> {
        let PodControl { objects, recorder } = &self.control;
        let (name, size) = (set.metadata.name.as_deref().unwrap_or_default(), replicas(&set));
        match objects.create(&set).await {
            Ok(_) => {
                if size > 0 {
                    let message = format!("Scaled up replica set {name} from 0 to {size}");
                    recorder.normal(deployment, "ScalingReplicaSet", message);
                }
                Ok(())
            }
            Err(error) if error.is_namespace_terminating() => Err(error),
            Err(error) if error.is_conflict() => {
                objects.replace_status(&status::collided(deployment)).await?;
                Err(error)
            }
            Err(error) => {
                let (changed, message) =
                    status::refused(deployment, name, &event_message(&error), self.context.now_unix_ms());
                recorder.warning(deployment, status::REFUSED, message);
                if changed != *deployment {
                    objects.replace_status(&changed).await?;
                }
                Err(error)
            }
        }
    }
}

fn matches_selector(deployment: &Deployment, set: &ReplicaSet) -> bool {
    selects!(&deployment.spec.selector, set.metadata.labels.as_ref())
}

/// Returns the Deployment with the Recreate strategy that may be waiting for this Pod to terminate.
fn waits_for(change: &Change<Pod>, cache: &Cache) -> Option<Key> {
    if change.after.as_ref().is_some_and(|pod| !pods::is_finished(pod)) {
        return None;
    }
    let owner = controller_of(&change.latest()?.metadata).filter(|owner| owner.kind == "ReplicaSet")?;
    let set = cache.get::<ReplicaSet>(&Key::new(&change.key.namespace, &owner.name))?;
    let owner = controller_of(&set.metadata).filter(|owner| owner.kind == "Deployment")?;
    let key = Key::new(&change.key.namespace, &owner.name);
    let deployment = cache.get::<Deployment>(&key)?;
    (!sizes::is_rolling(&deployment)).then_some(key)
}

impl Reconciler for Deployments {
    const NAME: &'static str = "deployment-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Deployment>().owned_by::<ReplicaSet, Deployment>();
        on.watches::<ReplicaSet>(|change, cache| {
            adoption::adopters::<ReplicaSet, Deployment>(change, cache, matches_selector)
        });
        on.watches::<Pod>(|change, cache| waits_for(change, cache).into_iter().collect());
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let Some(deployment) = cache.get::<Deployment>(key) else {
            return Ok(Requeue::OnChange);
        };
        let sets = self.sets(&deployment).await?;
        let plan = plan::plan(View {
            deployment: &deployment,
            sets,
            has_pods: &|set| {
                let pods = cache.owned::<Pod>(set.metadata.uid.as_deref().unwrap_or_default());
                pods.iter().any(|pod| !pods::is_finished(pod))
            },
            features: self.control.objects.features(),
            now_unix_ms: self.context.now_unix_ms(),
        });
        for write in plan.writes {
            match self.write(&deployment, write).await {
                // The namespace is terminating, and the Deployment with it.
                Err(error) if error.is_namespace_terminating() => return Ok(Requeue::OnChange),
                other => other?,
            }
        }
        if let Some(changed) = &plan.deployment {
            self.control.objects.replace_status(changed).await?;
        }
        let wait = plan.requeue_ms.map(Duration::from_millis);
        Ok(wait.map_or(Requeue::OnChange, Requeue::After))
    }
}
