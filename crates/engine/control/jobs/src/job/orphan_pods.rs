//! Removes the Job tracking finalizer from Pods whose Job is gone or finished, or whose namespace is terminating.

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches, controller_of,
};
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, Pod};

use super::{adoption, is_ours, state};
use crate::pods;

/// Reconciler of orphan Pods, keyed by Pod.
pub(crate) struct OrphanPods {
    cache: Arc<Cache>,
    objects: TypedClient,
}

impl OrphanPods {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            cache: context.cache.clone(),
            objects: context.client(super::ACCOUNT),
        }
    }
}

/// Returns whether a Pod has the tracking finalizer although no Job will ever count it.
fn is_orphan(pod: &Pod, cache: &Cache) -> bool {
    if !pods::is_tracked(pod) {
        return false;
    }
    let Some(owner) = controller_of(&pod.metadata) else {
        return true;
    };
    if owner.kind != Job::KIND || owner.api_version != Job::API_VERSION {
        return false;
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let job = cache.get::<Job>(&Key::new(namespace, &owner.name));
    match job.filter(|job| job.metadata.uid.as_ref() == Some(&owner.uid)) {
        Some(job) => is_ours(&job) && (state::is_finished(&job) || is_terminating(namespace, cache)),
        None => true,
    }
}

/// A terminating namespace deletes its Jobs only after its Pods. A Job with `backoffLimitPerIndex` keeps a failed Pod
/// until it has created the next one, which such a namespace refuses.
fn is_terminating(namespace: &str, cache: &Cache) -> bool {
    let namespace = cache.get::<Namespace>(&Key::new("", namespace));
    namespace.is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_some())
}

impl Reconciler for OrphanPods {
    const NAME: &'static str = "job-finalizers";
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Pod>(|change, cache| {
            let stray = change.after.as_ref().filter(|pod| is_orphan(pod, cache));
            stray.map(|_| change.key.clone()).into_iter().collect()
        });
        on.watches::<Namespace>(|change, cache| {
            if !is_terminating(&change.key.name, cache) {
                return Vec::new();
            }
            let all = cache.in_namespace::<Pod>(&change.key.name);
            let tracked = all.iter().filter(|pod| pods::is_tracked(pod));
            tracked.map(|pod| Key::of(&**pod)).collect()
        });
        on.watches::<Job>(|change, cache| {
            let is_terminal = change.after.as_ref().is_none_or(|job| state::is_finished(job));
            let job = change.latest().filter(|_| is_terminal);
            let uid = job.and_then(|job| job.metadata.uid.as_deref());
            let owned = uid.map(|uid| cache.owned::<Pod>(uid)).unwrap_or_default();
            owned
                .iter()
                .filter(|pod| pods::is_tracked(pod))
                .map(|pod| Key::of(&**pod))
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        if let Some(pod) = self.cache.get::<Pod>(key).filter(|pod| is_orphan(pod, &self.cache)) {
            if let Some(owner) = controller_of(&pod.metadata) {
                self.cache
                    .check_readable::<Job>(&Key::new(&key.namespace, &owner.name))?;
            }
            adoption::release(&self.objects, &pod).await?;
        }
        Ok(Requeue::OnChange)
    }
}
