//! Pods that kept the finalizer of Jobs though no Job will count them: theirs is gone, or over.

use std::sync::Arc;

use engenho_controller_runtime::{Cache, ControlError, Frame, Key, Next, Objects, Reconciler, Watching, controller_of};
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;

use super::{claims, is_ours, tally};
use crate::pods;

/// Frees them. Its keys are Pods.
pub(crate) struct Strays {
    cache: Arc<Cache>,
    objects: Objects,
}

impl Strays {
    pub fn new(frame: &Frame) -> Self {
        Self {
            cache: frame.cache.clone(),
            objects: frame.objects(super::ACCOUNT),
        }
    }
}

/// Whether nobody will ever count a Pod that has the finalizer.
fn is_stray(pod: &Pod, cache: &Cache) -> bool {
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
        Some(job) => is_ours(&job) && tally::is_finished(&job),
        None => true,
    }
}

impl Reconciler for Strays {
    const NAME: &'static str = "job-finalizers";
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Pod>(|change, cache| {
            let stray = change.after.as_ref().filter(|pod| is_stray(pod, cache));
            stray.map(|_| change.key.clone()).into_iter().collect()
        });
        on.keys::<Job>(|change, cache| {
            let is_over = change.after.as_ref().is_none_or(|job| tally::is_finished(job));
            let job = change.latest().filter(|_| is_over);
            let uid = job.and_then(|job| job.metadata.uid.as_deref());
            let owned = uid.map(|uid| cache.owned::<Pod>(uid)).unwrap_or_default();
            owned
                .iter()
                .filter(|pod| pods::is_tracked(pod))
                .map(|pod| Key::of(&**pod))
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        if let Some(pod) = self.cache.get::<Pod>(key).filter(|pod| is_stray(pod, &self.cache)) {
            claims::release(&self.objects, &pod).await?;
        }
        Ok(Next::OnChange)
    }
}
