//! RFC 3339 timestamps in the formats of `metav1.Time` and `metav1.MicroTime`.
//!
//! These functions use jiff's civil `DateTime`, because its `Timestamp` ends a day before `9999-12-31T23:59:59Z`, the
//! latest possible `deletionTimestamp`.

use std::fmt::Write as _;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Returns the UTC time in whole seconds; the Unix epoch for a time after the year 9999.
fn utc(unix_ms: u64) -> DateTime {
    let elapsed = SignedDuration::from_secs((unix_ms / 1000).cast_signed());
    UNIX_EPOCH.checked_add(elapsed).unwrap_or(UNIX_EPOCH)
}

/// Formats a time as `2006-01-02T15:04:05Z`.
pub fn seconds(unix_ms: u64) -> String {
    // Allocate once: `format!` would grow the string several times.
    let mut text = String::with_capacity(20);
    let _ = write!(text, "{}Z", utc(unix_ms));
    text
}

/// Formats a time as `2006-01-02T15:04:05.000000Z`.
pub fn micros(unix_ms: u64) -> String {
    format!("{}.{:06}Z", utc(unix_ms), (unix_ms % 1000) * 1000)
}

/// Parses an RFC 3339 timestamp to Unix milliseconds; `None` if it is malformed or before 1970.
pub fn parse(text: &str) -> Option<u64> {
    // jiff also accepts other ISO 8601 forms: no separators, no seconds, a decimal comma, short offsets, annotations.
    let bytes = text.as_bytes();
    let is_rfc_3339 = bytes.get(4) == Some(&b'-')
        && bytes.get(16) == Some(&b':')
        && !bytes.contains(&b',')
        && matches!(bytes, [.., b'Z' | b'z'] | [.., b'+' | b'-', _, _, b':', _, _]);
    let pieces = Pieces::parse(text).ok().filter(|_| is_rfc_3339)?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset_ms = i128::from(pieces.to_numeric_offset()?.seconds()) * 1000;
    u64::try_from(local.duration_since(UNIX_EPOCH).as_millis() - offset_ms).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_and_parsed_as_rfc_3339() {
        assert_eq!(seconds(1_700_000_000_123), "2023-11-14T22:13:20Z");
        assert_eq!(micros(1_700_000_000_123), "2023-11-14T22:13:20.123000Z");
        assert_eq!(parse("2023-11-14T22:13:20.123000Z"), Some(1_700_000_000_123));
        assert_eq!(parse("2023-11-14T23:13:20+01:00"), Some(1_700_000_000_000));
    }

    #[test]
    fn last_second_of_year_9999_round_trips() {
        assert_eq!(seconds(253_402_300_799_000), "9999-12-31T23:59:59Z");
        assert_eq!(parse("9999-12-31T23:59:59Z"), Some(253_402_300_799_000));
    }

    #[test]
    fn other_iso_8601_forms_are_rejected() {
        for text in [
            "",
            "2023-11-14",
            "2023-11-14T22:13Z",
            "2023-11-14T22:13+01:00",
            "20231114T221320Z",
            "2023-11-14T22:13:20",
            "2023-11-14T22:13:20+01",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
