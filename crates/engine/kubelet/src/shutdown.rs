//! The machine goes down: its pods end before, the important ones last.

use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::is_critical;
use engenho_podspec::status::Failure;
use tokio::time::Instant;

use crate::handle::PodView;
use crate::pods::plan::End;
use crate::pods::{Pods, grace_within};

/// How often it is looked whether the pods have ended.
const LOOK: Duration = Duration::from_millis(200);
/// So long it takes at most to tell the API of the last ones.
const TELL: Duration = Duration::from_secs(5);

/// How long pods may take when the machine goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownGrace {
    /// All of them together; with none they are left to the machine.
    pub whole: Duration,
    /// The end of that, which is kept for the critical ones.
    pub for_critical: Duration,
}

impl Default for ShutdownGrace {
    /// Well within the 90 s that systemd gives a service.
    fn default() -> Self {
        Self {
            whole: Duration::from_secs(30),
            for_critical: Duration::from_secs(10),
        }
    }
}

/// Ends the pods that aren't critical, then the others. Returns when all have ended, or the time is over.
pub(crate) async fn run(pods: &Arc<Pods>) {
    let ShutdownGrace { whole, for_critical } = pods.shared().tuning.shutdown;
    if whole.is_zero() {
        return;
    }
    let began = Instant::now();
    pods.shared().going_down.cancel();
    let first = whole.saturating_sub(for_critical);
    end(pods, began + first, |view| !is_critical(&view.pod)).await;
    end(pods, began + whole, |_| true).await;
    let until = (Instant::now() + TELL).min(began + whole);
    while Instant::now() < until && !pods.shared().statuses.is_idle() {
        tokio::time::sleep(LOOK).await;
    }
}

async fn end(pods: &Arc<Pods>, until: Instant, is_meant: impl Fn(&PodView) -> bool) {
    let shared = pods.shared();
    let left_s = until.saturating_duration_since(Instant::now()).as_secs();
    let active = || {
        let mut views = shared.table.active();
        views.retain(|view| is_meant(view));
        views
    };
    for view in active() {
        let end = End {
            grace_s: Some(grace_within(&view.pod, left_s)),
            failure: Some(Failure {
                reason: "Terminated".to_owned(),
                message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
                is_disruption: true,
            }),
        };
        pods.end(view.pod.metadata.uid.as_deref().unwrap_or_default(), end);
    }
    while Instant::now() < until && !active().is_empty() {
        tokio::time::sleep(LOOK).await;
    }
}
