//! Creates and deletes the Pods of a workload, many at a time, and tells users of it.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Frame, Kind, Objects, Recorder};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;

use crate::claims;

/// Most requests that are under way at the same time for one workload.
const TOGETHER_MAX: usize = 32;

/// Writes for one controller.
#[derive(Clone)]
pub(crate) struct Hands {
    /// The controller's client.
    pub objects: Objects,
    /// The controller's events.
    pub recorder: Recorder,
}

impl Hands {
    /// The hands of the controller with that service account, which tells of itself as `source`.
    pub fn new(frame: &Frame, account: &'static str, source: &'static str) -> Self {
        Self {
            objects: frame.objects(account),
            recorder: frame.recorder_as(source, account),
        }
    }

    /// Creates Pods, and gives those that were, with the first failure. What one Pod is refused for, the others mostly
    /// are too: after a failure no further ones are tried.
    pub async fn create<O: Kind>(&self, owner: &O, pods: Vec<Pod>) -> (Vec<Arc<Pod>>, Option<ControlError>) {
        let outcomes = slowly(pods, |pod| async move { self.objects.create(&pod).await }).await;
        let (mut created, mut failure) = (Vec::with_capacity(outcomes.len()), None);
        for outcome in outcomes {
            match outcome {
                Ok(pod) => {
                    let name = pod.metadata.name.as_deref().unwrap_or_default();
                    self.recorder
                        .normal(owner, "SuccessfulCreate", format!("Created pod: {name}"));
                    created.push(Arc::new(pod));
                }
                // Whatever is created there is refused until the namespace is gone, and its workloads with it.
                Err(error) if error.is_namespace_ending() => {}
                Err(error) => {
                    let message = format!("Error creating: {}", said(&error));
                    self.recorder.warning(owner, "FailedCreate", message);
                    failure.get_or_insert(error);
                }
            }
        }
        (created, failure)
    }

    /// Deletes Pods, and gives the first failure.
    pub async fn delete<O: Kind>(&self, owner: &O, pods: &[Arc<Pod>]) -> Option<ControlError> {
        let mut failure = None;
        for pods in pods.chunks(TOGETHER_MAX) {
            let outcomes = join_all(pods.iter().map(|pod| claims::delete(&self.objects, &**pod))).await;
            for (pod, outcome) in pods.iter().zip(outcomes) {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                match outcome {
                    Ok(()) => self
                        .recorder
                        .normal(owner, "SuccessfulDelete", format!("Deleted pod: {name}")),
                    Err(error) => {
                        let message = format!("Error deleting: {}", said(&error));
                        self.recorder.warning(owner, "FailedDelete", message);
                        failure.get_or_insert(error);
                    }
                }
            }
        }
        failure
    }
}

/// Does one thing, then two, then four: until all are done or one of them failed.
pub(crate) async fn slowly<T, R, F>(items: Vec<T>, act: impl Fn(T) -> F) -> Vec<Result<R, ControlError>>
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
        together = (together * 2).min(TOGETHER_MAX);
    }
}

/// What users are told of an error: the words of the API, if it was the API.
pub(crate) fn said(error: &ControlError) -> String {
    match error {
        ControlError::Refused { message, .. } => message.clone(),
        other => other.to_string(),
    }
}
