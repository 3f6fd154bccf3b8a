//! Adoption and release of a Job's Pods (upstream's ControllerRefManager), and removal of the tracking finalizer.

use std::sync::Arc;

use engenho_apimachinery::selector::Selector;
use engenho_apimachinery::try_label_selector;
use engenho_controller_runtime::{Cache, Change, ControlError, Key, TypedClient, controller_of, controller_reference};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::pods::{self, TRACKING};

/// Returns the Jobs that may adopt a changed Pod.
pub(crate) fn wanting(change: &Change<Pod>, cache: &Cache) -> Vec<Key> {
    let stray = change
        .after
        .as_ref()
        .filter(|pod| controller_of(&pod.metadata).is_none());
    let Some(pod) = stray else { return Vec::new() };
    let jobs = cache.in_namespace::<Job>(&change.key.namespace);
    jobs.iter()
        .filter(|job| is_wanted(job, pod))
        .map(|job| Key::of(&**job))
        .collect()
}

/// Returns the orphan Pods that a Job should adopt.
pub(crate) fn wanted(job: &Job, cache: &Cache) -> Vec<Arc<Pod>> {
    let mut strays = cache.orphans::<Pod>(job.metadata.namespace.as_deref().unwrap_or_default());
    strays.retain(|pod| is_wanted(job, pod));
    strays
}

fn selector(job: &Job) -> Option<Selector> {
    try_label_selector!(job.spec.as_ref()?.selector.as_ref()?).ok()
}

fn is_wanted(job: &Job, pod: &Pod) -> bool {
    job.metadata.deletion_timestamp.is_none()
        && !pods::is_deleted(pod)
        && controller_of(&pod.metadata).is_none()
        && selector(job).is_some_and(|selector| selector.selects(pod.metadata.labels.as_ref()))
}

/// Returns whether a Job should release a Pod that no longer matches its selector.
pub(crate) fn is_unwanted(job: &Job, pod: &Pod) -> bool {
    job.metadata.deletion_timestamp.is_none()
        && selector(job).is_some_and(|selector| !selector.selects(pod.metadata.labels.as_ref()))
}

/// Adds the Job's controller reference and the tracking finalizer to a Pod.
pub(crate) async fn adopt(objects: &TypedClient, job: &Job, pod: &Pod) -> Result<(), ControlError> {
    let mut owners = pod.metadata.owner_references.clone().unwrap_or_default();
    owners.retain(|owner| Some(&owner.uid) != job.metadata.uid.as_ref());
    owners.push(controller_reference(job));
    let mut finalizers = pod.metadata.finalizers.clone().unwrap_or_default();
    if !pods::is_tracked(pod) {
        finalizers.push(TRACKING.to_owned());
    }
    patch(
        objects,
        pod,
        json!({"ownerReferences": owners, "finalizers": finalizers}),
    )
    .await
}

/// Removes the Job's owner reference and the tracking finalizer from a Pod.
pub(crate) async fn leave(objects: &TypedClient, job: &Job, pod: &Pod) -> Result<(), ControlError> {
    let mut owners = pod.metadata.owner_references.clone().unwrap_or_default();
    owners.retain(|owner| Some(&owner.uid) != job.metadata.uid.as_ref());
    patch(
        objects,
        pod,
        json!({"ownerReferences": owners, "finalizers": others(pod)}),
    )
    .await
}

/// Removes the tracking finalizer. Fails with a conflict if the Pod changed since it was read.
pub(crate) async fn release(objects: &TypedClient, pod: &Pod) -> Result<(), ControlError> {
    if !pods::is_tracked(pod) {
        return Ok(());
    }
    patch(objects, pod, json!({"finalizers": others(pod)})).await
}

fn others(pod: &Pod) -> Vec<&String> {
    let finalizers = pod.metadata.finalizers.iter().flatten();
    finalizers.filter(|finalizer| *finalizer != TRACKING).collect()
}

/// Patches a Pod's metadata with UID and resourceVersion preconditions. NotFound is not an error.
async fn patch(objects: &TypedClient, pod: &Pod, mut metadata: Value) -> Result<(), ControlError> {
    metadata["uid"] = pods::uid(pod).into();
    metadata["resourceVersion"] = pod.metadata.resource_version.clone().into();
    match objects
        .merge::<Pod>(&Key::of(pod), "", &json!({"metadata": metadata}))
        .await
    {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
