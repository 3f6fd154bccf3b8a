//! The deadlines of a shutdown's stages, and the conditions for passing them.

use std::time::Duration;

use crate::api::Stage;

/// Time for the order to reach every member.
pub(super) const ORDER_MAX: Duration = Duration::from_secs(5);
/// The last part of the timeout, for the members to stop.
const STOP: Duration = Duration::from_secs(3);
/// Number of probes in a row that a member must miss, while its pods may still need this one's volumes.
const MISSED_MAX: u32 = 3;
/// Time for which a member that is back must stay ready, so that the primaries of its volumes have reached it.
const SETTLED: Duration = Duration::from_secs(5);
/// Time after which a machine that has not come back counts as failed.
const AWAITED_MAX: Duration = Duration::from_secs(10 * 60);

/// The ends of the stages, from the start of a shutdown.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Deadlines {
    pub pods: Duration,
    pub volumes: Duration,
}

impl Deadlines {
    pub(super) fn within(timeout: Duration) -> Self {
        Self {
            pods: timeout * 3 / 5,
            volumes: timeout.saturating_sub(STOP),
        }
    }
}

/// Returns whether a member that has reached `own` must still wait for a peer. `peer` is its stage, or the number of
/// probes in a row that it has missed.
pub(super) fn must_wait(own: Stage, peer: Result<Stage, u32>, elapsed: Duration) -> bool {
    match peer {
        Ok(Stage::Running) => elapsed < ORDER_MAX,
        Ok(stage) => stage < own,
        Err(missed) => own == Stage::PodsStopped && missed < MISSED_MAX,
    }
}

/// Returns whether the leader still expects a machine from a shutdown, and so keeps failover off it.
pub(super) fn is_awaited(stage: Option<Stage>, awaited_for: Duration, ready_for: Option<Duration>) -> bool {
    let is_shutting_down = stage.is_some_and(|stage| stage != Stage::Running);
    is_shutting_down || awaited_for < AWAITED_MAX && ready_for.is_none_or(|time| time < SETTLED)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn volumes_stop_after_all_pods_and_a_lost_peer_delays_nothing_for_long() {
        use Stage::{PodsStopped, Running, StoppingPods, StoppingVolumes, VolumesStopped};
        for (own, peer, elapsed, expected) in [
            (PodsStopped, Ok(StoppingPods), 50, true),
            (PodsStopped, Ok(StoppingVolumes), 1, false),
            (PodsStopped, Ok(Running), 1, true),
            (PodsStopped, Ok(Running), 6, false),
            (PodsStopped, Err(1), 6, true),
            (PodsStopped, Err(3), 6, false),
            (VolumesStopped, Ok(StoppingVolumes), 6, true),
            (VolumesStopped, Err(1), 6, false),
        ] {
            assert_eq!(must_wait(own, peer, seconds(elapsed)), expected, "{own:?} {peer:?}");
        }
        let shortest = Deadlines::within(seconds(crate::api::SHUTDOWN_S_MIN));
        assert_eq!((shortest.pods, shortest.volumes), (seconds(9), seconds(12)));
    }

    #[test]
    fn machine_is_awaited_until_it_has_settled_or_is_overdue() {
        assert!(is_awaited(None, seconds(599), None));
        assert!(!is_awaited(None, seconds(600), None));
        assert!(is_awaited(Some(Stage::StoppingPods), seconds(900), None));
        assert!(is_awaited(Some(Stage::Running), seconds(9), Some(seconds(4))));
        assert!(!is_awaited(Some(Stage::Running), seconds(9), Some(seconds(5))));
    }
}
