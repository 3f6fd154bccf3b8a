//! Graceful node shutdown: stops pods in order when the host or the container shuts down.

use std::time::Duration;

use engenho_host::announcer::Announcer;
use engenho_host::systemd::with_extended_timeout;
use engenho_member::announce::{KubeletReport, NodeAnnouncement};
use engenho_volume_agent::is_host_shutting_down;
use futures_util::future::LocalBoxFuture;
use revoada::Member;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::KubeletSlot;

/// The least part of a container's stop timeout that its pods leave for the volumes and the member.
const AFTER_PODS_MIN: Duration = Duration::from_secs(4);
/// The last part of that, for the data path and consensus to stop.
const AFTER_VOLUMES: Duration = Duration::from_secs(2);

/// Stops the pods if this member is stopping because the host is shutting down. Otherwise returns at once, and
/// pods keep running.
pub fn graceful_node_shutdown(slot: &KubeletSlot) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let (handles, volumes) = (slot.get(), slot.volume_agent());
        if (handles.is_none() && volumes.is_none()) || !is_host_shutting_down().await {
            if let Some(volumes) = volumes {
                volumes.warn_before_stop();
            }
            return;
        }
        if let Some(handles) = handles {
            tracing::info!("the host is shutting down; stopping pods");
            with_extended_timeout(handles.kubelet.shutdown()).await;
        }
        if let Some(volumes) = volumes {
            with_extended_timeout(volumes.shut_down()).await;
        }
    })
}

/// Tells the other members that this node shuts down. The kubelet's own report may wait for the API, and the nodes with
/// this one's replicas must know at once.
pub fn announce_shutdown(announcer: &Announcer) {
    announcer.update(|_, extra| {
        if let Some(kubelet) = &mut extra.agent {
            (kubelet.not_ready, kubelet.starting) = (Some(KubeletReport::SHUTTING_DOWN.to_owned()), false);
        }
    });
}

/// Stops the pods and releases the volumes of a member whose exit ends its container. The container is killed after
/// `timeout`.
pub fn container_shutdown<'a>(
    slot: &'a KubeletSlot,
    announcer: &'a Announcer,
    timeout: Duration,
) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        let (began, handles, volumes) = (Instant::now(), slot.get(), slot.volume_agent());
        announce_shutdown(announcer);
        let pods_stopped = CancellationToken::new();
        let pods = async {
            if let Some(handles) = &handles {
                let for_pods = timeout.saturating_sub(AFTER_PODS_MIN.max(timeout / 4));
                tracing::info!(seconds = for_pods.as_secs(), "the container is stopping; stopping pods");
                handles.kubelet.shutdown_within(for_pods).await;
                tracing::info!("finished stopping pods");
            }
            pods_stopped.cancel();
        };
        let releasing = async {
            if let Some(volumes) = &volumes {
                let period = began..began + timeout.saturating_sub(AFTER_VOLUMES);
                volumes.shut_down_within(period, pods_stopped.clone()).await;
            }
        };
        tokio::join!(pods, releasing);
    })
}

/// Returns whether the member called `node` is alive, and has announced its shutdown.
pub(crate) fn is_announced(member: &Member, node: &str) -> bool {
    let (view, peer_states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let mut admitted = view.chain().admitted().iter();
    let state = admitted
        .find(|(_, other)| other.name == node)
        .and_then(|(id, _)| peer_states.get(id));
    let alive = state.filter(|state| state.liveness.is_alive());
    let kubelet = alive.and_then(|state| NodeAnnouncement::of(&state.announcement).agent);
    kubelet.is_some_and(|kubelet| kubelet.is_shutting_down())
}
