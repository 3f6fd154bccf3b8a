//! Idle timeout of streaming connections.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Time of a connection's last read or write.
pub(crate) struct Activity {
    begun: Instant,
    last_ms: AtomicU64,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self {
            begun: Instant::now(),
            last_ms: AtomicU64::new(0),
        }
    }

    /// Records activity.
    pub(crate) fn note(&self) {
        let since = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_ms.store(since, Ordering::Relaxed);
    }

    /// Resolves once there has been no activity for `limit`.
    pub(crate) async fn none_for(&self, limit: Duration) {
        loop {
            let until = self.begun + Duration::from_millis(self.last_ms.load(Ordering::Relaxed)) + limit;
            if Instant::now() >= until {
                return;
            }
            sleep_until(until).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn activity_postpones_the_idle_timeout() {
        let activity = Activity::new();
        let begun = Instant::now();
        let work = async {
            tokio::time::sleep(Duration::from_secs(8)).await;
            activity.note();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = work => {}
            () = activity.none_for(Duration::from_secs(10)) => {}
        }
        assert_eq!(begun.elapsed().as_secs(), 18);
    }
}
