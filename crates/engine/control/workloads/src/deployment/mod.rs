//! Deployments: ReplicaSets that take over from each other.

mod conditions;
mod notes;
mod plan;
mod sizes;
mod status;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selects;
use engenho_controller_runtime::{Cache, Change, ControlError, Frame, Key, Next, Reconciler, Watching, controller_of};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;

use crate::hands::{Hands, said};
use crate::replicas::replicas;
use crate::{claims, pods};
use plan::{View, Write};

/// Rolls out Deployments.
pub(crate) struct Deployments {
    frame: Frame,
    hands: Hands,
}

impl Deployments {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            hands: Hands::new(frame, Self::NAME, Self::NAME),
        }
    }

    async fn sets(&self, deployment: &Deployment) -> Result<Vec<Arc<ReplicaSet>>, ControlError> {
        let cache = &self.frame.cache;
        claims::of(cache, deployment, |_| true, |set| takes(deployment, set))
            .settle(&self.hands.objects, deployment)
            .await
    }

    async fn write(&self, deployment: &Deployment, write: Write) -> Result<(), ControlError> {
        let objects = &self.hands.objects;
        match write {
            Write::Create(set) => self.create(deployment, set).await,
            Write::Delete(set) => claims::delete(objects, &*set).await,
            Write::Replace { set, from } => {
                objects.replace(&*set).await?;
                let (name, to) = (set.metadata.name.as_deref().unwrap_or_default(), replicas(&set));
                if from != to {
                    let way = if from < to { "up" } else { "down" };
                    let message = format!("Scaled {way} replica set {name} from {from} to {to}");
                    self.hands.recorder.normal(deployment, "ScalingReplicaSet", message);
                }
                Ok(())
            }
        }
    }

    async fn create(&self, deployment: &Deployment, set: ReplicaSet) -> Result<(), ControlError> {
        let Hands { objects, recorder } = &self.hands;
        let (name, size) = (set.metadata.name.as_deref().unwrap_or_default(), replicas(&set));
        match objects.create(&set).await {
            Ok(_) => {
                if size > 0 {
                    let message = format!("Scaled up replica set {name} from 0 to {size}");
                    recorder.normal(deployment, "ScalingReplicaSet", message);
                }
                Ok(())
            }
            Err(error) if error.is_namespace_ending() => Err(error),
            Err(error) if error.is_conflict() => {
                objects.replace_status(&status::collided(deployment)).await?;
                Err(error)
            }
            Err(error) => {
                let (changed, message) = status::refused(deployment, name, &said(&error), self.frame.now_unix_ms());
                recorder.warning(deployment, status::REFUSED, message);
                if changed != *deployment {
                    objects.replace_status(&changed).await?;
                }
                Err(error)
            }
        }
    }
}

fn takes(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let selector = deployment.spec.as_ref().map(|spec| &spec.selector);
    selector.is_some_and(|selector| selects!(selector, set.metadata.labels.as_ref()))
}

/// A Deployment that is recreated waits for the last old Pod to go.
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

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<Deployment>().owned_by::<ReplicaSet, Deployment>();
        on.keys::<ReplicaSet>(|change, cache| claims::takers::<ReplicaSet, Deployment>(change, cache, takes));
        on.keys::<Pod>(|change, cache| waits_for(change, cache).into_iter().collect());
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let Some(deployment) = cache.get::<Deployment>(key) else {
            return Ok(Next::OnChange);
        };
        let sets = self.sets(&deployment).await?;
        let plan = plan::plan(View {
            deployment: &deployment,
            sets,
            has_pods: &|set| {
                let pods = cache.owned::<Pod>(set.metadata.uid.as_deref().unwrap_or_default());
                pods.iter().any(|pod| !pods::is_finished(pod))
            },
            now_unix_ms: self.frame.now_unix_ms(),
        });
        for write in plan.writes {
            match self.write(&deployment, write).await {
                // Nothing can be created there any more, and soon all is gone.
                Err(error) if error.is_namespace_ending() => return Ok(Next::OnChange),
                other => other?,
            }
        }
        if let Some(changed) = &plan.deployment {
            self.hands.objects.replace_status(changed).await?;
        }
        let wait = plan.look_again_ms.map(Duration::from_millis);
        Ok(wait.map_or(Next::OnChange, Next::After))
    }
}
