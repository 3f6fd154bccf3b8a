//! Refresh of a running pod's volumes: on changes of their sources, token expiry, CSI republish and volume expansion.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::clock::wait_until;
use crate::csi::Request;
use crate::error::VolumeFailure;
use crate::files::Change;
use crate::inner::Inner;
use crate::plan::{CsiVolume, Kind, Owners};
use crate::pod::{PodSlot, PodState, ReadyVolume, SET_UP};
use crate::{VolumeEvent, expand, pods};

/// Retry delay after a failure, and the interval between checks of CSI volumes.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(90);
/// Debounce delay, so that sources that change together are written together.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Returns whether a pod has volumes that need refreshing.
pub(crate) fn is_needed(state: &PodState) -> bool {
    !state.followed.is_empty() || state.up.values().any(|up| matches!(up.planned.kind, Kind::Csi(_)))
}

/// Refreshes a pod's volumes until `stop` is cancelled, which happens when the pod terminates.
pub(crate) async fn run(inner: Weak<Inner>, slot: Arc<PodSlot>, stop: CancellationToken) {
    let mut reported = BTreeMap::new();
    let mut is_first = true;
    loop {
        let (changes, next) = {
            let Some(inner) = inner.upgrade() else { return };
            let state = slot.state.lock().await;
            let Some(pod) = state.pod.clone().filter(|_| !stop.is_cancelled()) else {
                return;
            };
            // Subscribe before reading the sources, so that no change is missed.
            let changes: Vec<Change> = state
                .followed
                .values()
                .flat_map(|followed| followed.changes(&inner.origins))
                .collect();
            let mut next = refresh_files(&inner, &pod, &state, &mut reported).await;
            let drivers = state.up.values().filter_map(|up| match &up.planned.kind {
                Kind::Csi(volume) => Some((up, &**volume)),
                _ => None,
            });
            for (up, volume) in drivers {
                // Skip the first round, because setup has just run.
                if !is_first {
                    refresh_csi_volume(&inner, &pod, up, volume, &stop, &mut reported).await;
                }
                next = next.into_iter().chain(soon()).min();
            }
            (changes, next)
        };
        is_first = false;
        let never: Change = Box::pin(std::future::pending());
        tokio::select! {
            () = stop.cancelled() => return,
            _ = select_all(changes.into_iter().chain([never])) => tokio::time::sleep(DEBOUNCE).await,
            () = wait_until(next) => {}
        }
    }
}

fn soon() -> Option<Timestamp> {
    Timestamp::now().saturating_add(RETRY_DELAY).ok()
}

/// Rewrites the pod's file volumes, and returns the time of the next scheduled refresh.
async fn refresh_files(
    inner: &Inner,
    pod: &Arc<Pod>,
    state: &PodState,
    reported: &mut BTreeMap<String, String>,
) -> Option<Timestamp> {
    let dir = inner.layout.pod(pods::uid(pod));
    let mut next = None;
    for (name, followed) in state.followed.iter().filter(|(name, _)| state.up.contains_key(*name)) {
        let written = followed.write(&dir, pod, &inner.origins).await;
        let again = match &written {
            Ok(again) => *again,
            Err(_) => soon(),
        };
        next = next.into_iter().chain(again).min();
        report_failure(
            inner,
            pod,
            name,
            name,
            written.err().map(|error| (SET_UP, error)),
            reported,
        );
    }
    next
}

async fn refresh_csi_volume(
    inner: &Inner,
    pod: &Arc<Pod>,
    up: &ReadyVolume,
    volume: &CsiVolume,
    stop: &CancellationToken,
    reported: &mut BTreeMap<String, String>,
) {
    let request = Request {
        pod,
        spec_name: &up.planned.spec_name,
        volume,
        owners: Owners::of(pod),
        is_republish: true,
        stop,
    };
    if inner.csi.requires_republish(&volume.driver).await {
        let failed = inner
            .csi
            .set_up(&request)
            .await
            .err()
            .map(|failed| (failed.step, failed.error));
        report_failure(inner, pod, &up.planned.name, &up.planned.spec_name, failed, reported);
    }
    if !volume.is_ephemeral && !volume.is_read_only {
        expand::recheck(inner, pod, &up.planned, &request).await;
    }
}

/// Records a failure as an Event, unless it repeats the volume's previous failure.
fn report_failure(
    inner: &Inner,
    pod: &Arc<Pod>,
    volume: &str,
    spec_name: &str,
    failed: Option<(&str, crate::VolumeError)>,
    reported: &mut BTreeMap<String, String>,
) {
    let Some((step, error)) = failed else {
        reported.remove(volume);
        return;
    };
    let VolumeFailure { reason, message, .. } = VolumeFailure::of_step(volume, step, spec_name, &error);
    if reported.get(volume) == Some(&message) {
        return;
    }
    reported.insert(volume.to_owned(), message.clone());
    inner.record_event(VolumeEvent {
        pod: pod.clone(),
        is_warning: true,
        reason,
        message,
    });
}
