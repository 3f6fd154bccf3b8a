//! Conversions between Unix milliseconds and Kubernetes timestamps (RFC 3339, whole seconds).

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::civil::DateTime;

/// Formats a time as `2006-01-02T15:04:05Z`. A time outside the calendar's range is formatted as the Unix epoch.
pub fn text(unix_ms: u64) -> String {
    let at = Timestamp::from_second((unix_ms / 1000).cast_signed());
    at.unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

/// Parses an RFC 3339 timestamp into Unix milliseconds. Returns `None` for other formats and for times before 1970.
pub fn parse(text: &str) -> Option<u64> {
    // jiff also accepts other ISO 8601 forms, rejects more than nine fractional digits, and ends a day before the year
    // 10000. Bootstrap token expirations are user input, so the layout is checked here and the parts are parsed apart.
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
        (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes))?
    } else {
        return None;
    };
    let local: DateTime = date_time.parse().ok()?;
    let local_s = local
        .duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0))
        .as_secs();
    u64::try_from((local_s - offset_minutes * 60) * 1000 + fraction_ms).ok()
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

/// Converts Unix milliseconds to a `metav1.Time`, truncated to whole seconds as Kubernetes stores it.
pub fn typed(unix_ms: u64) -> Time {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    Time(Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX))
}

/// Converts a `metav1.Time` to Unix milliseconds. Returns 0 for a time before 1970.
pub fn unix_ms(time: &Time) -> u64 {
    u64::try_from(time.0.as_millisecond()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_and_parsed() {
        assert_eq!(text(1_700_000_000_123), "2023-11-14T22:13:20Z");
        assert_eq!(parse("2023-11-14T22:13:20.5Z"), Some(1_700_000_000_500));
        assert_eq!(parse("2023-11-14T22:13:20.1234567891Z"), Some(1_700_000_000_123));
        assert_eq!(parse("2023-11-14T19:43:20-02:30"), Some(1_700_000_000_000));
        assert_eq!(parse("9999-12-31T23:59:59Z"), Some(253_402_300_799_000));
    }

    #[test]
    fn formats_other_than_rfc_3339_are_rejected() {
        for text in [
            "yesterday",
            "2023-11-14T22:13:20",
            "2023-11-14T22:13Z",
            "2023-11-14T22:13:20+01",
            "2023-11-14T22:13:20,5Z",
            "2023-11-14T22:13:20Z[UTC]",
            "2023-02-30T22:13:20Z",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
