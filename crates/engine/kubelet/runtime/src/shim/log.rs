//! Container log writer, in the CRI format: time, stream, `F` or `P`, text.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

use super::log_file::LogFile;
use crate::protocol::LogLimits;

/// Maximum text per log line, in bytes. Longer lines are split, with all but the last part tagged `P`.
const TEXT_BYTES_MAX: usize = 16 * 1024;

/// Formatted lines are flushed at this size.
const WRITE_BYTES: usize = 64 * 1024;

/// The log file of a container.
pub(super) struct Log {
    file: Option<LogFile>,
}

impl Log {
    /// Opens the log file, creating its directory if necessary. Without a path, output is discarded.
    pub(super) fn open(path: Option<&Path>, limits: Option<LogLimits>) -> io::Result<Log> {
        let file = path.map(|path| LogFile::open(path, limits)).transpose()?;
        Ok(Log { file })
    }

    /// Reopens the log path, after rotation.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.file.as_mut().map_or(Ok(()), LogFile::reopen)
    }

    /// Appends container output. A full disk loses lines but never blocks the container.
    pub(super) fn write(&mut self, lines: &mut Lines, data: &[u8]) {
        if let Some(file) = &mut self.file {
            lines.add(data, &timestamp(now()), &mut |text| {
                let _ = file.append(text, now());
            });
        }
    }

    /// Flushes an unterminated last line.
    pub(super) fn finish(&mut self, lines: &mut Lines) {
        if let Some(file) = &mut self.file {
            lines.finish(&timestamp(now()), &mut |text| {
                let _ = file.append(text, now());
            });
        }
    }
}

/// Splits a stream into log lines.
pub(super) struct Lines {
    stream: &'static str,
    /// Incomplete line, waiting for its newline.
    begun: Vec<u8>,
}

impl Lines {
    pub(super) fn new(stream: &'static str) -> Lines {
        Lines {
            stream,
            begun: Vec::new(),
        }
    }

    fn add(&mut self, mut data: &[u8], time: &str, write: &mut dyn FnMut(&[u8])) {
        let mut out = Vec::new();
        while !data.is_empty() {
            let room = TEXT_BYTES_MAX - self.begun.len();
            let window = &data[..data.len().min(room + 1)];
            match window.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    self.line(&mut out, time, 'F', &data[..end]);
                    data = &data[end + 1..];
                }
                // The line exceeds the maximum length.
                None if data.len() > room => {
                    self.line(&mut out, time, 'P', &data[..room]);
                    data = &data[room..];
                }
                None => {
                    self.begun.extend_from_slice(data);
                    data = &[];
                }
            }
            if out.len() >= WRITE_BYTES {
                write(&out);
                out.clear();
            }
        }
        if !out.is_empty() {
            write(&out);
        }
    }

    fn finish(&mut self, time: &str, write: &mut dyn FnMut(&[u8])) {
        if !self.begun.is_empty() {
            let mut out = Vec::new();
            self.line(&mut out, time, 'P', &[]);
            write(&out);
        }
    }

    fn line(&mut self, out: &mut Vec<u8>, time: &str, tag: char, rest: &[u8]) {
        // Lines are written whole, so that readers never see a partial one.
        let head = [time, " ", self.stream, if tag == 'F' { " F " } else { " P " }];
        head.iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
        out.extend_from_slice(&self.begun);
        out.extend_from_slice(rest);
        // A terminal ends its lines with CR LF. containerd logs neither.
        if tag == 'F' && out.ends_with(b"\r") {
            out.pop();
        }
        out.push(b'\n');
        // An idle shim keeps no buffers.
        self.begun = Vec::new();
    }
}

/// Returns the current time in nanoseconds since the Unix epoch.
pub(super) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

/// Formats a time as RFC 3339 with all nine fractional digits, such as `2006-01-02T15:04:05.999999999Z`.
fn timestamp(nanos: i64) -> String {
    let time = Timestamp::from_nanosecond(i128::from(nanos)).unwrap_or(Timestamp::UNIX_EPOCH);
    format!("{time:.9}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn logged(chunks: &[&[u8]]) -> Vec<u8> {
        let mut lines = Lines::new("stdout");
        let mut out = Vec::new();
        for chunk in chunks {
            lines.add(chunk, "T", &mut |text| out.extend_from_slice(text));
        }
        lines.finish("T", &mut |text| out.extend_from_slice(text));
        out
    }

    #[test]
    fn lines_are_marked_full_or_partial() {
        assert_eq!(
            logged(&[b"one\ntw", b"o\n\n"]),
            b"T stdout F one\nT stdout F two\nT stdout F \n"
        );
        assert_eq!(logged(&[b"no end"]), b"T stdout P no end\n");
        assert_eq!(logged(&[b"a\rb\r", b"\n\r\n"]), b"T stdout F a\rb\nT stdout F \n");
        let long = vec![b'x'; TEXT_BYTES_MAX];
        let exact = logged(&[&long, b"\n"]);
        assert!(exact.starts_with(b"T stdout F xxx") && exact.len() == TEXT_BYTES_MAX + 12);
        let more = logged(&[&long, b"yz\n"]);
        assert!(more.starts_with(b"T stdout P xxx") && more.ends_with(b"x\nT stdout F yz\n"));
    }

    #[test]
    fn timestamps_have_nine_fractional_digits() {
        assert_eq!(timestamp(1_700_000_000_000_000_001), "2023-11-14T22:13:20.000000001Z");
        assert_eq!(timestamp(1_700_000_000_000_000_000), "2023-11-14T22:13:20.000000000Z");
    }

    proptest! {
        /// Joining the partial lines restores the container's output, however it was chunked.
        #[test]
        fn output_round_trips_through_the_log(
            text in proptest::collection::vec(prop_oneof![9 => Just(b'a'), 1 => Just(b'\n')], 0..50_000),
            cut in 1usize..40_000,
        ) {
            let chunks: Vec<&[u8]> = text.chunks(cut).collect();
            let out = logged(&chunks);
            let mut joined = Vec::new();
            for line in out.split_inclusive(|byte| *byte == b'\n') {
                prop_assert!(line.len() <= TEXT_BYTES_MAX + 12);
                let (head, body) = line.split_at(11);
                match head {
                    b"T stdout F " => joined.extend_from_slice(body),
                    b"T stdout P " => joined.extend_from_slice(&body[..body.len() - 1]),
                    other => prop_assert!(false, "{other:?}"),
                }
            }
            prop_assert_eq!(joined, text);
        }
    }
}
