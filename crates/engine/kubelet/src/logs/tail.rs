//! The end of a container's log, as the text that the container wrote.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// Reads the last `bytes_max` bytes of a file.
pub(super) fn read(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes_max as u64)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Like [`read`], but begins in the newest rotated file if the log is shorter. That file is never compressed.
pub(super) fn read_across_rotation(log: &Path, bytes_max: usize) -> Vec<u8> {
    let current = read(log, bytes_max).unwrap_or_default();
    let rotated = super::rotated_files(log).unwrap_or_default().pop();
    let rotated = rotated.filter(|path| path.extension().is_none_or(|end| end != "gz" && end != "tmp"));
    let earlier = rotated.and_then(|path| read(&path, bytes_max - current.len()).ok());
    [earlier.unwrap_or_default(), current].concat()
}

/// Returns the last lines of container output, without the CRI prefix. A log line is `2025-01-02T03:04:05.6Z stdout F
/// text`, and the tag `P` marks a partial line that continues in the next one.
pub(super) fn decode(bytes: &[u8], lines_max: usize, bytes_max: usize) -> String {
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
    let first = lines.len().saturating_sub(lines_max);
    let mut text: String = lines[first..].iter().flat_map(|line| [line.as_str(), "\n"]).collect();
    if is_open {
        // The container wrote no final newline.
        text.pop();
    }
    let excess = text.len().saturating_sub(bytes_max);
    text.split_off(text.ceil_char_boundary(excess))
}
