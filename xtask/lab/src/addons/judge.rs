//! Classification of log lines into errors, known errors and others.

use anyhow::ensure;
use regex::Regex;
use serde::Deserialize;

use super::description::Addon;

/// Members log most failures that they retry as warnings, so those count too.
const MEMBER_ERRORS: [&str; 3] = [" WARN ", " ERROR ", "panicked at"];

/// A regular expression that does not match the empty line.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Pattern(Regex);

impl TryFrom<String> for Pattern {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        let regex = Regex::new(&text)?;
        ensure!(!regex.is_match(""), "the pattern matches the empty line");
        Ok(Self(regex))
    }
}

/// The writer of a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Side {
    #[default]
    Pod,
    Member,
}

/// A half of a run. The kill of the leader separates them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    Before,
    After,
}

/// An error that does not fail the run.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Known {
    pattern: Pattern,
    pub reason: String,
    #[serde(default)]
    log: Side,
    phase: Option<Phase>,
}

/// Returns true if the line is an error that none of the descriptions knows.
pub(crate) fn is_unknown_error(line: &str, side: Side, phase: Phase, addons: &[&Addon]) -> bool {
    let is_error = match side {
        Side::Member => MEMBER_ERRORS.iter().any(|level| line.contains(level)),
        Side::Pod => addons
            .iter()
            .flat_map(|addon| &addon.errors)
            .any(|error| error.0.is_match(line)),
    };
    let excuses = |known: &Known| {
        known.log == side && known.phase.is_none_or(|only| only == phase) && known.pattern.0.is_match(line)
    };
    is_error && !addons.iter().flat_map(|addon| &addon.known).any(excuses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_usual_log_formats_are_found() {
        let common = Addon::read(&crate::addons::folder()).unwrap();
        for (line, is_error) in [
            ("E0101 12:00:00.000000 1 reflector.go:1] no watch", true),
            ("ts=1 level=error msg=no", true),
            (r#"{"level":"error","msg":"no"}"#, true),
            ("2027-01-01 [ERROR] core: no", true),
            ("[E 2027-01-01 JupyterHub app:1] no", true),
            ("Traceback (most recent call last):", true),
            ("panic: no", true),
            ("W0101 12:00:00.000000 1 reflector.go:1] pods is forbidden", true),
            ("I0101 12:00:00.000000 1 main.go:1] 0 errors", false),
            ("level=info msg=started", false),
        ] {
            assert_eq!(
                is_unknown_error(line, Side::Pod, Phase::After, &[&common]),
                is_error,
                "{line}"
            );
        }
    }

    #[test]
    fn known_error_holds_only_for_its_log_and_phase() {
        let addon = Addon::parse("{errors: [ERROR], known: [{pattern: lost, reason: r, phase: after}]}").unwrap();
        let fails = |line, side, phase| is_unknown_error(line, side, phase, &[&addon]);
        assert!(!fails("1 ERROR lost", Side::Pod, Phase::After));
        assert!(fails("1 ERROR other", Side::Pod, Phase::After));
        assert!(fails("1 ERROR lost", Side::Pod, Phase::Before));
        assert!(fails("1 ERROR lost", Side::Member, Phase::After));
    }
}
