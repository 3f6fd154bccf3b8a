//! Graceful node shutdown: stops pods in order when the host shuts down.

use std::process::Stdio;
use std::time::Duration;

use engenho_host::systemd::with_extended_timeout;
use foundation::input;
use futures_util::future::LocalBoxFuture;
use tokio::process::Command;

use super::KubeletSlot;

/// Timeout of the query to systemd.
const SYSTEMCTL_DEADLINE: Duration = Duration::from_secs(3);
/// Holds the name of OpenRC's current runlevel.
const OPENRC_RUNLEVEL: &str = "/run/openrc/softlevel";

/// Stops the pods if this member is stopping because the host is shutting down. Otherwise returns at once, and
/// pods keep running.
pub fn graceful_node_shutdown(slot: &KubeletSlot) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let (handles, volumes) = (slot.get(), slot.volume_agent());
        if (handles.is_none() && volumes.is_none()) || !is_host_shutting_down().await {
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

/// Returns true if systemd or OpenRC has begun to halt or reboot the host. Always false with other init systems.
async fn is_host_shutting_down() -> bool {
    let runlevel = input::read_to_string(OPENRC_RUNLEVEL, input::FILE_BYTES_MAX).unwrap_or_default();
    if matches!(runlevel.trim(), "shutdown" | "reboot") {
        return true;
    }
    let asked = Command::new("systemctl")
        .arg("is-system-running")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    match tokio::time::timeout(SYSTEMCTL_DEADLINE, asked).await {
        Ok(Ok(answer)) => answer.stdout.trim_ascii() == b"stopping",
        _ => false,
    }
}
