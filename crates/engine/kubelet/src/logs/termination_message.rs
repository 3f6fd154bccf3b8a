//! Source of a container's termination message: the file at `terminationMessagePath`, or the end of the log with
//! `FallbackToLogsOnError`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use engenho_podspec::status::{FILE_BYTES_MAX, LOG_BYTES_MAX, LOG_LINES_MAX, MessageSource};

/// Allowance for the CRI prefix of each log line: time, stream and tag.
const PREFIX_BYTES_MAX: usize = 64;

/// Reads the termination message. Returns an empty string if there is none.
pub(crate) fn read_termination_message(source: &MessageSource) -> String {
    let file = source.file.as_deref().map(|file| read_tail(file, FILE_BYTES_MAX));
    let own = match file {
        Some(Ok(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
            format!("Error on reading termination log: {error}")
        }
        _ => String::new(),
    };
    match &source.log {
        Some(log) if own.is_empty() => read_tail(log, LOG_BYTES_MAX + LOG_LINES_MAX * PREFIX_BYTES_MAX)
            .map(|bytes| decode_log_tail(&bytes))
            .unwrap_or_default(),
        _ => own,
    }
}

/// Reads the last `bytes_max` bytes of a file.
fn read_tail(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes_max as u64)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the last lines of container output, without the CRI prefix. A log line is `2025-01-02T03:04:05.6Z stdout F
/// text`, and the tag `P` marks a partial line that continues in the next one.
fn decode_log_tail(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut lines: Vec<String> = Vec::new();
    let mut is_open = false;
    for line in text.split('\n') {
        let mut parts = line.splitn(4, ' ');
        let (Some(_time), Some("stdout" | "stderr"), Some(tag), Some(text)) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            // The first line may be truncated.
            continue;
        };
        match lines.last_mut().filter(|_| is_open) {
            Some(last) => last.push_str(text),
            None => lines.push(text.to_owned()),
        }
        is_open = tag.split(':').next() == Some("P");
    }
    let first = lines.len().saturating_sub(LOG_LINES_MAX);
    let mut text: String = lines[first..].iter().flat_map(|line| [line.as_str(), "\n"]).collect();
    if is_open {
        // The container wrote no final newline.
        text.pop();
    }
    let excess = text.len().saturating_sub(LOG_BYTES_MAX);
    text.split_off(text.ceil_char_boundary(excess))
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
