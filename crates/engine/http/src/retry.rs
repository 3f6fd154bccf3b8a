//! Retries: which responses are temporary, and the pause before the next attempt.
//!
//! The client never repeats a request that it has sent, because only the protocol knows whether that is safe. For
//! requests without a response, see [`crate::Error::is_transient`].

use std::time::Duration;

use foundation::Backoff;
use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

/// The longest period of Let's Encrypt's rate limits.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Returns whether a status means that the server is throttling, or is unavailable for a moment.
pub fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
}

/// Returns a response's `Retry-After`, up to a week. A date counts from the server's own clock.
pub fn after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| Some(headers.get(name)?.to_str().ok()?.trim());
    let date = |name| DateTimeParser::new().parse_timestamp(text(name)?).ok();
    let seconds = text(RETRY_AFTER)?.parse::<u64>().ok().or_else(|| {
        let until = date(RETRY_AFTER)?;
        let now = date(DATE).unwrap_or_else(Timestamp::now);
        Some(u64::try_from(until.as_second() - now.as_second()).unwrap_or(0))
    })?;
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

/// Returns the pause after the failure of `attempt`, which counts from 1, or `None` if that was the last of
/// `attempts_max`. It is at least as long as the server `asked`.
pub fn pause(backoff: &Backoff, attempt: u32, attempts_max: u32, asked: Option<Duration>) -> Option<Duration> {
    (attempt < attempts_max).then(|| backoff.delay(attempt).max(asked.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(text: &str) -> Option<Duration> {
        let now = "Wed, 21 Oct 2015 07:00:00 GMT".parse().unwrap();
        after(&HeaderMap::from_iter([(DATE, now), (RETRY_AFTER, text.parse().ok()?)]))
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let texts = [
            "120",
            "Wed, 21 Oct 2015 07:28:00 GMT",
            "Tue, 20 Oct 2015 07:28:00 GMT",
            "soon",
        ];
        let seconds = texts.map(|text| asked(text).map(|delay| delay.as_secs()));
        assert_eq!(seconds, [Some(120), Some(1_680), Some(0), None]);
    }

    proptest::proptest! {
        #[test]
        fn retry_after_is_bounded(text in "[0-9]{1,22}|[0-3][0-9] Oct [0-9]{4} 07:28:00 GMT|.{0,40}") {
            proptest::prop_assert!(asked(&text).unwrap_or_default() <= RETRY_AFTER_MAX);
        }
    }
}
