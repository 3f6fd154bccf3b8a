//! The pod worker's step for a host shutdown: stops the containers without ending the pod, which runs again after the
//! next boot. Its volumes and devices stay allocated.

use engenho_cri::RuntimeError;
use engenho_podspec::restart::RestartPolicy;

use super::{Next, PodWorker};
use crate::pods::deadline::Deadline;
use crate::pods::plan::Termination;

impl PodWorker {
    /// Stops the pod within `grace_s`. It replaces every further sync, unless the pod terminates.
    pub(super) async fn suspend(&mut self, grace_s: u32) -> Result<Next, RuntimeError> {
        if self.cannot_run_again() {
            // Publish first, so that a pod that has just completed keeps its result.
            self.publish();
            self.terminate(Termination::for_shutdown(grace_s));
            return Ok(Next::Sync);
        }
        if self.stop_for_restart(grace_s).await? {
            self.publish();
            self.save_checkpoint().await;
            self.inbox.wakeup().mark_suspended();
        }
        Ok(Next::Wait(None))
    }

    /// Returns true if the restart policy allows the pod no second sandbox.
    pub(super) fn cannot_run_again(&self) -> bool {
        let policy = self.pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        policy == Some("Never") && !self.runtime.status().containers.is_empty()
    }

    /// Stops the containers and the sandbox without completing the pod. Returns false if the kubelet stops first.
    pub(super) async fn stop_for_restart(&mut self, grace_s: u32) -> Result<bool, RuntimeError> {
        let status = self.runtime.status().clone();
        if status.is_alive() {
            self.probes.stop_startup_and_liveness();
            let running = status.containers.iter().filter(|instance| instance.may_run());
            self.interrupted
                .extend(running.map(|instance| instance.status.id.clone()));
            self.runtime.invalidate();
            // No status is published meanwhile, because the exit codes could complete the pod.
            let deps = self.deps.clone();
            let killing = deps
                .killer
                .kill_pod(self.pod.clone(), status, Deadline::after(grace_s.into()));
            let Some(killed) = deps.stop.run_until_cancelled(Box::pin(killing)).await else {
                return Ok(false);
            };
            killed?;
            self.refresh().await?;
        }
        let unfinished = self.unfinished_containers();
        if !unfinished.is_empty() {
            self.runtime.remove_for_restart(&unfinished).await?;
            self.refresh().await?;
        }
        Ok(true)
    }

    /// Returns the IDs of the `OnFailure` containers that answered the stop signal with exit code 0. If they stayed in
    /// the runtime, their interrupted work would count as complete.
    fn unfinished_containers(&self) -> Vec<String> {
        let containers = self.pod.spec.iter().flat_map(|spec| &spec.containers);
        let unfinished = containers.filter_map(|container| {
            let last = &self.runtime.status().last(&container.name)?.status;
            let policy = RestartPolicy::of(&self.pod, container, self.deps.node.features());
            let seems_complete = !policy.is_never() && !policy.restarts(last.exit_code);
            (seems_complete && self.interrupted.contains(&last.id)).then(|| last.id.clone())
        });
        unfinished.collect()
    }
}
