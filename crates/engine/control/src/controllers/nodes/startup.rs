//! Grace period for starting kubelets.
//!
//! Pods keep running while a member restarts. If its Node became NotReady until the kubelet is up, every restart would
//! remove those pods from their Services. The leader measures the period, so that it also ends for a member in a crash
//! loop.

use std::collections::BTreeMap;
use std::time::Duration;

use engenho_controller_runtime::MemberInfo;
use revoada_core::MemberId;
use tokio::time::Instant;

/// Maximum time for which a Node keeps its conditions while its kubelet starts.
const GRACE: Duration = Duration::from_secs(30);

/// The end of the grace period of each starting kubelet.
#[derive(Default)]
pub(super) struct StartupGrace(BTreeMap<MemberId, Instant>);

impl StartupGrace {
    /// Clears `is_starting` where the grace period has ended. Returns the time until the next one ends.
    pub(crate) fn expire(&mut self, members: &mut [MemberInfo], now: Instant) -> Option<Duration> {
        let known = std::mem::take(&mut self.0);
        for member in members {
            let kubelet = member.report.as_mut().and_then(|report| report.agent.as_mut());
            if let Some(kubelet) = kubelet.filter(|kubelet| kubelet.is_starting) {
                let end = known.get(&member.member_id).copied().unwrap_or(now + GRACE);
                kubelet.is_starting = now < end;
                self.0.insert(member.member_id, end);
            }
        }
        self.0.values().filter(|end| now < **end).min().map(|end| *end - now)
    }
}
