//! The pod worker's steps that kill containers and terminate the pod.

use std::path::PathBuf;
use std::time::Duration;

use engenho_podspec::{AdmissionError, log_directory};

use super::{Next, PodWorker};
use crate::clock;
use crate::pods::kill::KillRequest;
use crate::pods::plan::{ContainerIndex, KillReason, Termination};
use crate::pods::state::InterruptOn;
use crate::pods::{containers, failover};

/// Delay after the cleanup of a removed pod failed, in milliseconds.
const CLEANUP_RETRY_MS: u64 = 5_000;
/// Time after which a termination that is still running is checkpointed. Most end sooner, and need only one checkpoint.
const CHECKPOINT_AFTER: Duration = Duration::from_millis(500);
/// Key in `Retries` for killing containers and releasing resources.
const TERMINATE: &str = "/terminate";

/// A cause to keep a pod's last log. The deletion of a failed pod starts the log's day anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PodEnd {
    Failed,
    Deleted,
}

impl PodWorker {
    /// Fails a pod that did not pass admission. Nothing of it has run.
    pub(super) fn reject(&mut self, rejection: &AdmissionError) {
        self.deps
            .recorder
            .warning(&self.pod, rejection.reason.clone(), rejection.message.clone());
        self.status.reject(&self.desired, &self.pod, rejection);
        self.terminate(Termination::default());
    }

    /// Begins the pod's termination, or shortens its grace period.
    pub(super) fn terminate(&mut self, termination: Termination) {
        self.probes.stop_startup_and_liveness();
        self.termination.begin(&self.desired, termination);
    }

    /// Kills one container. Returns true if it has stopped.
    pub(super) async fn kill_container(
        &mut self,
        id: &str,
        part: ContainerIndex,
        reason: KillReason,
        message: String,
    ) -> bool {
        self.runtime.invalidate();
        let (Some(instance), Some(spec)) = (self.runtime.instance(id).cloned(), containers::at(&self.pod, part)) else {
            return false;
        };
        let request = KillRequest::new(&self.pod, &spec.container, instance, reason, message);
        let deps = self.deps.clone();
        let killing = Box::pin(deps.killer.kill_container(request));
        let killed = self.interruptible(InterruptOn::Termination, killing).await;
        self.runtime.invalidate();
        match killed {
            Some(Ok(())) => true,
            Some(Err(error)) => {
                let message = format!("error killing container {}: {error}", spec.container.name);
                deps.recorder.warning(&self.pod, "FailedKillPod", message);
                self.back_off_termination().await;
                false
            }
            None => false,
        }
    }

    /// Stops all containers and sandboxes of the terminating pod.
    pub(super) async fn kill_pod(&mut self) {
        let deps = self.deps.clone();
        let (status, deadline) = (self.runtime.status().clone(), self.termination.deadline());
        let mut killing = Box::pin(deps.killer.kill_pod(self.pod.clone(), status, deadline));
        self.runtime.invalidate();
        let mut is_saved = false;
        let killed = loop {
            let limit = if is_saved { Duration::MAX } else { CHECKPOINT_AFTER };
            let waiting = tokio::time::timeout(limit, &mut killing);
            match self.interruptible(InterruptOn::ShorterGrace, waiting).await {
                Some(Ok(killed)) => break Some(killed),
                Some(Err(_)) => {
                    is_saved = true;
                    self.save_deletion().await;
                }
                // The kill goes on with the earlier deadline, so that no hook runs twice and no signal is sent twice.
                None if self.is_interrupted(InterruptOn::ShorterGrace) => self.apply_update(false),
                None => break None,
            }
        };
        // A refresh during the kill has cached containers that were still running.
        self.runtime.invalidate();
        match killed {
            Some(Ok(())) => {
                self.termination.mark_stopped();
                self.retries.reset(TERMINATE);
            }
            Some(Err(error)) => {
                deps.recorder
                    .warning(&self.pod, "FailedKillPod", format!("error killing pod: {error}"));
                self.back_off_termination().await;
            }
            None => {}
        }
    }

    /// Checkpoints that the pod is deleted, so that it does not start again after a reboot without the API server.
    async fn save_deletion(&mut self) {
        // An orphan has neither a spec nor a checkpoint to restore.
        if self.desired.metadata.deletion_timestamp.is_some() && self.desired.spec.is_some() {
            self.save_checkpoint().await;
        }
    }

    /// Releases the node resources of the stopped pod.
    pub(super) async fn release(&mut self) {
        self.save_deletion().await;
        let (deps, uid) = (self.deps.clone(), self.uid.clone());
        let pod = self.inbox.peek_update().pod;
        let releasing = async {
            if failover::is_failed_over(&pod) {
                let kept = deps.volumes.keep_empty_dirs(pod.clone()).await;
                if let Some(path) = kept.map_err(|error| error.to_string())? {
                    let node = deps.node.name();
                    let message = format!("The pod's emptyDirs are kept for a day in {} on {node}", path.display());
                    deps.recorder.warning(&pod, "EmptyDirKept", message);
                }
            }
            deps.cleanup.release(&uid).await
        };
        match self.interruptible(InterruptOn::ShorterGrace, releasing).await {
            Some(Ok(())) => {
                self.termination.mark_released();
                self.volumes.set_unmounted();
                self.retries.reset(TERMINATE);
            }
            Some(Err(problem)) => {
                tracing::info!(uid = self.uid, problem, "failed to release pod resources; retrying");
                self.back_off_termination().await;
            }
            None => {}
        }
    }

    /// Waits before a failed kill or release is retried.
    async fn back_off_termination(&mut self) {
        let until_ms = self.retries.next_retry_ms(TERMINATE);
        self.interruptible(InterruptOn::ShorterGrace, clock::until(until_ms))
            .await;
    }

    /// Publishes the final status of a terminated pod. Its dead containers and logs stay until the pod is removed.
    pub(super) async fn finish(&mut self) -> Next {
        self.publish();
        self.status.finalize();
        let update = self.inbox.peek_update();
        let is_deleted = update.is_removed || update.pod.metadata.deletion_timestamp.is_some();
        let has_failed = self.status.current().phase.as_deref() == Some("Failed");
        let end = is_deleted.then_some(PodEnd::Deleted);
        let end = end.or(has_failed.then_some(PodEnd::Failed));
        if end != self.last_log {
            let keeping = Box::pin(self.deps.cleanup.keep_last_log(&self.pod, self.runtime.status()));
            if self.deps.stop.run_until_cancelled(keeping).await.is_none() {
                return Next::Wait(None);
            }
            self.last_log = end;
        }
        if update.is_removed {
            if let Err(problem) = self.remove().await {
                tracing::info!(uid = self.uid, problem, "failed to clean up removed pod; retrying");
                self.runtime.invalidate();
                return Next::Wait(Some(clock::now_ms() + CLEANUP_RETRY_MS));
            }
            return Next::Exit;
        }
        self.save_checkpoint().await;
        if update.pod.metadata.deletion_timestamp.is_some() {
            self.status.delete_pod(&self.desired);
        }
        self.runtime.collect_garbage(self.status.is_evicted()).await;
        Next::Wait(None)
    }

    /// Deletes everything that is left of a removed pod.
    async fn remove(&self) -> Result<(), String> {
        self.runtime.remove_all().await.map_err(|error| error.to_string())?;
        let settings = self.deps.node.settings();
        let log_dir = PathBuf::from(log_directory(&self.context(&settings)));
        self.deps.cleanup.remove(&self.uid, log_dir).await?;
        self.status.forget(&self.uid);
        Ok(())
    }
}
