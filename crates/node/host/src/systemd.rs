//! systemd notification (`sd_notify`) and watchdog.

use sd_notify::NotifyState;

/// Runs `work` while sending keep-alives to systemd's watchdog, if the unit sets `WatchdogSec`. systemd restarts a
/// member whose async runtime stalls.
pub async fn with_watchdog<T>(work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        never = feed_watchdog() => match never {},
    }
}

async fn feed_watchdog() -> std::convert::Infallible {
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        return std::future::pending().await;
    };
    loop {
        notify(&[NotifyState::Watchdog]);
        tokio::time::sleep(timeout / 3).await;
    }
}

/// Sends a state to systemd.
pub fn notify(state: &[NotifyState<'_>]) {
    // Without systemd this is a no-op. If systemd is unreachable, its own timeout reports that.
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "failed to notify systemd");
    }
}
