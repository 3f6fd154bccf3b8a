//! Retry policy for registry requests.

use std::time::Duration;

use engenho_http::{Error, retry};
use foundation::Backoff;
use http::{HeaderMap, StatusCode};

/// Maximum number of retries of a request that was throttled or timed out.
const RETRIES_MAX: u32 = 3;
/// Delays before the retries, unless `Retry-After` asks for more.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), DELAY_MAX);
/// A longer `Retry-After` fails the pull, so that the pod shows the reason while it backs off.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// Returns the delay before the next attempt, or `None` if the response is final.
///
/// As in containerd, a server error is retried once, and only if no other endpoint is left to try (`is_last`).
pub(super) fn delay(status: StatusCode, headers: &HeaderMap, retries: u32, is_last: bool) -> Option<Duration> {
    let allowed = match (retry::is_transient(status), status.is_server_error()) {
        (true, false) => RETRIES_MAX,
        (true, true) if is_last => 1,
        _ => 0,
    };
    let delay = retry::pause(&BACKOFF, retries + 1, allowed + 1, retry::after(headers))?;
    (delay <= DELAY_MAX).then_some(delay)
}

/// Returns the delay before the next attempt if the server dropped the connection without a response, as a load balancer
/// does with an idle one. As in containerd, only the last endpoint is retried.
pub(super) fn after_error(error: &Error, retries: u32, is_last: bool) -> Option<Duration> {
    let was_connected = matches!(error, Error::Request(cause) if !cause.is_connect());
    let is_retried = is_last && was_connected && error.is_transient() && retries < RETRIES_MAX;
    is_retried.then(|| BACKOFF.delay(retries + 1))
}

#[cfg(test)]
mod tests {
    use http::header::RETRY_AFTER;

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
