//! Command lines in the syntax of Go's `flag` and `pflag`, checked against a table of the supported flags.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::{Display, Write as _};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, anyhow};
use engenho_apimachinery::duration;
use engenho_cli::output::CommandError;

/// The treatment of a flag. One that is not in the table is refused.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// The program reads it. The text is its help.
    Honoured(&'static str),
    /// No value changes what a client can observe, for this reason.
    Irrelevant(&'static str),
    /// The program always behaves as with this value, and refuses others.
    Only(&'static str),
}

/// A supported flag.
pub(super) struct Flag {
    name: &'static str,
    is_switch: bool,
    rule: Rule,
}

/// Declares a flag that takes a value.
pub(super) const fn value(name: &'static str, rule: Rule) -> Flag {
    Flag {
        name,
        is_switch: false,
        rule,
    }
}

/// Declares a Boolean flag, which takes a value only after `=`.
pub(super) const fn switch(name: &'static str, rule: Rule) -> Flag {
    Flag {
        name,
        is_switch: true,
        rule,
    }
}

/// A program that engenho stands in for.
pub(super) struct Program {
    pub name: &'static str,
    pub flags: &'static [Flag],
}

/// The meaning of a command line.
#[derive(Debug)]
pub(super) enum Parsed {
    Help,
    Version,
    Run(Flags),
}

impl Program {
    /// Returns the help text. envtest searches it for lines that start with a flag, to decide which flags it passes.
    pub(crate) fn help(&self) -> String {
        let mut text = format!(
            "engenho's {} for envtest. It refuses flags that are not listed here.\n",
            self.name
        );
        for flag in self.flags {
            let _ = write!(text, "\n  --{:<50} ", flag.name);
            let _ = match flag.rule {
                Rule::Honoured(help) => write!(text, "{help}"),
                Rule::Irrelevant(reason) => write!(text, "No effect: {reason}"),
                Rule::Only(value) => write!(text, "Only {value}"),
            };
        }
        text
    }

    /// Parses the arguments that follow the program's name.
    pub(crate) fn parse(&self, arguments: &[OsString]) -> Result<Parsed, CommandError> {
        let refuse = |message: String| {
            let hint = format!("remove it; `{} --help` lists what engenho supports", self.name);
            CommandError::usage(message, hint)
        };
        let texts: Option<Vec<&str>> = arguments.iter().map(|argument| argument.to_str()).collect();
        let mut rest = texts
            .ok_or_else(|| refuse("an argument is not UTF-8".to_owned()))?
            .into_iter();
        let mut flags = Flags::default();
        while let Some(argument) = rest.next() {
            // envtest's templates render an omitted flag as an empty argument.
            if argument.is_empty() {
                continue;
            }
            let Some(bare) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
                return Err(refuse(format!("unexpected argument {argument:?}")));
            };
            let (name, given) = match (bare.split_once('='), bare.strip_prefix('v')) {
                (Some((name, given)), _) => (name, Some(given)),
                (None, Some(level)) if level.parse::<u8>().is_ok() => ("v", Some(level)),
                (None, _) => (bare, None),
            };
            let name = name.replace('_', "-");
            match name.as_str() {
                "help" | "h" => return Ok(Parsed::Help),
                "version" => return Ok(Parsed::Version),
                _ => {}
            }
            let Some(flag) = self.flags.iter().find(|flag| flag.name == name) else {
                return Err(refuse(format!("unknown flag: --{name}")));
            };
            let given = match (flag.is_switch, given) {
                (true, None | Some("1" | "t" | "T" | "true" | "True" | "TRUE")) => "true",
                (true, Some("0" | "f" | "F" | "false" | "False" | "FALSE")) => "false",
                (true, Some(other)) => return Err(refuse(format!("--{name} takes true or false, not {other:?}"))),
                (false, given) => given
                    .or_else(|| rest.next())
                    .ok_or_else(|| refuse(format!("flag needs an argument: --{name}")))?,
            };
            match flag.rule {
                Rule::Honoured(_) => flags.values.entry(flag.name).or_default().push(given.to_owned()),
                Rule::Only(only) if !is_same(given, only) => {
                    return Err(refuse(format!("--{name}={given} is not supported, only {only} is")));
                }
                Rule::Only(_) | Rule::Irrelevant(_) => {}
            }
        }
        Ok(Parsed::Run(flags))
    }
}

fn is_same(given: &str, only: &str) -> bool {
    given.eq_ignore_ascii_case(only) || duration::parse(given).is_some_and(|nanos| Some(nanos) == duration::parse(only))
}

/// The values of the honoured flags.
#[derive(Debug, Default)]
pub(super) struct Flags {
    values: BTreeMap<&'static str, Vec<String>>,
    read: RefCell<BTreeSet<&'static str>>,
}

impl Flags {
    /// Returns the value of each occurrence of a flag.
    pub(crate) fn all(&self, name: &'static str) -> &[String] {
        self.read.borrow_mut().insert(name);
        self.values.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the comma-separated items of all occurrences.
    pub(crate) fn list(&self, name: &'static str) -> Vec<&str> {
        let items = self.all(name).iter().flat_map(|text| text.split(','));
        items.map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// Returns the last value, unless it is empty.
    pub(crate) fn text(&self, name: &'static str) -> Option<&str> {
        self.all(name)
            .last()
            .map(String::as_str)
            .filter(|text| !text.is_empty())
    }

    pub(crate) fn path(&self, name: &'static str) -> Option<PathBuf> {
        self.text(name).map(PathBuf::from)
    }

    pub(crate) fn is_on(&self, name: &'static str) -> Option<bool> {
        self.text(name).map(|text| text == "true")
    }

    pub(crate) fn parsed<T: FromStr<Err: Display>>(&self, name: &'static str) -> Result<Option<T>> {
        let parse = |text: &str| text.parse::<T>().map_err(|error| invalid(name, text, &error));
        self.text(name).map(parse).transpose()
    }

    pub(crate) fn duration(&self, name: &'static str) -> Result<Option<Duration>> {
        let parse = |text: &str| {
            let nanos = duration::parse(text).and_then(|nanos| u64::try_from(nanos).ok());
            nanos
                .map(Duration::from_nanos)
                .ok_or_else(|| invalid(name, text, &"expected a duration such as 30s"))
        };
        self.text(name).map(parse).transpose()
    }

    /// Logs the flags that nothing has read, because they depend on another flag.
    pub(crate) fn warn_about_unread(&self) {
        for name in self.values.keys().filter(|name| !self.read.borrow().contains(*name)) {
            tracing::warn!("--{name} has no effect with the other flags");
        }
    }
}

/// Returns the error for a flag's value.
pub(super) fn invalid(name: &str, text: &str, reason: &dyn Display) -> anyhow::Error {
    let message = format!("invalid argument {text:?} for --{name}: {reason}");
    anyhow!(CommandError::usage(message, ""))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    static PROGRAM: Program = Program {
        name: "server",
        flags: &[
            value("some-list", Rule::Honoured("A list")),
            value("v", Rule::Honoured("Verbosity")),
            switch("on", Rule::Honoured("A switch")),
            value("ttl", Rule::Only("1h")),
        ],
    };

    fn parse<T: AsRef<str>>(arguments: &[T]) -> Result<Parsed, CommandError> {
        PROGRAM.parse(&Vec::from_iter(
            arguments.iter().map(|text| OsString::from(text.as_ref())),
        ))
    }

    #[test]
    fn every_spelling_of_go_is_read() {
        let line = ["--some_list", "a,b", "", "--on=F", "-some-list=c", "-v4", "--ttl=60m"];
        let Ok(Parsed::Run(flags)) = parse(&line) else {
            panic!("{line:?} is refused")
        };
        assert_eq!(flags.list("some-list"), ["a", "b", "c"]);
        assert_eq!((flags.is_on("on"), flags.text("v")), (Some(false), Some("4")));
    }

    #[test]
    fn refusal_names_the_flag_but_not_the_value_of_an_unknown_one() {
        for (argument, message) in [
            ("--password=secret", "unknown flag: --password"),
            ("--ttl=2h", "--ttl=2h is not supported, only 1h is"),
            ("--some-list", "flag needs an argument: --some-list"),
        ] {
            assert_eq!(parse(&[argument]).unwrap_err().message, message);
        }
    }

    proptest! {
        #[test]
        fn value_arrives_unchanged_in_both_forms(text in ".{0,12}") {
            let line = [format!("--some-list={text}"), "--some-list".to_owned(), text.clone()];
            let Ok(Parsed::Run(flags)) = parse(&line) else { panic!("{line:?} is refused") };
            prop_assert_eq!(flags.all("some-list").to_vec(), vec![text.clone(), text]);
        }

        #[test]
        fn other_arguments_are_refused(text in "-{0,3}[a-gé=]{1,6}") {
            prop_assert!(parse(&[text]).is_err());
        }
    }
}
