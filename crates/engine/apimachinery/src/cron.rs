//! Parser of CronJob schedules, with the syntax and error messages of robfig/cron's standard form: five fields, a
//! descriptor such as `@daily`, or `@every 1h30m`.

use crate::duration;
use crate::quote::go_quoted;

/// An invalid schedule. The message is upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// A parsed schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Runs at the wall-clock times that the fields match.
    Fields(Fields),
    /// Runs at a fixed interval of this many seconds, at least one.
    Every(i64),
}

/// The five fields of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fields {
    minutes: Field,
    hours: Field,
    days: Field,
    months: Field,
    weekdays: Field,
}

impl Fields {
    /// Returns whether a minute, from 0 to 59, matches.
    pub fn has_minute(&self, minute: i8) -> bool {
        self.minutes.has(minute)
    }

    /// Returns whether an hour, from 0 to 23, matches.
    pub fn has_hour(&self, hour: i8) -> bool {
        self.hours.has(hour)
    }

    /// Returns whether a month, from 1 to 12, matches.
    pub fn has_month(&self, month: i8) -> bool {
        self.months.has(month)
    }

    /// Returns whether a day of the month and its weekday (0 is Sunday) match. If both fields are restricted, either
    /// one is enough.
    pub fn has_day(&self, day: i8, weekday: i8) -> bool {
        let (by_date, by_weekday) = (self.days.has(day), self.weekdays.has(weekday));
        if self.days.is_wildcard || self.weekdays.is_wildcard {
            by_date && by_weekday
        } else {
            by_date || by_weekday
        }
    }
}

/// The set of values that one field matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Field {
    /// Bit `n` is set if the value `n` matches.
    values: u64,
    /// The field contains `*` or `?` without a step above one.
    is_wildcard: bool,
}

impl Field {
    fn has(self, value: i8) -> bool {
        (0..64).contains(&value) && (self.values >> value) & 1 == 1
    }
}

/// The smallest and largest value of a field, and the names of its values from the smallest on.
struct Bounds {
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

const fn bounds(min: u32, max: u32, names: &'static [&'static str]) -> Bounds {
    Bounds { min, max, names }
}

/// Parses a schedule. If it starts with `TZ=name` or `CRON_TZ=name`, also returns the time zone that `find_zone` finds
/// for the name.
///
/// # Errors
/// The schedule is malformed, or its time zone is unknown.
pub fn parse<Z>(text: &str, find_zone: impl FnOnce(&str) -> Option<Z>) -> Result<(Rule, Option<Z>), ParseError> {
    let (text, zone) = match text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ=")) {
        Some(prefixed) => {
            let (name, rest) = prefixed.split_once(' ').unwrap_or((prefixed, ""));
            let unknown = || ParseError(format!("provided bad location {name}: unknown time zone {name}"));
            (rest.trim(), Some(find_zone(name).ok_or_else(unknown)?))
        }
        None => (text, None),
    };
    Ok((rule(text).map_err(ParseError)?, zone))
}

fn rule(text: &str) -> Result<Rule, String> {
    if let Some(interval) = text.strip_prefix("@every ") {
        let nanos = duration::parse(interval).ok_or_else(|| {
            let quoted = go_quoted(interval);
            format!("failed to parse duration {text}: time: invalid duration {quoted}")
        })?;
        return Ok(Rule::Every((nanos / 1_000_000_000).max(1)));
    }
    let expanded = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ if text.starts_with('@') => return Err(format!("unrecognized descriptor: {text}")),
        _ => text,
    };
    let parts: Vec<&str> = expanded.split_whitespace().collect();
    let [minutes, hours, days, months, weekdays] = parts[..] else {
        let (count, found) = (parts.len(), parts.join(" "));
        return Err(format!("expected exactly 5 fields, found {count}: [{found}]"));
    };
    Ok(Rule::Fields(Fields {
        minutes: field(minutes, &bounds(0, 59, &[]))?,
        hours: field(hours, &bounds(0, 23, &[]))?,
        days: field(days, &bounds(1, 31, &[]))?,
        months: field(months, &bounds(1, 12, &MONTHS))?,
        weekdays: field(weekdays, &bounds(0, 6, &DAYS))?,
    }))
}

/// Parses a comma-separated list of ranges.
fn field(text: &str, bounds: &Bounds) -> Result<Field, String> {
    let mut all = Field::default();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let one = range(part, bounds)?;
        all.values |= one.values;
        all.is_wildcard |= one.is_wildcard;
    }
    Ok(all)
}

