//! ReplicaSet and ReplicationController controllers.

mod kinds;
mod plan;
mod rank;
#[cfg(test)]
pub(crate) mod samples;
mod summaries;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selects;
use engenho_controller_runtime::{
    ControlError, ControllerContext, Key, Reconciler, Requeue, Watches, controller_of, controller_reference,
};
use engenho_features::Feature;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;

use self::summaries::Summaries;
use crate::pod_control::{PodControl, event_message};
use crate::{adoption, debounce, pods};

pub(crate) use kinds::Replicated;
pub(crate) use plan::replicas;
#[cfg(test)]
pub(crate) use plan::{Step, min_ready_s, status, step};
#[cfg(test)]
pub(crate) use rank::victims;
pub(crate) use summaries::Summary;

/// The controller of one of the two kinds.
pub(crate) struct Replicas<T> {
    context: ControllerContext,
    control: PodControl,
    summaries: Arc<Summaries>,
    /// The terminating Pods that have not finished, if the status reports them.
    terminating: Option<Arc<Summaries>>,
    kind: std::marker::PhantomData<fn() -> T>,
}

impl<T: Replicated> Replicas<T> {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let control = PodControl::new(context, T::CONTROLLER, T::CONTROLLER);
        let features = control.objects.features();
        let reports_terminating =
            T::HAS_TERMINATING && features.enabled(Feature::DeploymentReplicaSetTerminatingReplicas);
        Self {
            context: context.clone(),
            control,
            summaries: Arc::default(),
            terminating: reports_terminating.then(Arc::default),
            kind: std::marker::PhantomData,
        }
    }

    /// Adopts and releases Pods, and returns the active ones.
    async fn pods(&self, owner: &T, set: &ReplicaSet) -> Result<Vec<Arc<Pod>>, ControlError> {
        let cache = &self.context.cache;
        adoption::of(cache, owner, pods::is_active, |pod| matches_selector(set, pod))
            .settle(&self.control.objects, owner)
            .await
    }

    /// Returns the summaries of the active Pods, unless a Pod must be adopted, released or deleted.
    fn summaries(&self, set: &ReplicaSet) -> Option<Vec<Summary>> {
        let metadata = &set.metadata;
        let selector = &set.spec.selector;
        let active = self.summaries.of(metadata.uid.as_deref()?);
        let orphans = self.context.cache.orphans::<Pod>(metadata.namespace.as_deref()?);
        let needs_pods = matches!(plan::step(set, active.len()), plan::Step::Delete(_))
            || Summary::count_matching(&active, |labels| selects!(selector, Some(labels))) < active.len()
            || orphans
                .iter()
                .any(|pod| pods::is_active(pod) && matches_selector(set, pod));
        (!needs_pods).then_some(active)
    }

    /// Counts the terminating Pods, if the status reports them.
    fn count_terminating(&self, set: &ReplicaSet) -> Option<usize> {
        let selector = &set.spec.selector;
        let owned = self.terminating.as_ref()?.of(set.metadata.uid.as_deref()?);
        Some(Summary::count_matching(&owned, |labels| {
            selects!(selector, Some(labels))
        }))
    }

    /// Counts the active Pods on each node, across all ReplicaSets with the same owner.
    fn neighbours(&self, set: &ReplicaSet, own: &[Arc<Pod>]) -> BTreeMap<String, usize> {
        let cache = &self.context.cache;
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

/// Returns the summaries of active Pods.
pub(crate) fn summarize(pods: &[Arc<Pod>]) -> Vec<Summary> {
    pods.iter().map(|pod| Summary::of(pod)).collect()
}

fn is_still_terminating(pod: &Pod) -> bool {
    pods::is_terminating(pod) && !pods::is_finished(pod)
}

fn matches_selector(set: &ReplicaSet, pod: &Pod) -> bool {
    selects!(&set.spec.selector, pod.metadata.labels.as_ref())
}

impl<T: Replicated> Reconciler for Replicas<T> {
    const NAME: &'static str = T::CONTROLLER;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.subject::<T>().reads::<ReplicaSet>();
        let queue = on.queue().clone();
        on.cache().subscribe::<T>(move |change, _| {
            let mut wait = Duration::ZERO;
            if let (Some(before), Some(after)) = (&change.before, &change.after) {
                let (before, after) = (before.as_set(), after.as_set());
                // A status change is usually this controller's own write, so debounce it.
                if before.metadata.generation == after.metadata.generation && before.status != after.status {
                    wait = debounce::batch_period(replicas(&after));
                }
            }
            queue.add_after(change.key.clone(), wait);
        });
        // Before the active Pods, so that a reconcile finds a deleted Pod in at least one of the two.
        if let Some(terminating) = self.terminating.clone() {
            on.cache()
                .subscribe::<Pod>(move |change, _| terminating.apply(T::KIND, is_still_terminating, change));
        }
        let summaries = Arc::clone(&self.summaries);
        on.cache()
            .subscribe::<Pod>(move |change, _| summaries.apply(T::KIND, pods::is_active, change));
        debounce::pods_of::<T>(on, |owner| replicas(&owner.as_set()));
        on.watches::<Pod>(|change, cache| {
            adoption::adopters::<Pod, T>(change, cache, |owner, pod| matches_selector(&owner.as_set(), pod))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(owner) = self.context.cache.get::<T>(key) else {
            return Ok(Requeue::OnChange);
        };
        self.context.cache.check_children_readable::<Pod>(key)?;
        let set = owner.as_set();
        let (mut active, mut pods) = match self.summaries(&set) {
            Some(active) => (active, Vec::new()),
            None => {
                let pods = self.pods(&owner, &set).await?;
                (summarize(&pods), pods)
            }
        };
        let mut terminating = self.count_terminating(&set);
        let now = self.context.now_unix_ms();
        let step = if set.metadata.deletion_timestamp.is_some() {
            plan::Step::Idle
        } else {
            plan::step(&set, active.len())
        };
        let mut failure = None;
        match step {
            plan::Step::Idle => {}
            plan::Step::Create(count) => {
                let pod = plan::new_pod(&set, controller_reference(&*owner));
                let (created, failed) = self.control.create(&*owner, std::iter::repeat_n(pod, count)).await;
                active.extend(summarize(&created));
                failure = failed.map(|error| ("FailedCreate", error));
            }
            plan::Step::Delete(count) => {
                let neighbours = self.neighbours(&set, &pods);
                let gone = rank::victims(&mut pods, count, &neighbours, plan::min_ready_s(&set), now);
                active = summarize(&pods);
                let failed = self.control.delete(&*owner, &gone).await;
                if failed.is_none() {
                    terminating = terminating.map(|before| before + gone.len());
                }
                failure = failed.map(|error| ("FailedDelete", error));
            }
        }
        let replica_failure = failure.as_ref().map(|(reason, error)| (*reason, event_message(error)));
        let mut status = plan::status(&set, &active, replica_failure, now);
        status.terminating_replicas = terminating.and_then(|count| i32::try_from(count).ok());
        if set.status.as_ref() != Some(&status) {
            self.control.objects.replace_status(&owner.with_status(status)).await?;
        }
        if let Some((_, error)) = failure {
            return Err(error);
        }
        let waits = active
            .iter()
            .filter_map(|pod| pod.readiness.available_in_ms(plan::min_ready_s(&set), now));
        let wait = waits.min();
        Ok(wait.map_or(Requeue::OnChange, |wait| Requeue::After(Duration::from_millis(wait))))
    }
}
