//! Decoder of the CRI log format, which applies the filters of `PodLogOptions`. No I/O.
//!
//! A line is `TIME STREAM TAG TEXT`, and the tag `P` marks a partial line that continues in the next one. Docker's JSON
//! log format, which some runtimes still write, has one object per line.

use std::borrow::Cow;

use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;

use super::options::{LogOptions, Output};

/// Longer lines are printed in parts as they arrive.
const LINE_BYTES_MAX: usize = 256 * 1024;
/// Number of fractional digits in a printed timestamp.
const FRACTION_DIGITS: usize = 9;

/// Filters log lines and formats them for the client.
#[derive(Debug)]
pub(super) struct Printer {
    timestamps: bool,
    output: Output,
    /// Cleared at the first line that is new enough, since all later lines are too.
    since: Option<Timestamp>,
    left_bytes: u64,
    /// True if the next output begins a line.
    at_start: bool,
    /// The handling of the rest of a line that was too long to process at once.
    rest: Option<Rest>,
}

#[derive(Debug, Clone, Copy)]
enum Rest {
    Printed { has_end: bool },
    Dropped,
}

/// A parsed log line.
struct Line<'l> {
    time: Cow<'l, str>,
    is_error: bool,
    text: Cow<'l, [u8]>,
    /// False for a partial line.
    has_end: bool,
}

#[derive(Deserialize)]
struct InJson {
    log: String,
    stream: String,
    time: String,
}

impl<'l> Line<'l> {
    fn read(line: &'l [u8]) -> Option<Self> {
        if line.starts_with(b"{") {
            return Self::from_json(line);
        }
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let (time, stream, tags) = (fields.next()?, fields.next()?, fields.next()?);
        let is_error = match stream {
            b"stdout" => false,
            b"stderr" => true,
            _ => return None,
        };
        Some(Self {
            time: Cow::Borrowed(std::str::from_utf8(time).ok()?),
            is_error,
            text: Cow::Borrowed(fields.next().unwrap_or_default()),
            has_end: tags.split(|byte| *byte == b':').next() != Some(b"P"),
        })
    }

    fn from_json(line: &[u8]) -> Option<Self> {
        let InJson { log, stream, time } = serde_json::from_slice(line).ok()?;
        let (text, has_end) = match log.strip_suffix('\n') {
            Some(text) => (text.to_owned(), true),
            None => (log, false),
        };
        Some(Self {
            time: Cow::Owned(time),
            is_error: stream == "stderr",
            text: Cow::Owned(text.into_bytes()),
            has_end,
        })
    }
}

impl Printer {
    pub(crate) fn new(options: &LogOptions) -> Self {
        Self {
            timestamps: options.timestamps,
            output: options.output,
            since: options.since,
            left_bytes: options.limit_bytes.unwrap_or(u64::MAX),
            at_start: true,
            rest: None,
        }
    }

    /// Returns true once `limitBytes` is reached.
    pub(crate) fn is_done(&self) -> bool {
        self.left_bytes == 0
    }

    /// Prints the complete lines in `data`, and returns the number of bytes consumed. With `is_last`, an incomplete
    /// final line is printed too.
    pub(crate) fn print(&mut self, data: &[u8], is_last: bool, out: &mut Vec<u8>) -> usize {
        let mut used = 0;
        while !self.is_done() {
            let left = &data[used..];
            match left.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    self.line(&left[..end], true, out);
                    used += end + 1;
                }
                None if left.len() >= LINE_BYTES_MAX || (is_last && !left.is_empty()) => {
                    self.line(left, false, out);
                    return data.len();
                }
                None => break,
            }
        }
        used
    }

    /// Prints a log line, or one part of an overlong line.
    fn line(&mut self, line: &[u8], is_whole: bool, out: &mut Vec<u8>) {
        let (text, has_end) = match self.rest.take() {
            Some(Rest::Dropped) => {
                self.rest = (!is_whole).then_some(Rest::Dropped);
                return;
            }
            Some(Rest::Printed { has_end }) => (Cow::Borrowed(line), has_end),
            None => match Line::read(line).filter(|line| self.wants(line)) {
                Some(line) => {
                    if self.timestamps && self.at_start {
                        self.put(format!("{} ", fixed(&line.time)).as_bytes(), out);
                    }
                    (line.text, line.has_end)
                }
                None => {
                    self.rest = (!is_whole).then_some(Rest::Dropped);
                    return;
                }
            },
        };
        self.put(&text, out);
        self.at_start = is_whole && has_end;
        if self.at_start {
            self.put(b"\n", out);
        }
        self.rest = (!is_whole).then_some(Rest::Printed { has_end });
    }

    fn wants(&mut self, line: &Line<'_>) -> bool {
        let is_wanted = match self.output {
            Output::All => true,
            Output::Stdout => !line.is_error,
            Output::Stderr => line.is_error,
        };
        if let Some(since) = self.since {
            if line.time.parse::<Timestamp>().is_ok_and(|time| time < since) {
                return false;
            }
            self.since = None;
        }
        is_wanted
    }

    fn put(&mut self, text: &[u8], out: &mut Vec<u8>) {
        let length = usize::try_from(self.left_bytes).map_or(text.len(), |left| left.min(text.len()));
        out.extend_from_slice(&text[..length]);
        self.left_bytes -= length as u64;
    }
}

