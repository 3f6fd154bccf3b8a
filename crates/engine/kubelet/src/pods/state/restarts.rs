//! Container restarts of one pod: CrashLoopBackOff, waiting reasons, and restarts in progress.

use std::collections::BTreeMap;
use std::time::Duration;

use engenho_apimachinery::duration::format_truncated;
use engenho_podspec::status::Waiting;
use k8s_openapi::api::core::v1::Pod;

use crate::backoff::Backoff;
use crate::clock;
use crate::events::{Kind, Recorder};
use crate::pods::containers::{self, PodContainer};
use crate::pods::format_pod;
use crate::pods::runtime_status::ContainerInstance;

/// The restart state of a pod's containers. The maps are keyed by container name.
#[derive(Default)]
pub(crate) struct RestartState {
    backoff: Backoff,
    /// Waiting reasons of the containers that should run but have not started.
    waiting: BTreeMap<String, Waiting>,
    /// End of the last back-off that an Event was recorded for, so that each is reported once.
    reported_until_ms: BTreeMap<String, u64>,
    /// Containers that are being restarted, as they were before the kill. As with upstream's kubelet, the status goes
    /// from the old container to the new one without a state in between.
    restarting: Vec<ContainerInstance>,
}

impl RestartState {
    /// Creates the state of a new pod worker. `delay_max` lowers the maximum CrashLoopBackOff delay.
    pub(crate) fn new(delay_max: Option<Duration>) -> Self {
        Self {
            backoff: Backoff::with_max(delay_max),
            ..Self::default()
        }
    }

    /// Clears all waiting reasons, when the pod starts anew.
    pub(crate) fn clear_waiting(&mut self) {
        self.waiting.clear();
        self.reported_until_ms.clear();
    }

    /// Returns the crash back-off, for the plan.
    pub(crate) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    /// Returns the waiting reasons, for the pod status.
    pub(crate) fn waiting(&self) -> &BTreeMap<String, Waiting> {
        &self.waiting
    }

    /// Advances the back-off of a container that exited at `exited_ms` and is restarted now.
    pub(crate) fn advance_backoff(&mut self, name: &str, exited_ms: u64) {
        self.backoff.next(name, exited_ms, clock::now_ms());
    }

    /// Resets the back-off of each container whose image or resources differ between two versions of the pod.
    pub(crate) fn reset_changed(&mut self, old: &Pod, new: &Pod) {
        for (old, new) in containers::specified(old).zip(containers::specified(new)) {
            if (&old.image, &old.resources) != (&new.image, &new.resources) {
                self.backoff.forget(&new.name);
            }
        }
    }

    /// Clears the waiting reason of a container that has started.
    pub(crate) fn started(&mut self, name: &str) {
        self.waiting.remove(name);
        self.reported_until_ms.remove(name);
    }

    /// Sets the waiting reason of a container that failed to start. A restart in progress ends with that.
    pub(crate) fn start_failed(&mut self, name: &str, reason: &str, message: String) {
        self.restarting.retain(|instance| instance.name() != name);
        let reason = reason.to_owned();
        self.waiting.insert(name.to_owned(), Waiting { reason, message });
    }

    /// Records the `BackOff` Event and the CrashLoopBackOff reason. Returns false if this back-off was already
    /// reported.
    pub(crate) fn report_back_off(
        &mut self,
        recorder: &Recorder,
        pod: &Pod,
        spec: &PodContainer,
        until_ms: u64,
    ) -> bool {
        let name = &spec.container.name;
        if self.reported_until_ms.insert(name.clone(), until_ms) == Some(until_ms) {
            return false;
        }
        let pod_name = format_pod(pod);
        let delay = Duration::from_millis(self.backoff.delay_ms(name));
        let delay = format_truncated(delay, Duration::from_secs(1));
        let message = format!("Back-off restarting failed container {name} in pod {pod_name}");
        recorder.container(pod, &spec.path, Kind::Warning, "BackOff", message);
        let waiting = Waiting {
            reason: "CrashLoopBackOff".to_owned(),
            message: format!("back-off {delay} restarting failed container={name} pod={pod_name}"),
        };
        self.waiting.insert(name.clone(), waiting);
        true
    }

    /// Remembers a container that is about to be killed and started again within this sync.
    pub(crate) fn begin_restart(&mut self, instance: ContainerInstance) {
        self.restarting.push(instance);
    }

    /// Forgets the restarts of the previous sync.
    pub(crate) fn end_restarts(&mut self) {
        self.restarting.clear();
    }

    /// Replaces each killed container that has no successor yet with its state before the kill. `instances` is sorted
    /// newest first.
    pub(crate) fn mask_restarts<'a>(&'a self, instances: &mut [&'a ContainerInstance]) {
        for old in &self.restarting {
            let newest = instances.iter_mut().find(|instance| instance.name() == old.name());
            if let Some(newest) = newest.filter(|newest| newest.status.id == old.status.id) {
                *newest = old;
            }
        }
    }
}