/// Parses `number`, `number-number` or `*`, each with an optional `/step`.
fn range(part: &str, bounds: &Bounds) -> Result<Field, String> {
    let steps: Vec<&str> = part.split('/').collect();
    let ends: Vec<&str> = steps[0].split('-').collect();
    let single = ends.len() == 1;
    let is_wildcard = matches!(ends[0], "*" | "?");
    let (start, mut end) = if is_wildcard {
        (bounds.min, bounds.max)
    } else {
        let start = number_or_name(ends[0], bounds)?;
        match ends[..] {
            [_] => (start, start),
            [_, last] => (start, number_or_name(last, bounds)?),
            _ => return Err(format!("too many hyphens: {part}")),
        }
    };
    let step = match steps[..] {
        [_] => 1,
        [_, step] => {
            if single {
                end = bounds.max;
            }
            number(step)?
        }
        _ => return Err(format!("too many slashes: {part}")),
    };
    if start < bounds.min {
        return Err(format!(
            "beginning of range ({start}) below minimum ({}): {part}",
            bounds.min
        ));
    }
    if end > bounds.max {
        return Err(format!("end of range ({end}) above maximum ({}): {part}", bounds.max));
    }
    if start > end {
        return Err(format!(
            "beginning of range ({start}) beyond end of range ({end}): {part}"
        ));
    }
    if step == 0 {
        return Err(format!("step of range should be a positive number: {part}"));
    }
    let values = (start..=end).step_by(step as usize);
    Ok(Field {
        values: values.fold(0_u64, |bits, value| bits | (1 << value)),
        is_wildcard: is_wildcard && step == 1,
    })
}

fn number_or_name(text: &str, bounds: &Bounds) -> Result<u32, String> {
    let lowered = text.to_lowercase();
    match bounds.names.iter().position(|name| *name == lowered) {
        Some(i) => Ok(bounds.min + i as u32),
        None => number(text),
    }
}

fn number(text: &str) -> Result<u32, String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        let quoted = go_quoted(text);
        return Err(format!(
            "failed to parse int from {text}: strconv.Atoi: parsing {quoted}: invalid syntax"
        ));
    }
    let out_of_range = || {
        let quoted = go_quoted(text);
        format!("failed to parse int from {text}: strconv.Atoi: parsing {quoted}: value out of range")
    };
    let value: i64 = text.parse().map_err(|_| out_of_range())?;
    if value < 0 {
        return Err(format!("negative number ({value}) not allowed: {text}"));
    }
    Ok(u32::try_from(value).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> Option<String> {
        let parsed = parse(text, |name| (name == "UTC").then_some(()));
        parsed.err().map(|error| error.to_string())
    }

    #[test]
    fn restricted_day_fields_match_by_date_or_weekday() {
        let fields = |text: &str| match rule(text) {
            Ok(Rule::Fields(fields)) => fields,
            other => panic!("{text}: {other:?}"),
        };
        assert!(fields("0 0 1 * fri").has_day(2, 5) && fields("0 0 1 * fri").has_day(1, 0));
        assert!(!fields("0 0 1 * *").has_day(2, 5) && fields("0 0 */2 * 1").has_day(2, 1));
        assert!(fields("5/20 * * * *").has_minute(45) && !fields("5/20 * * * *").has_minute(20));
    }

    #[test]
    fn interval_is_whole_seconds_and_at_least_one() {
        assert_eq!(rule("@every 1m30.5s"), Ok(Rule::Every(90)));
        assert_eq!(rule("@every -1s"), Ok(Rule::Every(1)));
    }

    #[test]
    fn errors_match_upstream() {
        for good in [
            "*/5 * * * *",
            "0 0 1 jan sun",
            "1-10/2,15 ? * * 1-5",
            "@daily",
            "TZ=UTC @daily",
            "@every 1h30m",
        ] {
            assert_eq!(error(good), None, "{good}");
        }
        let cases = [
            ("every day", "expected exactly 5 fields, found 2: [every day]"),
            ("61 * * * *", "end of range (61) above maximum (59): 61"),
            ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("TZ=X * * * * *", "provided bad location X: unknown time zone X"),
            ("@often", "unrecognized descriptor: @often"),
            (
                "a * * * *",
                "failed to parse int from a: strconv.Atoi: parsing \"a\": invalid syntax",
            ),
        ];
        for (bad, expected) in cases {
            assert_eq!(error(bad).as_deref(), Some(expected));
        }
    }
}
