//! Progress of a pod's termination: running, then terminating, then stopped, then released.

use k8s_openapi::api::core::v1::Pod;

use crate::pods::plan::Termination;

/// The termination state of one pod. It only moves forward.
#[derive(Default)]
pub(crate) struct TerminationState {
    termination: Option<Termination>,
    /// True once the sandboxes were stopped, which released their network.
    is_stopped: bool,
    /// True once the volumes, cgroup and devices were released.
    is_released: bool,
}

impl TerminationState {
    /// Returns the parameters of the termination, once it has begun.
    pub fn get(&self) -> Option<&Termination> {
        self.termination.as_ref()
    }

    /// Returns true once termination has begun.
    pub fn is_terminating(&self) -> bool {
        self.termination.is_some()
    }

    /// Begins termination, or merges another request: the shortest grace period and the first failure reason win.
    pub fn begin(&mut self, new: Termination) {
        match &mut self.termination {
            Some(current) => {
                current.grace_s = [current.grace_s, new.grace_s].into_iter().flatten().min();
                current.failure = current.failure.take().or(new.failure);
            }
            None => self.termination = Some(new),
        }
    }

    /// Returns true if a newer version of the pod, or a newer termination request, has a shorter grace period.
    pub fn is_shortened_by(&self, pod: &Pod, new_pod: &Pod, new: Option<&Termination>) -> bool {
        grace_limit_s(new_pod, new) < grace_limit_s(pod, self.get())
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub fn mark_stopped(&mut self) {
        self.is_stopped = true;
    }

    pub fn is_released(&self) -> bool {
        self.is_released
    }

    pub fn mark_released(&mut self) {
        self.is_released = true;
    }
}

/// Returns the shorter of the kubelet's and the deletion's grace period in seconds, or `i64::MAX` if neither is set.
fn grace_limit_s(pod: &Pod, termination: Option<&Termination>) -> i64 {
    let own = termination
        .and_then(|termination| termination.grace_s)
        .map_or(i64::MAX, i64::from);
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    let of_deletion = pod.metadata.deletion_grace_period_seconds.filter(|_| is_deleted);
    own.min(of_deletion.unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grace_period_only_gets_shorter() {
        let within = |seconds| Termination {
            grace_s: Some(seconds),
            failure: None,
        };
        let (mut state, pod) = (TerminationState::default(), Pod::default());
        for termination in [within(10), Termination::default(), within(20)] {
            state.begin(termination);
        }
        assert_eq!(state.get(), Some(&within(10)));
        assert!(state.is_shortened_by(&pod, &pod, Some(&within(9))));
        assert!(!state.is_shortened_by(&pod, &pod, Some(&within(10))));
    }
}
