//! Retry policy for registry requests. Pure.

use std::time::Duration;

use foundation::Backoff;
use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};

/// Maximum number of retries of a request that was throttled or timed out.
const RETRIES_MAX: u32 = 3;
/// Delays before the retries, unless the registry sends `Retry-After`.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), DELAY_MAX);
/// A longer `Retry-After` fails the pull, so that the pod shows the reason while it backs off.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// Returns the delay before the next attempt, or `None` if the response is final.
///
/// As in containerd, a server error is retried once, and only if no other endpoint is left to try (`is_last`).
pub(super) fn delay(status: StatusCode, headers: &HeaderMap, retries: u32, is_last: bool) -> Option<Duration> {
    let allowed = match status.as_u16() {
        408 | 429 => RETRIES_MAX,
        500 | 502..=504 if is_last => 1,
        _ => 0,
    };
    if retries >= allowed {
        return None;
    }
    let asked = headers
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok()?.trim().parse().ok());
    let delay = asked.map_or(BACKOFF.delay(retries + 1), Duration::from_secs);
    (delay <= DELAY_MAX).then_some(delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_bounded_in_number_and_delay() {
        for (status, retry_after, retries, is_last, expected_ms) in [
            (429, Some("1"), 0, false, Some(1000)),
            (429, None, 2, true, Some(1000)),
            (429, None, 3, true, None),
            (429, Some("3600"), 0, true, None),
            (408, Some("tomorrow"), 0, true, Some(250)),
            (503, None, 0, true, Some(250)),
            (503, None, 1, true, None),
            (503, None, 0, false, None),
            (404, Some("1"), 0, true, None),
        ] {
            let headers = retry_after
                .map(|text| (RETRY_AFTER, text.parse().unwrap()))
                .into_iter()
                .collect();
            let found = delay(StatusCode::from_u16(status).unwrap(), &headers, retries, is_last);
            assert_eq!(
                found,
                expected_ms.map(Duration::from_millis),
                "{status} {retry_after:?} {retries}"
            );
        }
    }
}
