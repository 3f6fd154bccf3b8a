//! CEL durations and timestamps.
//!
//! Timestamps reach 9999-12-31T23:59:59Z, beyond the range of `jiff::Timestamp`, and must accept exactly what Go does.
//! They are therefore kept as Unix seconds and parsed here; `jiff` provides the calendar.

use std::fmt;

use engenho_apimachinery::duration;
use jiff::SignedDuration;
use jiff::civil::Date;

pub(crate) const NANOS_PER_SECOND: i64 = 1_000_000_000;
const SECONDS_PER_DAY: i64 = 86_400;
/// The Gregorian calendar, weekdays included, repeats every 400 years.
pub(crate) const SECONDS_PER_400_YEARS: i64 = 146_097 * SECONDS_PER_DAY;
const UNIX_EPOCH: Date = Date::constant(1970, 1, 1);
/// Unix times of the first second of year 1 and the last second of year 9999.
const SECONDS_MIN: i64 = -62_135_596_800;
const SECONDS_MAX: i64 = 253_402_300_799;

/// A CEL duration (`google.protobuf.Duration`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration {
    /// Signed length in nanoseconds.
    pub nanos: i64,
}

/// A CEL timestamp (`google.protobuf.Timestamp`), ordered by instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    /// Seconds since the Unix epoch.
    pub seconds: i64,
    /// Nanoseconds within the second.
    pub nanos: u32,
    /// UTC offset of the parsed string. Used only for formatting.
    pub offset: Offset,
}

/// UTC offset in seconds east. All offsets compare equal, so that they do not affect comparisons of timestamps.
#[derive(Debug, Clone, Copy)]
pub struct Offset(pub i32);

impl PartialEq for Offset {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Offset {}

impl PartialOrd for Offset {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Offset {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

impl Duration {
    /// Parses the schema format `duration`: Go's syntax, or numbers with units in words, as in `3 days`.
    pub fn parse_schema_format(text: &str) -> Option<Self> {
        const SECOND: i64 = 1_000_000_000;
        // The last spelling of a unit is a prefix: `sec` also stands for `seconds`.
        const UNITS: [(&[&str], i64); 8] = [
            (&["ns", "nano"], 1),
            (&["us", "µs", "micro"], 1_000),
            (&["ms", "milli"], 1_000_000),
            (&["s", "sec"], SECOND),
            (&["m", "min"], 60 * SECOND),
            (&["h", "hr", "hour"], 3_600 * SECOND),
            (&["d", "day"], 86_400 * SECOND),
            (&["w", "wk", "week"], 604_800 * SECOND),
        ];
        if let Some(duration) = Self::parse(text) {
            return Some(duration);
        }
        let mut rest = text;
        let mut total: Option<i64> = None;
        while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
            rest = &rest[start..];
            let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
            let after = after.trim_start_matches([' ', '\t', '\n', '\r', '\x0c']);
            rest = after.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == 'µ');
            let unit = after[..after.len() - rest.len()].to_lowercase();
            if unit.is_empty() {
                continue;
            }
            let number: i64 = number.parse().ok()?;
            for (names, nanos) in UNITS {
                if names.contains(&unit.as_str()) || names.last().is_some_and(|name| unit.starts_with(name)) {
                    total = Some(total.unwrap_or(0).wrapping_add(number.wrapping_mul(nanos)));
                }
            }
        }
        total.map(|nanos| Self { nanos })
    }

    /// Parses a Go duration such as `1h2m3.5s`.
    pub fn parse(text: &str) -> Option<Self> {
        duration::parse(text).map(|nanos| Self { nanos })
    }

    /// Adds two durations. Returns `None` on overflow.
    pub fn plus(self, other: Self) -> Option<Self> {
        self.nanos.checked_add(other.nanos).map(|nanos| Self { nanos })
    }

