//! RFC 3339 timestamps in the formats of `metav1.Time` and `metav1.MicroTime`.
//!
//! These functions use jiff's civil `DateTime`, because its `Timestamp` ends a day before `9999-12-31T23:59:59Z`, the
//! latest possible `deletionTimestamp`.

use std::fmt::Write as _;

use jiff::SignedDuration;
use jiff::civil::DateTime;

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Returns the UTC time; the Unix epoch for a time outside the calendar's range.
fn utc(unix_s: i64) -> DateTime {
    let elapsed = SignedDuration::from_secs(unix_s);
    UNIX_EPOCH.checked_add(elapsed).unwrap_or(UNIX_EPOCH)
}

/// Formats a time as `2006-01-02T15:04:05Z`.
pub fn seconds(unix_ms: u64) -> String {
    // Allocate once: `format!` would grow the string several times.
    let mut text = String::with_capacity(20);
    let _ = write!(text, "{}Z", utc((unix_ms / 1000).cast_signed()));
    text
}

/// Formats a time as `2006-01-02T15:04:05.000000Z`.
pub fn micros(unix_ms: u64) -> String {
    format!(
        "{}.{:06}Z",
        utc((unix_ms / 1000).cast_signed()),
        (unix_ms % 1000) * 1000
    )
}

/// Formats Unix seconds as Go's `Time.String` does in UTC.
pub fn go_string(unix_s: i64) -> String {
    let at = utc(unix_s);
    format!("{} {} +0000 UTC", at.date(), at.time())
}

/// Parses an RFC 3339 timestamp to Unix milliseconds; `None` if it is malformed or before 1970.
pub fn parse(text: &str) -> Option<u64> {
    u64::try_from(parse_signed(text)?).ok()
}

/// Parses an RFC 3339 timestamp to whole Unix seconds; `None` if it is malformed.
pub fn parse_seconds(text: &str) -> Option<i64> {
    Some(parse_signed(text)?.div_euclid(1000))
}

fn parse_signed(text: &str) -> Option<i64> {
    // jiff also accepts other ISO 8601 forms and rejects more than nine fractional digits, so it reads only the part
    // up to the seconds.
    let (date_time, rest) = text.split_at_checked(19)?;
    let (fraction, offset) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    if !has_layout(date_time, "0000-00-00?00:00:00") {
        return None;
    }
    let fraction_ms: i64 = match fraction.strip_prefix('.') {
        None if fraction.is_empty() => 0,
        Some(digits) if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("{digits:0<3.3}").parse().ok()?
        }
        _ => return None,
    };
    let offset_minutes = if offset.eq_ignore_ascii_case("Z") {
        0
    } else if has_layout(offset, "+00:00") || has_layout(offset, "-00:00") {
        let (hours, minutes) = (offset[1..3].parse::<i64>().ok()?, offset[4..].parse::<i64>().ok()?);
        let sign = if offset.starts_with('-') { -1 } else { 1 };
        (hours <= 24 && minutes < 60).then_some(sign * (hours * 60 + minutes))?
    } else {
        return None;
    };
    let local_s = date_time.parse::<DateTime>().ok()?.duration_since(UNIX_EPOCH).as_secs();
    Some((local_s - offset_minutes * 60) * 1000 + fraction_ms)
}

/// Returns whether `text` matches `layout`, in which `0` stands for any digit and `?` for any byte.
fn has_layout(text: &str, layout: &str) -> bool {
    let fits = |(byte, expected): (u8, u8)| match expected {
        b'0' => byte.is_ascii_digit(),
        b'?' => true,
        _ => byte == expected,
    };
    text.len() == layout.len() && text.bytes().zip(layout.bytes()).all(fits)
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
        assert_eq!(parse("2023-11-14T19:43:20-02:30"), Some(1_700_000_000_000));
        assert_eq!(parse("2023-11-14T22:13:20.5Z"), Some(1_700_000_000_500));
        assert_eq!(parse("2023-11-14T22:13:20.1234567891Z"), Some(1_700_000_000_123));
        assert_eq!(parse("1969-12-31T23:59:59.5Z"), None);
        assert_eq!(parse_seconds("1969-12-31T23:59:59.5Z"), Some(-1));
    }

    #[test]
    fn times_are_formatted_as_in_go() {
        assert_eq!(go_string(1_700_000_000), "2023-11-14 22:13:20 +0000 UTC");
        assert_eq!(go_string(i64::MAX), "1970-01-01 00:00:00 +0000 UTC");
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
            "2023-11-14T22:13:20.Z",
            "2023-11-14T22:13:20,5Z",
            "2023-11-14T22:13:20Z[UTC]",
            "2023-02-30T22:13:20Z",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
