//! Progress of a pod's termination: running, then terminating, then stopped, then released.

use k8s_openapi::api::core::v1::Pod;

use crate::pods::deadline::Deadline;
use crate::pods::kill::pod_grace_s;
use crate::pods::plan::Termination;

/// Minimum grace period of a pod's termination, as upstream. A forced deletion therefore still starts preStop hooks.
const GRACE_S_MIN: u64 = 1;

/// The termination state of one pod. It only moves forward.
#[derive(Default)]
pub(crate) struct TerminationState {
    termination: Option<Termination>,
    /// The shortest grace period that was requested, once termination has begun.
    grace_s: u64,
    /// Set when the first container is told to stop.
    deadline: Option<Deadline>,
    /// True once the sandboxes were stopped, which released their network.
    is_stopped: bool,
    /// True once the volumes, cgroup and devices were released.
    is_released: bool,
}

impl TerminationState {
    /// Returns the parameters of the termination, once it has begun.
    pub(crate) fn get(&self) -> Option<&Termination> {
        self.termination.as_ref()
    }

    /// Returns true once termination has begun.
    pub(crate) fn is_terminating(&self) -> bool {
        self.termination.is_some()
    }

    /// Begins termination, or merges another request: the shortest grace period and the first failure reason win.
    pub(crate) fn begin(&mut self, pod: &Pod, new: Termination) {
        let requested_s = requested_grace_s(pod, Some(&new));
        let Some(current) = &mut self.termination else {
            self.grace_s = requested_s.unwrap_or_else(|| pod_grace_s(pod).max(GRACE_S_MIN));
            self.termination = Some(new);
            return;
        };
        current.failure = current.failure.take().or(new.failure);
        if let Some(shorter_s) = requested_s.filter(|seconds| *seconds < self.grace_s) {
            self.grace_s = shorter_s;
            self.deadline.iter().for_each(|deadline| deadline.shorten(shorter_s));
        }
    }

    /// Returns true if a newer version of the pod, or a newer termination request, has a shorter grace period.
    pub(crate) fn is_shortened_by(&self, new_pod: &Pod, new: Option<&Termination>) -> bool {
        requested_grace_s(new_pod, new).is_some_and(|seconds| !self.is_terminating() || seconds < self.grace_s)
    }

    /// Returns the end of the grace period, which starts at the first call. A retry does not extend it.
    pub(in crate::pods) fn deadline(&mut self) -> Deadline {
        self.deadline
            .get_or_insert_with(|| Deadline::after(self.grace_s))
            .clone()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(crate) fn mark_stopped(&mut self) {
        self.is_stopped = true;
    }

    pub(crate) fn is_released(&self) -> bool {
        self.is_released
    }

    pub(crate) fn mark_released(&mut self) {
        self.is_released = true;
    }
}

/// Returns the shorter of the kubelet's and the deletion's grace period, if one is set.
fn requested_grace_s(pod: &Pod, termination: Option<&Termination>) -> Option<u64> {
    let own = termination.and_then(|termination| termination.grace_s).map(u64::from);
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    let of_deletion = pod.metadata.deletion_grace_period_seconds.filter(|_| is_deleted);
    let of_deletion = of_deletion.map(|seconds| u64::try_from(seconds).unwrap_or_default());
    Some(own.into_iter().chain(of_deletion).min()?.max(GRACE_S_MIN))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock;

    fn within(seconds: u32) -> Termination {
        Termination {
            grace_s: Some(seconds),
            failure: None,
        }
    }

    fn deleted(grace_s: i64) -> Pod {
        let mut pod = Pod::default();
        pod.metadata.deletion_timestamp = Some(clock::time(0));
        pod.metadata.deletion_grace_period_seconds = Some(grace_s);
        pod
    }

    #[test]
    fn grace_period_only_gets_shorter() {
        let (mut state, running) = (TerminationState::default(), Pod::default());
        let steps = [
            (&running, Termination::default(), 30),
            (&deleted(600), Termination::default(), 30),
            (&running, within(20), 20),
            (&deleted(10), within(20), 10),
            (&deleted(10), within(5), 5),
            (&deleted(0), within(5), 1),
        ];
        for (pod, termination, grace_s) in steps {
            let (is_shortened, before_s) = (state.is_shortened_by(pod, Some(&termination)), state.grace_s);
            state.begin(pod, termination);
            assert_eq!((state.grace_s, is_shortened), (grace_s, grace_s < before_s));
            assert!(state.deadline().left() <= Duration::from_secs(grace_s));
        }
    }

    #[test]
    fn deletion_may_extend_the_pods_own_grace_period() {
        let mut state = TerminationState::default();
        state.begin(&deleted(i64::MAX), Termination::default());
        assert!(state.deadline().left() > Duration::from_secs(1 << 30));
    }
}
