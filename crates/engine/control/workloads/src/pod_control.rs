//! `PodControl`: creates and deletes a workload's Pods in batches and records the Events.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, ControllerContext, EventRecorder, Kind, TypedClient, burst_max};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;

use crate::adoption;

/// Maximum number of concurrent requests for one workload. The API server handles a batch on the controller's own task,
/// so a larger one delays all other writes, and creates Pods faster than they can be scheduled.
const CONCURRENCY_MAX: usize = 8;

/// The API client and event recorder of one controller.
#[derive(Clone)]
pub(crate) struct PodControl {
    /// The controller's client.
    pub objects: TypedClient,
    /// The controller's event recorder.
    pub recorder: EventRecorder,
}

impl PodControl {
    /// Creates a `PodControl` that acts as the ServiceAccount `account` and records Events as `source`.
    pub(crate) fn new(context: &ControllerContext, account: &'static str, source: &'static str) -> Self {
        Self {
            objects: context.client(account),
            recorder: context.recorder_as(source, account),
        }
    }

    /// Creates Pods with slow start. Returns the created Pods, with the stored metadata and the requested spec, and
    /// the first error. No further batch is tried after a failure, because its cause usually affects all Pods.
    /// Of large Pods, only as many are taken from `pods` as [`burst_max`] allows.
    pub(crate) async fn create<O: Kind>(
        &self,
        owner: &O,
        pods: impl Iterator<Item = Pod>,
    ) -> (Vec<Arc<Pod>>, Option<ControlError>) {
        let mut pods = pods.peekable();
        let count = pods.peek().map_or(0, burst_max);
        let pods = pods.take(count).collect();
        let outcomes = slow_start(pods, |pod| async move {
            let metadata = self.objects.create_for_metadata(&pod).await?;
            Ok(Arc::new(Pod { metadata, ..pod }))
        })
        .await;
        let (mut created, mut failure) = (Vec::with_capacity(outcomes.len()), None);
        for outcome in outcomes {
            match outcome {
                Ok(pod) => {
                    let name = pod.metadata.name.as_deref().unwrap_or_default();
                    self.recorder
                        .normal(owner, "SuccessfulCreate", format!("Created pod: {name}"));
                    created.push(pod);
                }
                // Ignore the error: the namespace is terminating, and the workload with it.
                Err(error) if error.is_namespace_terminating() => {}
                Err(error) => {
                    let message = format!("Error creating: {}", event_message(&error));
                    self.recorder.warning(owner, "FailedCreate", message);
                    failure.get_or_insert(error);
                }
            }
        }
        (created, failure)
    }

    /// Deletes Pods and returns the first error.
    pub(crate) async fn delete<O: Kind>(&self, owner: &O, pods: &[Arc<Pod>]) -> Option<ControlError> {
        let mut failure = None;
        for pods in pods.chunks(CONCURRENCY_MAX) {
            let outcomes = join_all(pods.iter().map(|pod| adoption::delete(&self.objects, &**pod))).await;
            for (pod, outcome) in pods.iter().zip(outcomes) {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                match outcome {
                    Ok(()) => self
                        .recorder
                        .normal(owner, "SuccessfulDelete", format!("Deleted pod: {name}")),
                    Err(error) => {
                        let message = format!("Error deleting: {}", event_message(&error));
                        self.recorder.warning(owner, "FailedDelete", message);
                        failure.get_or_insert(error);
                    }
                }
            }
        }
        failure
    }
}

/// Runs `act` in batches of 1, 2, 4 and so on, like upstream's `slowStartBatch`, stopping after a batch with a failure.
pub(crate) async fn slow_start<T, R, F>(items: Vec<T>, act: impl Fn(T) -> F) -> Vec<Result<R, ControlError>>
where
    F: Future<Output = Result<R, ControlError>>,
{
    let (mut outcomes, mut items, mut together) = (Vec::with_capacity(items.len()), items.into_iter(), 1);
    loop {
        let batch: Vec<F> = items.by_ref().take(together).map(&act).collect();
        if batch.is_empty() {
            return outcomes;
        }
        let done = join_all(batch).await;
        let is_failure = done.iter().any(Result::is_err);
        outcomes.extend(done);
        if is_failure {
            return outcomes;
        }
        together = (together * 2).min(CONCURRENCY_MAX);
    }
}

/// Returns an error's text for an Event: the Status message for an API error.
pub(crate) fn event_message(error: &ControlError) -> String {
    match error {
        ControlError::Api { message, .. } => message.clone(),
        other => other.to_string(),
    }
}
