//! Tails a member's log to standard error for `--logs`, with the member's name as a prefix.

use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use engenho_cli::output::clean;
use foundation::task;
use tokio_util::task::AbortOnDropHandle;

/// Polling interval.
const PERIOD: Duration = Duration::from_millis(200);
/// Maximum size of one read.
const CHUNK_BYTES: u64 = 256 * 1024;

/// Prints lines that are appended to the file, until the handle is dropped.
pub(crate) fn follow(name: String, path: PathBuf) -> AbortOnDropHandle<()> {
    let mut position = std::fs::metadata(&path).map_or(0, |metadata| metadata.len());
    let tail = async move {
        loop {
            if let Ok(lines) = read_lines(&path, &mut position) {
                for line in lines {
                    let _ = writeln!(std::io::stderr(), "{name:<4} {}", clean(&line));
                }
            }
            tokio::time::sleep(PERIOD).await;
        }
    };
    AbortOnDropHandle::new(task::critical("dev log tail", tail).spawn())
}

/// Returns the complete lines after `position`, and advances `position` past them.
pub(crate) fn read_lines(path: &Path, position: &mut u64) -> std::io::Result<Vec<String>> {
    let mut file = std::fs::File::open(path)?;
    file.seek(SeekFrom::Start(*position))?;
    let mut raw = Vec::new();
    file.take(CHUNK_BYTES).read_to_end(&mut raw)?;
    let complete = match raw.iter().rposition(|byte| *byte == b'\n') {
        Some(end) => end + 1,
        // A line longer than a chunk is shown in pieces.
        None if raw.len() as u64 == CHUNK_BYTES => raw.len(),
        None => 0,
    };
    *position += complete as u64;
    let text = String::from_utf8_lossy(&raw[..complete]);
    Ok(text.lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_lines_returns_only_complete_new_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, "one\ntwo\nthr").unwrap();
        let mut position = 0;
        assert_eq!(read_lines(&path, &mut position).unwrap(), ["one", "two"]);
        assert_eq!(read_lines(&path, &mut position).unwrap(), Vec::<String>::new());
        std::fs::write(&path, "one\ntwo\nthree\n").unwrap();
        assert_eq!(read_lines(&path, &mut position).unwrap(), ["three"]);
    }
}