    /// Subtracts a duration. Returns `None` on overflow.
    pub fn minus(self, other: Self) -> Option<Self> {
        self.nanos.checked_sub(other.nanos).map(|nanos| Self { nanos })
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let magnitude = self.nanos.unsigned_abs();
        let sign = if self.nanos < 0 { "-" } else { "" };
        let (whole, fraction) = (magnitude / 1_000_000_000, magnitude % 1_000_000_000);
        write!(f, "{sign}{whole}")?;
        write_fraction(f, fraction)?;
        f.write_str("s")
    }
}

fn write_fraction(f: &mut fmt::Formatter<'_>, nanos: u64) -> fmt::Result {
    if nanos == 0 {
        return Ok(());
    }
    write!(f, ".{}", format!("{nanos:09}").trim_end_matches('0'))
}

/// Calendar date and time of day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CivilTime {
    pub(crate) year: i64,
    /// Counted from 1.
    pub(crate) month: i64,
    /// Counted from 1.
    pub(crate) day: i64,
    /// Counted from 0.
    pub(crate) day_of_year: i64,
    /// Counted from 0, which is Sunday.
    pub(crate) day_of_week: i64,
    pub(crate) second_of_day: i64,
}

impl Timestamp {
    /// Creates a timestamp from Unix seconds. Returns `None` outside the years 1 to 9999.
    pub fn from_seconds(seconds: i64) -> Option<Self> {
        Self::checked(seconds, 0, 0)
    }

    fn checked(seconds: i64, nanos: u32, offset: i32) -> Option<Self> {
        (SECONDS_MIN..=SECONDS_MAX).contains(&seconds).then_some(Self {
            seconds,
            nanos,
            offset: Offset(offset),
        })
    }

    /// Parses an RFC 3339 timestamp.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = text.as_bytes();
        let number = |from: usize, to: usize| -> Option<i64> {
            let part = bytes.get(from..to)?;
            part.iter().try_fold(0_i64, |number, digit| {
                digit.is_ascii_digit().then(|| number * 10 + i64::from(digit - b'0'))
            })
        };
        let is = |at: usize, letter: u8| bytes.get(at) == Some(&letter);
        if !(is(4, b'-') && is(7, b'-') && is(10, b'T') && is(13, b':') && is(16, b':')) {
            return None;
        }
        let date = Date::new(
            i16::try_from(number(0, 4)?).ok()?,
            i8::try_from(number(5, 7)?).ok()?,
            i8::try_from(number(8, 10)?).ok()?,
        )
        .ok()?;
        let (hour, minute, second) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
        if hour > 23 || minute > 59 || second > 59 {
            return None;
        }
        let mut at = 19;
        let mut nanos = 0_u32;
        if is(at, b'.') || is(at, b',') {
            let start = at + 1;
            let end = start + bytes[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            if end == start {
                return None;
            }
            for place in 0..9 {
                let digit = bytes.get(start + place).filter(|_| start + place < end);
                nanos = nanos * 10 + digit.map_or(0, |digit| u32::from(digit - b'0'));
            }
            at = end;
        }
        let offset = match bytes.get(at..)? {
            b"Z" => 0,
            [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
                let (hours, minutes) = (number(at + 1, at + 3)?, number(at + 4, at + 6)?);
                if hours > 24 || minutes > 60 {
                    return None;
                }
                let magnitude = hours * 3600 + minutes * 60;
                if *sign == b'-' { -magnitude } else { magnitude }
            }
            _ => return None,
        };
        let seconds = date.duration_since(UNIX_EPOCH).as_secs() + hour * 3600 + minute * 60 + second;
        Self::checked(seconds - offset, nanos, i32::try_from(offset).ok()?)
    }

    /// Adds a duration. Returns `None` outside the years 1 to 9999.
    pub fn plus(self, span: Duration) -> Option<Self> {
        let nanos = i64::from(self.nanos) + span.nanos.rem_euclid(NANOS_PER_SECOND);
        let seconds = self
            .seconds
            .checked_add(span.nanos.div_euclid(NANOS_PER_SECOND))?
            .checked_add(nanos / NANOS_PER_SECOND)?;
        Self::checked(seconds, u32::try_from(nanos % NANOS_PER_SECOND).ok()?, self.offset.0)
    }

    /// Subtracts a duration. Returns `None` outside the years 1 to 9999.
    pub fn minus(self, span: Duration) -> Option<Self> {
        self.plus(Duration {
            nanos: span.nanos.checked_neg()?,
        })
    }

