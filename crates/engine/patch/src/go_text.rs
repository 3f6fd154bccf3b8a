//! Time parsing and base64 validation with the exact rules and error messages of Go's standard library.
//!
//! Clients see these messages, including the offending element or byte offset, which `jiff` and the base64 libraries do
//! not reproduce.

use jiff::civil::{Date, DateTime};

/// Origin of Unix time. Civil times reach the end of the year 9999, which `jiff::Timestamp` does not.
pub(crate) const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Go layout of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeLayout {
    /// RFC 3339, with or without a fraction of a second.
    Seconds,
    /// RFC 3339 with exactly six fractional digits.
    Micro,
}

impl TimeLayout {
    fn text(self) -> &'static str {
        match self {
            Self::Seconds => "2006-01-02T15:04:05Z07:00",
            Self::Micro => "2006-01-02T15:04:05.000000Z07:00",
        }
    }
}

/// Cause of a time parsing error.
enum TimeError {
    /// The input does not match this layout element.
    Element(&'static str),
    /// The named component is out of range.
    Range(&'static str),
    /// There is trailing text.
    Extra,
}

/// Validates a time as Go's `time.Parse` does, with the same error message.
pub(crate) fn check_time(text: &str, layout: TimeLayout) -> Result<(), String> {
    parse_time(text, layout).map(drop)
}

/// Parses a time as Go's `time.Parse` does, into Unix seconds and nanoseconds.
pub(crate) fn parse_time(text: &str, layout: TimeLayout) -> Result<(i64, u32), String> {
    let mut rest = text;
    read_time(&mut rest, layout).map_err(|fault| {
        let message = match fault {
            TimeError::Element(element) => {
                let layout = layout.text();
                return format!("parsing time {text:?} as {layout:?}: cannot parse {rest:?} as {element:?}");
            }
            TimeError::Range(what) => format!("{what} out of range"),
            TimeError::Extra => format!("extra text: {rest:?}"),
        };
        format!("parsing time {text:?}: {message}")
    })
}

fn read_time(rest: &mut &str, layout: TimeLayout) -> Result<(i64, u32), TimeError> {
    let year = number(rest, 4).ok_or(TimeError::Element("2006"))?;
    let part = |rest: &mut &str, literal: &'static str, element: &'static str, range: &'static str, below: u32| {
        *rest = rest.strip_prefix(literal).ok_or(TimeError::Element(literal))?;
        // An hour may have one digit.
        let digits = if element == "15" && number(&mut &**rest, 2).is_none() {
            1
        } else {
            2
        };
        let value = number(rest, digits).ok_or(TimeError::Element(element))?;
        if value < below {
            Ok(value)
        } else {
            Err(TimeError::Range(range))
        }
    };
    let month = part(rest, "-", "01", "month", 13)?;
    if month == 0 {
        return Err(TimeError::Range("month"));
    }
    let day = part(rest, "-", "02", "day", u32::MAX)?;
    let hour = part(rest, "T", "15", "hour", 24)?;
    let minute = part(rest, ":", "04", "minute", 60)?;
    let second = part(rest, ":", "05", "second", 60)?;
    let nanos = fraction(rest, layout)?;
    let offset_s = offset(rest)?;
    if !rest.is_empty() {
        return Err(TimeError::Extra);
    }
    // The casts are lossless: the year has four digits, the month and the day two.
    let date = Date::new(year as i16, month as i8, day as i8).map_err(|_| TimeError::Range("day"))?;
    let midnight_s = date.duration_since(UNIX_EPOCH.date()).as_secs();
    let since_midnight_s = i64::from(hour * 3600 + minute * 60 + second);
    Ok((midnight_s + since_midnight_s - offset_s, nanos))
}

/// Consumes the fraction of a second and returns it in nanoseconds.
fn fraction(rest: &mut &str, layout: TimeLayout) -> Result<u32, TimeError> {
    let after = rest.strip_prefix(['.', ',']).unwrap_or_default();
    let taken = match (layout, after.bytes().take_while(u8::is_ascii_digit).count()) {
        (TimeLayout::Micro, 6..) => 6,
        (TimeLayout::Micro, _) => return Err(TimeError::Element(".000000")),
        (TimeLayout::Seconds, 0) => return Ok(0),
        (TimeLayout::Seconds, digits) => digits,
    };
    *rest = &after[taken..];
    let digits = after[..taken].bytes().chain(std::iter::repeat(b'0')).take(9);
    Ok(digits.fold(0, |nanos, digit| nanos * 10 + u32::from(digit - b'0')))
}

/// Consumes the time zone and returns its offset in seconds east of UTC.
fn offset(rest: &mut &str) -> Result<i64, TimeError> {
    if let Some(after) = rest.strip_prefix('Z') {
        *rest = after;
        return Ok(0);
    }
    let sign = if rest.starts_with('-') { -1 } else { 1 };
    let mut ahead = *rest;
    let mut read = || {
        ahead = ahead.strip_prefix(['+', '-'])?;
        let hours = number(&mut ahead, 2)?;
        ahead = ahead.strip_prefix(':')?;
        Some((hours, number(&mut ahead, 2)?))
    };
    match read() {
        None => Err(TimeError::Element("Z07:00")),
        Some((25.., _)) => Err(TimeError::Range("time zone offset hour")),
        Some((_, 61..)) => Err(TimeError::Range("time zone offset minute")),
        Some((hours, minutes)) => {
            *rest = ahead;
            Ok(sign * i64::from(hours * 3600 + minutes * 60))
        }
    }
}

/// Consumes a number of exactly `digits` digits.
fn number(rest: &mut &str, digits: usize) -> Option<u32> {
    let text = rest
        .get(..digits)
        .filter(|text| text.bytes().all(|b| b.is_ascii_digit()))?;
    *rest = &rest[digits..];
    text.parse().ok()
}

/// Validates base64 as Go's `base64.StdEncoding` does, ignoring line breaks. The error is the byte offset that Go
/// reports.
pub(crate) fn check_base64(text: &str) -> Result<(), usize> {
    let bytes = text.as_bytes();
    let mut places = (0..bytes.len()).filter(|at| !matches!(bytes[*at], b'\r' | b'\n'));
    loop {
        let mut in_group = 0;
        while in_group < 4 {
            let Some(at) = places.next() else {
                // The input ends either between groups or within an incomplete one.
                return if in_group == 0 {
                    Ok(())
                } else {
                    Err(bytes.len() - in_group)
                };
            };
            match (bytes[at], in_group) {
                (b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/', _) => {}
                (b'=', 2) => match places.next() {
                    Some(second) if bytes[second] == b'=' => return places.next().map_or(Ok(()), Err),
                    Some(second) => return Err(second - 1),
                    None => return Err(bytes.len()),
                },
                (b'=', 3) => return places.next().map_or(Ok(()), Err),
                _ => return Err(at),
            }
            in_group += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn valid_times_are_accepted() {
        for text in [
            "2024-02-29T23:59:59Z",
            "2024-01-02T03:04:05.123456789Z",
            "2024-01-02T3:04:05+05:30",
            "0000-01-01T00:00:00-00:00",
        ] {
            assert_eq!(check_time(text, TimeLayout::Seconds), Ok(()), "{text}");
        }
        assert_eq!(check_time("2024-01-02T03:04:05.000001Z", TimeLayout::Micro), Ok(()));
    }

    #[test]
    fn invalid_times_fail_with_go_messages() {
        let table = [
            (
                "soon",
                r#" as "2006-01-02T15:04:05Z07:00": cannot parse "soon" as "2006""#,
            ),
            ("", r#" as "2006-01-02T15:04:05Z07:00": cannot parse "" as "2006""#),
            (
                "2024-01-02",
                r#" as "2006-01-02T15:04:05Z07:00": cannot parse "" as "T""#,
            ),
            (
                "2024-01-02T03:04:05",
                r#" as "2006-01-02T15:04:05Z07:00": cannot parse "" as "Z07:00""#,
            ),
            ("2024-13-02T03:04:05Z", ": month out of range"),
            ("2023-02-29T03:04:05Z", ": day out of range"),
            ("2024-01-02T24:04:05Z", ": hour out of range"),
            ("2024-01-02T03:04:05Zulu", r#": extra text: "ulu""#),
        ];
        for (text, expected) in table {
            let error = check_time(text, TimeLayout::Seconds).unwrap_err();
            assert_eq!(error, format!("parsing time {text:?}{expected}"));
        }
        let micro = check_time("2024-01-02T03:04:05Z", TimeLayout::Micro).unwrap_err();
        assert!(micro.ends_with(r#"cannot parse "Z" as ".000000""#), "{micro}");
    }

    #[test]
    fn base64_errors_report_go_offsets() {
        for text in ["", "YQ==", "YWI=", "YWJj", "YW\nJj\n", "YR=="] {
            assert_eq!(check_base64(text), Ok(()), "{text}");
        }
        for (text, at) in [
            ("!", 0),
            ("YQ", 0),
            ("YWJjYQ", 4),
            ("YQ=", 3),
            ("YQ=a", 2),
            ("YQ==x", 4),
            ("Y=", 1),
            ("YWJj-", 4),
        ] {
            assert_eq!(check_base64(text), Err(at), "{text}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in "\\PC*", like in "[0-9T:.Z+-]{0,30}", base in "[A-Za-z=\n]{0,9}") {
            for text in [text, like, base] {
                let _ = (check_base64(&text), check_time(&text, TimeLayout::Seconds), check_time(&text, TimeLayout::Micro));
            }
        }
    }
}
