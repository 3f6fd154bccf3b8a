//! Wall-clock time, for comparison with timestamps from the container runtime and the API server.

use std::time::Duration;

pub(crate) use foundation::clock::now_ms;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

/// Converts a duration to milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Sleeps until just after a wall-clock time, so that the deadline has passed on return.
pub(crate) async fn until(time_ms: u64) {
    let left = time_ms.saturating_sub(now_ms());
    tokio::time::sleep(Duration::from_millis(left + 1)).await;
}

/// Converts Unix milliseconds to a `metav1.Time`.
pub(crate) fn time(unix_ms: u64) -> Time {
    let millis = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    Time(Timestamp::from_millisecond(millis).unwrap_or(Timestamp::MAX))
}

/// Converts a `metav1.Time` to Unix milliseconds.
pub(crate) fn unix_ms(time: &Time) -> u64 {
    u64::try_from(time.0.as_millisecond()).unwrap_or_default()
}