    /// Returns the duration since `other`, or `None` on overflow.
    pub fn since(self, other: Self) -> Option<Duration> {
        let seconds = self.seconds.checked_sub(other.seconds)?.checked_mul(NANOS_PER_SECOND)?;
        let nanos = seconds.checked_add(i64::from(self.nanos) - i64::from(other.nanos))?;
        Some(Duration { nanos })
    }

    /// Returns the local date and time at `offset` seconds east of UTC.
    pub(crate) fn civil(self, offset: i64) -> CivilTime {
        let seconds = self.seconds.saturating_add(offset);
        // An offset can move the date into the year 10000, which `Date` cannot hold. Reduce it to one 400-year cycle.
        let cycles = seconds.div_euclid(SECONDS_PER_400_YEARS);
        let within_cycle = SignedDuration::from_secs(seconds.rem_euclid(SECONDS_PER_400_YEARS));
        let date = UNIX_EPOCH.saturating_add(within_cycle);
        CivilTime {
            year: i64::from(date.year()) + 400 * cycles,
            month: i64::from(date.month()),
            day: i64::from(date.day()),
            day_of_year: i64::from(date.day_of_year()) - 1,
            day_of_week: i64::from(date.weekday().to_sunday_zero_offset()),
            second_of_day: seconds.rem_euclid(SECONDS_PER_DAY),
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let civil = self.civil(i64::from(self.offset.0));
        let (hour, minute, second) = (
            civil.second_of_day / 3600,
            civil.second_of_day / 60 % 60,
            civil.second_of_day % 60,
        );
        write!(
            f,
            "{:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}",
            civil.year, civil.month, civil.day
        )?;
        write_fraction(f, u64::from(self.nanos))?;
        if self.offset.0 == 0 {
            return f.write_str("Z");
        }
        let sign = if self.offset.0 < 0 { '-' } else { '+' };
        let minutes = self.offset.0.unsigned_abs() / 60;
        write!(f, "{sign}{:02}:{:02}", minutes / 60, minutes % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_and_format_as_seconds() {
        for (text, written) in [
            ("1h30m", "5400s"),
            ("1.5s", "1.5s"),
            ("-2ms", "-0.002s"),
            ("0", "0s"),
            (".5h", "1800s"),
            ("1us1ns", "0.000001001s"),
        ] {
            assert_eq!(Duration::parse(text).unwrap().to_string(), written);
        }
        for bad in ["", "1", "h", "1x", "1h-2m", "9999999999h", "."] {
            assert_eq!(Duration::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn timestamps_round_trip_and_invalid_ones_are_rejected() {
        for text in [
            "1970-01-01T00:00:00Z",
            "2024-02-29T23:59:59.123Z",
            "2023-12-31T23:59:59+02:00",
            "0001-01-01T00:00:00Z",
            "9999-12-31T23:59:59.999999999Z",
        ] {
            assert_eq!(Timestamp::parse(text).unwrap().to_string(), text);
        }
        for bad in [
            "2023-02-29T00:00:00Z",
            "2023-01-01",
            "2023-01-01T24:00:00Z",
            "x",
            "9999-12-31T23:59:59-01:00",
        ] {
            assert_eq!(Timestamp::parse(bad), None, "{bad}");
        }
        let civil = Timestamp::parse("2024-03-01T01:00:00Z").unwrap().civil(-7200);
        assert_eq!(
            (civil.month, civil.day, civil.day_of_year, civil.day_of_week),
            (2, 29, 59, 4)
        );
    }

    #[test]
    fn offsets_reach_dates_outside_the_timestamp_range() {
        let fields = |civil: CivilTime| (civil.year, civil.month, civil.day, civil.day_of_year, civil.day_of_week);
        let last = Timestamp::from_seconds(SECONDS_MAX).unwrap();
        assert_eq!(fields(last.civil(0)), (9999, 12, 31, 364, 5));
        assert_eq!(fields(last.civil(3600)), (10_000, 1, 1, 0, 6));
        let first = Timestamp::from_seconds(SECONDS_MIN).unwrap();
        assert_eq!(fields(first.civil(-3600)), (0, 12, 31, 365, 0));
    }
}
