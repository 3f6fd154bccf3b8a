//! Keeps the files of a pod that runs up to date: when a source changes, when a token is to be replaced, and when a
//! driver wants to be asked again.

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
use crate::pod::{PodSlot, PodState, SET_UP, Up};
use crate::{VolumeEvent, grow, pods};

/// After a failure, and between looks at volumes of drivers.
const AGAIN: SignedDuration = SignedDuration::from_secs(90);
/// Sources that change together are read together.
const GATHER: Duration = Duration::from_millis(100);

/// Whether anything of a pod is to be followed.
pub(crate) fn is_needed(state: &PodState) -> bool {
    !state.followed.is_empty() || state.up.values().any(|up| matches!(up.planned.kind, Kind::Csi(_)))
}

/// Follows until `stop` is cancelled, as it is when the pod is over.
pub(crate) async fn follow(inner: Weak<Inner>, slot: Arc<PodSlot>, stop: CancellationToken) {
    let mut told = BTreeMap::new();
    let mut is_first = true;
    loop {
        let (changes, next) = {
            let Some(inner) = inner.upgrade() else { return };
            let state = slot.state.lock().await;
            let Some(pod) = state.pod.clone().filter(|_| !stop.is_cancelled()) else {
                return;
            };
            // Before the sources are read, so that no change in between is missed.
            let changes: Vec<Change> = state
                .followed
                .values()
                .flat_map(|followed| followed.changes(&inner.origins))
                .collect();
            let mut next = look_at_files(&inner, &pod, &state, &mut told).await;
            let drivers = state.up.values().filter_map(|up| match &up.planned.kind {
                Kind::Csi(volume) => Some((up, &**volume)),
                _ => None,
            });
            for (up, volume) in drivers {
                // It was all done just now.
                if !is_first {
                    look_at_driver(&inner, &pod, up, volume, &stop, &mut told).await;
                }
                next = next.into_iter().chain(soon()).min();
            }
            (changes, next)
        };
        is_first = false;
        let never: Change = Box::pin(std::future::pending());
        tokio::select! {
            () = stop.cancelled() => return,
            _ = select_all(changes.into_iter().chain([never])) => tokio::time::sleep(GATHER).await,
            () = wait_until(next) => {}
        }
    }
}

fn soon() -> Option<Timestamp> {
    Timestamp::now().saturating_add(AGAIN).ok()
}

/// Brings files up to date, and answers when to do so though nothing changes.
async fn look_at_files(
    inner: &Inner,
    pod: &Arc<Pod>,
    state: &PodState,
    told: &mut BTreeMap<String, String>,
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
        tell(inner, pod, name, name, written.err().map(|error| (SET_UP, error)), told);
    }
    next
}

async fn look_at_driver(
    inner: &Inner,
    pod: &Arc<Pod>,
    up: &Up,
    volume: &CsiVolume,
    stop: &CancellationToken,
    told: &mut BTreeMap<String, String>,
) {
    let request = Request {
        pod,
        spec_name: &up.planned.spec_name,
        volume,
        owners: Owners::of(pod),
        is_again: true,
        stop,
    };
    if inner.csi.wants_again(&volume.driver).await {
        let failed = inner
            .csi
            .set_up(&request)
            .await
            .err()
            .map(|failed| (failed.step, failed.error));
        tell(inner, pod, &up.planned.name, &up.planned.spec_name, failed, told);
    }
    if !volume.is_ephemeral && !volume.is_read_only {
        grow::look(inner, pod, &up.planned, &request).await;
    }
}

/// Tells of a failure, but of the same only once.
fn tell(
    inner: &Inner,
    pod: &Arc<Pod>,
    volume: &str,
    spec_name: &str,
    failed: Option<(&str, crate::VolumeError)>,
    told: &mut BTreeMap<String, String>,
) {
    let Some((step, error)) = failed else {
        told.remove(volume);
        return;
    };
    let VolumeFailure { reason, message, .. } = VolumeFailure::of_step(volume, step, spec_name, &error);
    if told.get(volume) == Some(&message) {
        return;
    }
    told.insert(volume.to_owned(), message.clone());
    inner.tell(VolumeEvent {
        pod: pod.clone(),
        is_warning: true,
        reason,
        message,
    });
}
