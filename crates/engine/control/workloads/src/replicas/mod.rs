//! ReplicaSets and ReplicationControllers: so many Pods of one template.

mod kinds;
mod plan;
mod rank;
#[cfg(test)]
pub(crate) mod samples;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selects;
use engenho_controller_runtime::{
    ControlError, Frame, Key, Next, Reconciler, Watching, controller_of, controller_reference,
};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;

use crate::hands::{Hands, said};
use crate::{calm, claims, pods};

pub(crate) use kinds::Replicated;
pub(crate) use plan::replicas;
#[cfg(test)]
pub(crate) use plan::{Step, min_ready_s, status, step};
#[cfg(test)]
pub(crate) use rank::victims;

/// Keeps the Pods of all objects of one kind.
pub(crate) struct Replicas<T> {
    frame: Frame,
    hands: Hands,
    kind: std::marker::PhantomData<fn() -> T>,
}

impl<T: Replicated> Replicas<T> {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            hands: Hands::new(frame, T::CONTROLLER, T::CONTROLLER),
            kind: std::marker::PhantomData,
        }
    }

    /// The Pods that count, after adopting and releasing.
    async fn pods(&self, owner: &T, set: &ReplicaSet) -> Result<Vec<Arc<Pod>>, ControlError> {
        let cache = &self.frame.cache;
        claims::of(cache, owner, pods::is_active, |pod| takes(set, pod))
            .settle(&self.hands.objects, owner)
            .await
    }

    /// How many Pods each node runs for the same application: for all ReplicaSets of the Deployment that owns this one.
    fn neighbours(&self, set: &ReplicaSet, own: &[Arc<Pod>]) -> BTreeMap<String, usize> {
        let cache = &self.frame.cache;
        let mut counts = BTreeMap::new();
        let mut count = |pod: &Pod| *counts.entry(pods::node(pod).to_owned()).or_default() += 1;
        match controller_of(&set.metadata) {
            Some(owner) => {
                for sibling in cache.owned::<ReplicaSet>(&owner.uid) {
                    let pods = cache.owned::<Pod>(sibling.metadata.uid.as_deref().unwrap_or_default());
                    pods.iter()
                        .filter(|pod| pods::is_active(pod))
                        .for_each(|pod| count(pod));
                }
            }
            None => own.iter().for_each(|pod| count(pod)),
        }
        counts
    }
}

fn takes(set: &ReplicaSet, pod: &Pod) -> bool {
    let selector = set.spec.as_ref().map(|spec| &spec.selector);
    selector.is_some_and(|selector| selects!(selector, pod.metadata.labels.as_ref()))
}

impl<T: Replicated> Reconciler for Replicas<T> {
    const NAME: &'static str = T::CONTROLLER;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.about::<T>().reads::<ReplicaSet>();
        let queue = on.queue().clone();
        on.cache().subscribe::<T>(move |change, _| {
            let mut wait = Duration::ZERO;
            if let (Some(before), Some(after)) = (&change.before, &change.after) {
                let (before, after) = (before.as_set(), after.as_set());
                // A new status is mostly this controller's own, and no reason for the next one at once.
                if before.metadata.generation == after.metadata.generation && before.status != after.status {
                    wait = calm::patience(replicas(&after));
                }
            }
            queue.add_after(change.key.clone(), wait);
        });
        calm::pods_of::<T>(on, |owner| replicas(&owner.as_set()));
        on.keys::<Pod>(|change, cache| {
            claims::takers::<Pod, T>(change, cache, |owner, pod| takes(&owner.as_set(), pod))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(owner) = self.frame.cache.get::<T>(key) else {
            return Ok(Next::OnChange);
        };
        let set = owner.as_set();
        let mut pods = self.pods(&owner, &set).await?;
        let now = self.frame.now_unix_ms();
        let step = if set.metadata.deletion_timestamp.is_some() {
            plan::Step::Rest
        } else {
            plan::step(&set, pods.len())
        };
        let mut failure = None;
        match step {
            plan::Step::Rest => {}
            plan::Step::Create(count) => {
                let pod = plan::new_pod(&set, controller_reference(&*owner));
                let (created, failed) = self.hands.create(&*owner, vec![pod; count]).await;
                pods.extend(created);
                failure = failed.map(|error| ("FailedCreate", error));
            }
            plan::Step::Delete(count) => {
                let neighbours = self.neighbours(&set, &pods);
                let gone = rank::victims(&mut pods, count, &neighbours, plan::min_ready_s(&set), now);
                let failed = self.hands.delete(&*owner, &gone).await;
                failure = failed.map(|error| ("FailedDelete", error));
            }
        }
        let told = failure.as_ref().map(|(reason, error)| (*reason, said(error)));
        let status = plan::status(&set, &pods, told, now);
        if set.status.as_ref() != Some(&status) {
            self.hands.objects.replace_status(&owner.with_status(status)).await?;
        }
        if let Some((_, error)) = failure {
            return Err(error);
        }
        let wait = pods::next_available_ms(pods.iter().map(|pod| &**pod), plan::min_ready_s(&set), now);
        Ok(wait.map_or(Next::OnChange, |wait| Next::After(Duration::from_millis(wait))))
    }
}
