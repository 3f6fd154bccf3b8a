//! Source of a container's termination message: the file at `terminationMessagePath`, or the end of the log with
//! `FallbackToLogsOnError`.

use std::io;

use engenho_podspec::status::{FILE_BYTES_MAX, LOG_BYTES_MAX, LOG_LINES_MAX, MessageSource};

use super::tail;

/// Allowance for the CRI prefix of each log line: time, stream and tag.
const PREFIX_BYTES_MAX: usize = 64;

/// Reads the termination message. Returns an empty string if there is none.
pub(crate) fn read_termination_message(source: &MessageSource) -> String {
    let file = source.file.as_deref().map(|file| tail::read(file, FILE_BYTES_MAX));
    let own = match file {
        Some(Ok(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
            format!("Error on reading termination log: {error}")
        }
        _ => String::new(),
    };
    match &source.log {
        Some(log) if own.is_empty() => tail::read(log, LOG_BYTES_MAX + LOG_LINES_MAX * PREFIX_BYTES_MAX)
            .map(|bytes| decode_log_tail(&bytes))
            .unwrap_or_default(),
        _ => own,
    }
}

fn decode_log_tail(bytes: &[u8]) -> String {
    tail::decode(bytes, LOG_LINES_MAX, LOG_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn termination_message_file_takes_precedence_over_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let (file, log) = (dir.path().join("file"), dir.path().join("log"));
        let entries = "cut off\nT stdout F one\nT stderr P tw\nT stderr F o\n";
        std::fs::write(&log, entries).unwrap();
        let source = MessageSource {
            file: Some(file.clone()),
            log: Some(log),
        };
        assert_eq!(read_termination_message(&source), "one\ntwo\n");
        std::fs::write(&file, "x".repeat(5000) + "end").unwrap();
        let text = read_termination_message(&source);
        assert!(text.len() == FILE_BYTES_MAX && text.ends_with("xend"));
        assert_eq!(read_termination_message(&MessageSource::default()), "");
    }

    #[test]
    fn partial_last_line_gains_no_newline() {
        assert_eq!(decode_log_tail(b"T stdout P DONE\n"), "DONE");
        assert_eq!(decode_log_tail(b"T stdout F one\nT stdout P two\n"), "one\ntwo");
        assert_eq!(decode_log_tail(b"T stdout F one\r\nT stdout F \n"), "one\r\n\n");
    }

    #[test]
    fn log_fallback_is_truncated_to_the_byte_limit() {
        let line = format!("T stdout F {}\n", "é".repeat(1500));
        let text = decode_log_tail((line.clone() + &line).as_bytes());
        assert!(text.len() <= LOG_BYTES_MAX && text.ends_with("é\n"), "{}", text.len());
    }
}
