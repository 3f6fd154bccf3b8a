//! The pod worker's step for a failed volume: kills the pod and unmounts the volume, so that the next plan mounts it
//! anew and applies the restart policy. The pod's emptyDirs stay.

use engenho_podspec::status::Failure;

use super::{Next, PodWorker};
use crate::clock;
use crate::pods::plan::{MOUNT, Termination};
use crate::pods::state::InterruptOn;

/// Reason of the Event, and of the failure of a pod that cannot restart.
const REASON: &str = "VolumeFailed";
/// Key in `Retries`.
const REMOUNT: &str = "/remount";

impl PodWorker {
    /// Requests a remount if a volume has failed, and returns whether it did. No container may start then, because
    /// another node may run the pod's replacement. The driver's own request can come later than a restart.
    pub(super) async fn requests_remount(&mut self) -> bool {
        let store = self.deps.volume_store.clone();
        let Some(store) = store.filter(|_| !self.termination.is_terminating()) else {
            return false;
        };
        let Some(driver) = store.driver_to_remount(&self.pod).await else {
            return false;
        };
        self.inbox.wakeup().set_remount(Some(&driver));
        true
    }

    /// Stops the pod and releases its volumes of a CSI driver. It replaces every sync until it has succeeded.
    pub(super) async fn remount(&mut self, driver: &str) -> Next {
        match self.try_remount(driver).await {
            Some(Ok(())) => {
                self.inbox.wakeup().set_remount(None);
                self.retries.reset(REMOUNT);
                self.retries.reset(MOUNT);
            }
            Some(Err(problem)) => {
                let message = format!("failed to release a failed volume: {problem}");
                self.deps.recorder.warning(&self.pod, "FailedMount", message);
                let retry = clock::until(self.retries.next_retry_ms(REMOUNT));
                self.interruptible(InterruptOn::Termination, retry).await;
            }
            None => {}
        }
        Next::Sync
    }

    /// Returns `None` if interrupted.
    async fn try_remount(&mut self, driver: &str) -> Option<Result<(), String>> {
        let (deps, uid) = (self.deps.clone(), self.uid.clone());
        if self.runtime.status().is_alive() {
            let message = "A volume has failed. Stopping the pod to mount the volume again.";
            deps.recorder.warning(&self.pod, REASON, message);
        }
        if self.cannot_run_again() {
            self.publish();
            let failure = Failure {
                reason: REASON.to_owned(),
                message: "Pod was terminated because its volume failed.".to_owned(),
                is_disruption: true,
            };
            self.terminate(Termination {
                grace_s: Some(0),
                failure: Some(failure),
            });
            return Some(Ok(()));
        }
        match Box::pin(self.stop_for_restart(0)).await {
            Ok(true) => self.publish(),
            Ok(false) => return None,
            Err(error) => return Some(Err(error.to_string())),
        }
        self.interrupted.clear();
        self.volumes.set_unmounted();
        let releasing = deps.volumes.release_driver(&uid, driver);
        let released = self.interruptible(InterruptOn::Termination, releasing).await?;
        Some(released.map_err(|error| error.to_string()))
    }
}
