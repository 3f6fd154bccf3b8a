//! The machine itself goes down: its pods end in order, rather than being killed with it.

use std::process::Stdio;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::process::Command;

use super::KubeletSlot;

/// How long systemd may take to answer.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);

/// Ends the pods if this member stops because its machine does. Otherwise they go on, and this returns at once.
pub fn graceful_node_shutdown(slot: &KubeletSlot) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let Some(parts) = slot.get() else { return };
        if is_going_down().await {
            tracing::info!("the machine goes down: its pods end first");
            parts.kubelet.shutdown().await;
        }
    })
}

/// Whether systemd has begun to halt or restart the machine. Other init systems do not say.
async fn is_going_down() -> bool {
    let asked = Command::new("systemctl")
        .arg("is-system-running")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    match tokio::time::timeout(ANSWER_DEADLINE, asked).await {
        Ok(Ok(answer)) => answer.stdout.trim_ascii() == b"stopping",
        _ => false,
    }
}
