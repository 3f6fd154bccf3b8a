//! `Time` and `MicroTime`: Unix seconds and nanoseconds in protobuf, an RFC 3339 string in UTC in JSON.

use engenho_patch::scalar::{format_time, parse_time};

use crate::error::DecodeError;

/// Number of fractional digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precision {
    /// None, as `Time`.
    Seconds,
    /// Six, as `MicroTime`.
    Micros,
}

/// Formats a time as RFC 3339.
pub(crate) fn format(seconds: i64, nanos: i32, precision: Precision) -> Result<String, DecodeError> {
    let error = || DecodeError::Time { seconds };
    let nanos = match precision {
        Precision::Seconds => 0,
        Precision::Micros => i64::from(nanos),
    };
    // As Go's `time.Unix`, carry out-of-range nanoseconds into the seconds.
    let seconds = seconds.checked_add(nanos.div_euclid(1_000_000_000)).ok_or_else(error)?;
    let micros = (nanos.rem_euclid(1_000_000_000) / 1000) as u32;
    format_time(seconds, (precision == Precision::Micros).then_some(micros)).ok_or_else(error)
}

/// Parses an RFC 3339 time into Unix seconds and nanoseconds.
pub(crate) fn parse(text: &str, precision: Precision) -> Option<(i64, i32)> {
    let (seconds, nanos) = parse_time(text)?;
    let nanos = match precision {
        Precision::Seconds => 0,
        Precision::Micros => (nanos - nanos % 1000) as i32,
    };
    Some((seconds, nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_round_trip() {
        for (text, precision, parsed) in [
            ("2008-01-01T01:01:01Z", Precision::Seconds, (1_199_149_261, 0)),
            ("1969-12-31T23:59:59Z", Precision::Seconds, (-1, 0)),
            ("2004-01-01T01:01:01.000004Z", Precision::Micros, (1_072_918_861, 4000)),
            ("0001-01-01T00:00:00.000000Z", Precision::Micros, (-62_135_596_800, 0)),
        ] {
            assert_eq!(parse(text, precision), Some(parsed));
            assert_eq!(format(parsed.0, parsed.1, precision).as_deref(), Ok(text));
        }
        assert_eq!(
            parse("2008-01-01T02:01:01.9+01:00", Precision::Seconds),
            Some((1_199_149_261, 0))
        );
    }

    #[test]
    fn out_of_range_times_are_rejected() {
        for seconds in [i64::MIN, i64::MAX, 253_402_300_800, -62_167_219_201] {
            assert_eq!(
                format(seconds, i32::MAX, Precision::Seconds),
                Err(DecodeError::Time { seconds })
            );
        }
        assert_eq!(parse("yesterday", Precision::Seconds), None);
    }
}
