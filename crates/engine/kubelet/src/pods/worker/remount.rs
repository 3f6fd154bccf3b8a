//! The pod worker's step for a failed volume: kills the pod and unmounts the volume, so that the next plan mounts it
//! anew and applies the restart policy. The pod's emptyDirs stay.

use engenho_podspec::status::Failure;
use engenho_volume_api::DRIVER;

use super::{Next, PodWorker};
use crate::clock;
use crate::pods::plan::{MOUNT, Termination};
use crate::pods::state::InterruptOn;

/// Reason of the Event, and of the failure of a pod that cannot restart.
const REASON: &str = "VolumeFailed";
/// Keys in `Retries`.
const REMOUNT: &str = "/remount";
const CONFIRM: &str = "/confirm-volumes";

impl PodWorker {
    /// Returns whether the pod's sized and replicated volumes are known to work. No container may start otherwise,
    /// because another node may run the pod's replacement. Requests a remount of a failed volume, since the driver's
    /// own request can come later than a restart. If the state is unknown, it waits until the next attempt is due.
    pub(super) async fn confirm_volumes(&mut self) -> bool {
        let deps = self.deps.clone();
        let Some(store) = &deps.volume_store else {
            return true;
        };
        if self.termination.is_terminating() || !store.is_used_by(&self.uid, &deps.volumes) {
            return true;
        }
        match store.has_failed_device(&self.uid).await {
            Ok(has_failed) => {
                self.retries.reset(CONFIRM);
                if has_failed {
                    self.inbox.wakeup().set_remount(Some(DRIVER));
                }
                !has_failed
            }
            Err(problem) => {
                let message = format!("containers wait until the state of their volumes is known: {problem}");
                deps.recorder.warning(&self.pod, "FailedMount", message);
                let retry = clock::until(self.retries.next_retry_ms(CONFIRM));
                self.interruptible(InterruptOn::Termination, retry).await;
                false
            }
        }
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
