//! Go durations such as `1h30m` and `1.5s`: `time.ParseDuration` and `Duration.String`.

use std::time::Duration;

const MICROSECOND_NS: u64 = 1_000;
const MILLISECOND_NS: u64 = 1_000_000;
const SECOND_NS: u64 = 1_000_000_000;
const MINUTE_NS: u64 = 60 * SECOND_NS;
const HOUR_NS: u64 = 60 * MINUTE_NS;

/// Parses a duration to nanoseconds. Returns `None` if it is malformed or does not fit 64 bits (about 292 years).
pub fn parse(text: &str) -> Option<i64> {
    let (negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    match rest {
        "" => return None,
        "0" => return Some(0),
        _ => {}
    }
    let mut total = 0_i128;
    while !rest.is_empty() {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let unit_end = after.find(|c: char| c == '.' || c.is_ascii_digit());
        let (unit, after) = after.split_at(unit_end.unwrap_or(after.len()));
        let unit_ns = unit_ns(unit)?;
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        let term = i128::from(whole) * i128::from(unit_ns) + i128::from(fraction_ns(fraction, unit_ns));
        total = total.checked_add(term)?;
        rest = after;
    }
    i64::try_from(if negative { -total } else { total }).ok()
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

fn unit_ns(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        // The micro sign and the Greek letter mu.
        "us" | "\u{b5}s" | "\u{3bc}s" => MICROSECOND_NS,
        "ms" => MILLISECOND_NS,
        "s" => SECOND_NS,
        "m" => MINUTE_NS,
        "h" => HOUR_NS,
        _ => return None,
    })
}

/// Converts the digits after the decimal point to nanoseconds. Uses floating point and ignores digits beyond 63 bits,
/// so that the result rounds as Go's does.
fn fraction_ns(digits: &str, unit_ns: u64) -> u64 {
    let (mut numerator, mut scale) = (0_i64, 1.0_f64);
    for digit in digits.bytes().map(|digit| i64::from(digit - b'0')) {
        let Some(next) = numerator.checked_mul(10).and_then(|tens| tens.checked_add(digit)) else {
            break;
        };
        (numerator, scale) = (next, scale * 10.0);
    }
    (numerator as f64 * (unit_ns as f64 / scale)) as u64
}

/// Formats nanoseconds as Go does: `0s`, `1.5ms`, `1m30.5s`, `1h0m0s`.
pub fn format(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let ns = nanos.unsigned_abs();
    let (hours, minutes) = (ns / HOUR_NS, ns % HOUR_NS / MINUTE_NS);
    let seconds = || decimal(ns % MINUTE_NS, SECOND_NS);
    match ns {
        0 => "0s".to_owned(),
        1..MICROSECOND_NS => format!("{sign}{ns}ns"),
        MICROSECOND_NS..MILLISECOND_NS => format!("{sign}{}\u{b5}s", decimal(ns, MICROSECOND_NS)),
        MILLISECOND_NS..SECOND_NS => format!("{sign}{}ms", decimal(ns, MILLISECOND_NS)),
        SECOND_NS..MINUTE_NS => format!("{sign}{}s", seconds()),
        MINUTE_NS..HOUR_NS => format!("{sign}{minutes}m{}s", seconds()),
        _ => format!("{sign}{hours}h{minutes}m{}s", seconds()),
    }
}

/// Formats a duration rounded down to a multiple of `precision`, like Go's `Truncate(precision).String()`.
pub fn format_truncated(duration: Duration, precision: Duration) -> String {
    let ns = duration.as_nanos();
    let truncated = ns - ns.checked_rem(precision.as_nanos()).unwrap_or_default();
    format(i64::try_from(truncated).unwrap_or(i64::MAX))
}

/// Formats `value / unit` without trailing zeros. `unit` is a power of ten.
fn decimal(value: u64, unit: u64) -> String {
    let text = format!(
        "{}.{:0width$}",
        value / unit,
        value % unit,
        width = unit.ilog10() as usize
    );
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parse_accepts_go_syntax() {
        let table = [
            ("0", 0),
            ("1h30m", 5_400_000_000_000),
            ("1.5h", 5_400_000_000_000),
            (".5h", 1_800_000_000_000),
            ("1m30.5s", 90_500_000_000),
            ("1m0s", 60_000_000_000),
            ("17.104s", 17_104_000_000),
            ("+250ms", 250_000_000),
            ("-1s", -1_000_000_000),
            ("-1.5s", -1_500_000_000),
            ("1us1ns", 1_001),
            ("1\u{b5}s1\u{3bc}s", 2_000),
            ("-9223372036854775808ns", i64::MIN),
        ];
        for (text, nanos) in table {
            assert_eq!(parse(text), Some(nanos), "{text}");
        }
    }

    #[test]
    fn parse_rejects_malformed_and_overflowing_durations() {
        for text in [
            "",
            "-",
            "5",
            "h",
            ".",
            "abc",
            "1x",
            "1d",
            "1h-2m",
            "1.2.3s",
            "9999999999h",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn format_matches_go() {
        let table = [
            (0, "0s"),
            (7, "7ns"),
            (42, "42ns"),
            (1_500, "1.5µs"),
            (1_500_000, "1.5ms"),
            (5_000_000, "5ms"),
            (2_500_000_000, "2.5s"),
            (-5_000_000_000, "-5s"),
            (10_000_000_000, "10s"),
            (31_000_000_000, "31s"),
            (90_500_000_000, "1m30.5s"),
            (3_600_000_000_000, "1h0m0s"),
        ];
        for (nanos, text) in table {
            assert_eq!(format(nanos), text);
        }
    }

    #[test]
    fn format_truncated_drops_smaller_units() {
        let table = [
            (350_999, "350ms"),
            (1_000_000, "1s"),
            (2_340_001, "2.34s"),
            (62_500_000, "1m2.5s"),
            (3_600_000_000, "1h0m0s"),
        ];
        for (micros, text) in table {
            let duration = Duration::from_micros(micros);
            assert_eq!(format_truncated(duration, Duration::from_millis(1)), text);
        }
    }

    proptest! {
        #[test]
        fn formatted_duration_parses_back(nanos in any::<i64>()) {
            prop_assert_eq!(parse(&format(nanos)), Some(nanos));
        }
    }
}
