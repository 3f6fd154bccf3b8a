//! Waits for a time of day.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::time::sleep;

/// Clocks are set now and then: whoever waits looks at the clock again after this time.
const LOOK_MAX: Duration = Duration::from_secs(600);

/// Returns when it is `time`, or never if there is none.
pub(crate) async fn wait_until(time: Option<Timestamp>) {
    let Some(time) = time else {
        return std::future::pending().await;
    };
    loop {
        let left = Duration::try_from(time.duration_since(Timestamp::now())).unwrap_or_default();
        if left.is_zero() {
            return;
        }
        sleep(left.min(LOOK_MAX)).await;
    }
}