/// Pads a timestamp to nine fractional digits, because runtimes omit trailing zeros.
fn fixed(time: &str) -> Cow<'_, str> {
    let (second, fraction) = time.split_once('.').unwrap_or((time, ""));
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
    if digits == FRACTION_DIGITS {
        return Cow::Borrowed(time);
    }
    // Without a fraction, the time zone directly follows the seconds.
    let (second, digits, zone) = match fraction.is_empty() {
        true => {
            let at = second.find(['Z', '+']).or_else(|| second.rfind('-'));
            let at = at.filter(|at| *at > 10).unwrap_or(second.len());
            (&second[..at], "", &second[at..])
        }
        false => (second, &fraction[..digits.min(FRACTION_DIGITS)], &fraction[digits..]),
    };
    Cow::Owned(format!("{second}.{digits:0<FRACTION_DIGITS$}{zone}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LOG: &str = "2025-01-01T00:00:00.5Z stdout F one\n\
        2025-01-01T00:00:01.000000001Z stderr P tw\n\
        2025-01-01T00:00:02Z stderr F o\n\
        nonsense\n\
        2025-01-01T00:00:03Z stdout F \n\
        {\"log\":\"json\\n\",\"stream\":\"stdout\",\"time\":\"2025-01-01T00:00:04Z\"}\n\
        2025-01-01T00:00:05Z stdout F cut";

    fn options(query: &str) -> LogOptions {
        LogOptions::read(query, Timestamp::UNIX_EPOCH).unwrap()
    }

    /// Returns the output for a log that arrives in chunks of `step` bytes.
    fn printed(query: &str, log: &[u8], step: usize) -> String {
        let (mut printer, mut buffer, mut out) = (Printer::new(&options(query)), Vec::new(), Vec::new());
        for piece in log.chunks(step) {
            buffer.extend_from_slice(piece);
            let used = printer.print(&buffer, false, &mut out);
            buffer.drain(..used);
        }
        printer.print(&buffer, true, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn log_options_filter_and_format_the_output() {
        let all = |query| printed(query, LOG.as_bytes(), 1000);
        assert_eq!(all(""), "one\ntwo\n\njson\ncut");
        assert_eq!(all("stream=Stderr"), "two\n");
        assert_eq!(all("sinceTime=2025-01-01T00:00:03Z"), "\njson\ncut");
        assert_eq!(all("limitBytes=5"), "one\nt");
        let times = "2025-01-01T00:00:00.500000000Z one\n2025-01-01T00:00:01.000000001Z two\n\
            2025-01-01T00:00:03.000000000Z \n2025-01-01T00:00:04.000000000Z json\n2025-01-01T00:00:05.000000000Z cut";
        assert_eq!(all("timestamps=true"), times);
    }

    #[test]
    fn overlong_lines_are_printed_or_dropped_whole() {
        let long = "x".repeat(3 * LINE_BYTES_MAX);
        let log = format!("2025-01-01T00:00:00Z stdout F {long}\n2025-01-01T00:00:00Z stdout F next\n");
        assert!(printed("", log.as_bytes(), 10_000) == format!("{long}\nnext\n"));
        assert_eq!(printed("stream=Stderr", log.as_bytes(), 10_000), "");
    }

    #[test]
    fn timestamps_are_padded_to_nanoseconds() {
        for (time, expected) in [
            ("2025-01-01T00:00:00.123456789Z", "2025-01-01T00:00:00.123456789Z"),
            ("2025-01-01T00:00:00.12+02:00", "2025-01-01T00:00:00.120000000+02:00"),
            ("2025-01-01T00:00:00-02:00", "2025-01-01T00:00:00.000000000-02:00"),
            ("2025-01-01T00:00:00Z", "2025-01-01T00:00:00.000000000Z"),
        ] {
            assert_eq!(fixed(time), expected);
        }
    }

    proptest! {
        #[test]
        fn output_is_independent_of_chunk_size(step in 1..200usize, timestamps: bool) {
            let query = if timestamps { "timestamps=1" } else { "" };
            prop_assert_eq!(printed(query, LOG.as_bytes(), step), printed(query, LOG.as_bytes(), 1000));
        }

        #[test]
        fn arbitrary_input_does_not_panic(log in proptest::collection::vec(any::<u8>(), 0..300), step in 1..50usize) {
            let (mut printer, mut out) = (Printer::new(&options("timestamps=1")), Vec::new());
            for piece in log.chunks(step) {
                printer.print(piece, true, &mut out);
            }
        }
    }
}
