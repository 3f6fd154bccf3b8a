//! Conversions between Unix milliseconds and Kubernetes timestamps (RFC 3339, whole seconds).

pub use engenho_apimachinery::time::{parse, seconds as text};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

/// Converts Unix milliseconds to a `metav1.Time`, truncated to whole seconds as Kubernetes stores it.
pub fn typed(unix_ms: u64) -> Time {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    Time(Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX))
}

/// Converts a `metav1.Time` to Unix milliseconds. Returns 0 for a time before 1970.
pub fn unix_ms(time: &Time) -> u64 {
    u64::try_from(time.0.as_millisecond()).unwrap_or(0)
}
