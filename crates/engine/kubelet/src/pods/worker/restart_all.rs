//! The pod worker's step for `RestartAllContainers`: removes the containers, so that the next plan starts the pod anew.

use super::PodWorker;
use crate::clock;
use crate::pods::plan::RESTART_ALL;
use crate::pods::runtime_status::ContainerInstance;
use crate::pods::state::InterruptOn;

/// Minimum time between two restarts, in milliseconds. Upstream has no back-off here, only its relist period.
const INTERVAL_MS_MIN: u64 = 1_000;

impl PodWorker {
    /// Kills these containers and removes them in order. The sandbox and the volumes stay.
    pub(super) async fn restart_all(&mut self, ids: &[String]) {
        let running: Vec<ContainerInstance> = ids
            .iter()
            .filter_map(|id| self.runtime.instance(id))
            .filter(|instance| instance.may_run())
            .cloned()
            .collect();
        let deps = self.deps.clone();
        let killing = Box::pin(deps.killer.kill_now(self.pod.clone(), running));
        let killed = self.interruptible(InterruptOn::Termination, killing).await;
        self.runtime.invalidate();
        let removed = match killed {
            Some(Ok(())) => self.runtime.remove_for_restart(ids).await,
            Some(Err(error)) => Err(error),
            None => return,
        };
        if let Err(error) = removed {
            let message = format!("error restarting all containers: {error}");
            deps.recorder.warning(&self.pod, "FailedKillPod", message);
            self.retries.failed(RESTART_ALL);
            return;
        }
        self.restarts.clear_waiting();
        self.retries.succeeded(RESTART_ALL, clock::now_ms() + INTERVAL_MS_MIN);
    }
}
