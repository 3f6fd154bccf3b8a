//! Times on the command line: the value of `--at` and `--since`, and the form in which commands print them.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::values::Seconds;

const EXPECTED: &str = "expected an age such as 2h or 1d, a local date and time such as '2026-03-14 09:30', \
                        or RFC 3339 such as 2026-03-14T09:30:00Z";

const LOCAL_FORMATS: [&str; 4] = [
    "%Y-%m-%d %H:%M:%S",
    "%Y-%m-%dT%H:%M:%S",
    "%Y-%m-%d %H:%M",
    "%Y-%m-%dT%H:%M",
];

/// An instant in the past. It displays as RFC 3339 in the local time zone, truncated to the second.
///
/// The state at a time has the changes before it, and none of those at or after it. So the time that is printed for a
/// change names the state before that change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time {
    pub unix_ms: u64,
}

impl Time {
    pub fn from_unix_ms(unix_ms: u64) -> Self {
        Self { unix_ms }
    }

    /// Formats the time with its milliseconds, for a command that must tell the changes of one second apart.
    pub fn exact(self) -> String {
        self.format(&TimeZone::system(), "%.f")
    }

    fn format(self, zone: &TimeZone, fraction: &str) -> String {
        let at = i64::try_from(self.unix_ms).ok();
        let at = at.and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let at = at.unwrap_or(Timestamp::MAX).to_zoned(zone.clone());
        let offset = if at.offset().is_zero() { "Z" } else { "%:z" };
        at.strftime(&format!("%Y-%m-%dT%H:%M:%S{fraction}{offset}")).to_string()
    }

    /// Parses `text`. `zone` is `None` if the local time zone is unknown.
    fn parse(text: &str, now_ms: u64, zone: Option<&TimeZone>) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(Seconds(age)) = text.parse() {
            return Ok(Self::from_unix_ms(now_ms.saturating_sub(age * 1000)));
        }
        let at = text.parse::<Timestamp>().or_else(|_| local(text, zone))?;
        match u64::try_from(at.as_millisecond()) {
            Ok(unix_ms) if unix_ms <= now_ms => Ok(Self { unix_ms }),
            Ok(_) => Err(format!(
                "this time is in the future: it is now {}",
                Self::from_unix_ms(now_ms).format(zone.unwrap_or(&TimeZone::UTC), "")
            )),
            Err(_) => Err("expected a time after 1970".to_owned()),
        }
    }
}

fn local(text: &str, zone: Option<&TimeZone>) -> Result<Timestamp, String> {
    let mut parsed = LOCAL_FORMATS.iter().map(|format| DateTime::strptime(format, text));
    let civil = parsed.find_map(Result::ok).ok_or(EXPECTED)?;
    let zone = zone.ok_or_else(|| format!("TZ names an unknown time zone: add the offset, as in {civil}+01:00"))?;
    let candidates = zone.to_ambiguous_timestamp(civil);
    let (Ok(earlier), Ok(later)) = (candidates.earlier(), candidates.later()) else {
        return Err(EXPECTED.to_owned());
    };
    if earlier == later {
        return Ok(earlier);
    }
    let [earlier, later] = [earlier, later].map(|at| at.display_with_offset(zone.to_offset(at)));
    Err(format!(
        "this local time is ambiguous, because the clocks were changed: use {earlier} or {later}"
    ))
}

impl FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A host that configures no time zone uses UTC.
        let is_named = std::env::var_os("TZ").is_some_and(|name| !name.is_empty() && name != "UTC");
        let zone = TimeZone::try_system().ok().or((!is_named).then_some(TimeZone::UTC));
        Self::parse(text, foundation::clock::now_ms(), zone.as_ref())
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.format(&TimeZone::system(), ""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-09T12:00:00Z.
    const NOW_MS: u64 = 1_799_496_000_000;

    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    fn parse(text: &str) -> Result<u64, String> {
        Time::parse(text, NOW_MS, Some(&berlin())).map(|time| time.unix_ms)
    }

    #[test]
    fn every_form_names_the_same_instant() {
        for text in [
            "2h",
            "1h60m",
            "2027-01-09T10:00:00Z",
            "2027-01-09 10:00:00.000z",
            "2027-01-09T07:00:00-03:00",
            "2027-01-09 11:00",
            "2027-01-09T11:00",
            " 2027-01-09 11:00:00\n",
        ] {
            assert_eq!(parse(text), Ok(NOW_MS - 7_200_000), "{text}");
        }
    }

    #[test]
    fn future_ambiguous_and_partial_times_are_refused() {
        for (text, reason) in [
            ("2027-01-09 13:00:01", "it is now 2027-01-09T13:00:00+01:00"),
            (
                "2026-10-25 02:30",
                "use 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00",
            ),
            ("2026-03-29 02:30", "ambiguous"),
            ("1969-12-31T00:00:00Z", "after 1970"),
            ("27-01-09 10:00", "after 1970"),
            ("2027-01-08", EXPECTED),
            ("2026-02-30 10:00", EXPECTED),
            ("10:00", EXPECTED),
            ("-2h", EXPECTED),
            ("2", EXPECTED),
            ("", EXPECTED),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
        let error = Time::parse("2027-01-09 11:00", NOW_MS, None).unwrap_err();
        assert!(error.contains("unknown time zone"), "{error}");
    }

    #[test]
    fn printed_times_parse_and_damaged_ones_never_name_the_future() {
        let mut random = fastrand::Rng::with_seed(85);
        for _ in 0..5000 {
            let time = Time::from_unix_ms(NOW_MS - random.u64(..800 * 86_400_000));
            let zone = if random.bool() { berlin() } else { TimeZone::UTC };
            assert_eq!(parse(&time.format(&zone, "%.f")), Ok(time.unix_ms));
            let printed = time.format(&zone, "");
            assert_eq!(parse(&printed), Ok(time.unix_ms / 1000 * 1000));
            let mut damaged: Vec<char> = printed.chars().take(random.usize(1..26)).collect();
            let index = random.usize(..damaged.len());
            damaged[index] = random.choice("019-+:. TZhdé\0".chars().collect::<Vec<_>>()).unwrap();
            assert!(parse(&String::from_iter(damaged)).unwrap_or(0) <= NOW_MS);
        }
    }
}
