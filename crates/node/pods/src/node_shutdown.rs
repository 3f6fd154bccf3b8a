//! Graceful node shutdown: stops pods in order when the host shuts down.

use engenho_host::systemd::with_extended_timeout;
use engenho_volume_agent::is_host_shutting_down;
use futures_util::future::LocalBoxFuture;

use super::KubeletSlot;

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
