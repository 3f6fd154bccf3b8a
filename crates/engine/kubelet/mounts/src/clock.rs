//! Sleep until a wall-clock time.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::time::sleep;

/// Maximum sleep before the clock is read again, because the wall clock can be stepped.
const SLEEP_MAX: Duration = Duration::from_secs(600);

/// Sleeps until `time`, or forever if it is `None`.
pub(crate) async fn wait_until(time: Option<Timestamp>) {
    let Some(time) = time else {
        return std::future::pending().await;
    };
    loop {
        let left = Duration::try_from(time.duration_since(Timestamp::now())).unwrap_or_default();
        if left.is_zero() {
            return;
        }
        sleep(left.min(SLEEP_MAX)).await;
    }
}
