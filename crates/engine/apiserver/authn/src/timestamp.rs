//! Parsing and formatting of timestamps, in whole Unix seconds.
//!
//! These functions use jiff's civil `DateTime`, because its `Timestamp` ends a day before `9999-12-31T23:59:59Z`, which
//! is a valid expiration.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Parses an RFC 3339 timestamp and drops its fraction of a second. Returns `None` for any other format.
pub(crate) fn parse(text: &str) -> Option<i64> {
    // jiff also accepts other ISO 8601 forms, and rejects more than nine fractional digits.
    let (date_time, rest) = text.split_at_checked(19)?;
    let is_digit = |c: char| c.is_ascii_digit();
    let fraction = rest.strip_prefix('.').filter(|digits| digits.starts_with(is_digit));
    let offset = fraction.map_or(rest, |digits| digits.trim_start_matches(is_digit));
    let is_rfc_3339 = matches!(date_time.as_bytes(), [_, _, _, _, b'-', .., b':', _, _])
        && matches!(offset.as_bytes(), [b'Z' | b'z'] | [b'+' | b'-', _, _, b':', _, _]);
    let whole_seconds = format!("{date_time}{offset}");
    let pieces = Pieces::parse(&whole_seconds).ok().filter(|_| is_rfc_3339)?;
    let local = pieces.date().to_datetime(pieces.time()?);
    Some(local.duration_since(UNIX_EPOCH).as_secs() - i64::from(pieces.to_numeric_offset()?.seconds()))
}

/// Formats a time as Go's `Time.String` does in UTC. A time outside the calendar's range is formatted as the epoch.
pub(crate) fn go_string(unix_s: i64) -> String {
    let at = UNIX_EPOCH.checked_add(SignedDuration::from_secs(unix_s));
    let at = at.unwrap_or(UNIX_EPOCH);
    format!("{} {} +0000 UTC", at.date(), at.time())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rfc_3339_is_parsed() {
        for text in [
            "2023-11-14T22:13:20Z",
            "2023-11-14T22:13:20.1234567891Z",
            "2023-11-14T19:43:20-02:30",
        ] {
            assert_eq!(parse(text), Some(1_700_000_000), "{text}");
        }
        assert_eq!(parse("9999-12-31T23:59:59Z"), Some(253_402_300_799));
        for text in [
            "tomorrow",
            "2023-11-14T22:13:20",
            "2023-11-14T22:13Z",
            "2023-11-14T22:13:20+01",
            "2023-11-14T22:13:20.Z",
            "2023-11-14T22:13:20Z[UTC]",
            "2023-02-30T22:13:20Z",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn times_are_formatted_as_in_go() {
        assert_eq!(go_string(1_700_000_000), "2023-11-14 22:13:20 +0000 UTC");
        assert_eq!(go_string(i64::MAX), "1970-01-01 00:00:00 +0000 UTC");
    }
}
