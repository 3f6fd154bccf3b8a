//! Reader of a container log across its current and rotated files.
//!
//! Upstream reads only the current file. This reader goes back into rotated files, and follows the log across
//! rotations.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;

/// Size of one read, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// Reads a log's files in order, from the first requested line.
pub(super) struct LogReader {
    log: PathBuf,
    /// Rotated files to read before the current one.
    before: VecDeque<Box<dyn Read + Send>>,
    current: File,
    position: u64,
    /// Size of the current file at open; `None` if the log is followed.
    end: Option<u64>,
}

impl LogReader {
    /// Opens a log at its start, or `tail_lines` lines before its end.
    pub(crate) fn open(log: PathBuf, tail_lines: Option<u64>, is_followed: bool) -> io::Result<Self> {
        let current = File::open(&log)?;
        let tail = Tail::find(&current, tail_lines.unwrap_or(u64::MAX))?;
        // An incomplete last line does not count towards `tail_lines`, so it is not shown either.
        let last = if tail_lines.is_some() {
            tail.end
        } else {
            current.metadata()?.len()
        };
        let mut reader = Self {
            before: VecDeque::new(),
            position: tail.begin,
            end: (!is_followed).then_some(last),
            log,
            current,
        };
        let mut missing = tail_lines.unwrap_or(u64::MAX).saturating_sub(tail.lines);
        let own = reader.current.metadata()?.ino();
        for old in rotated_files(&reader.log)?.iter().rev() {
            if missing == 0 {
                break;
            }
            // The file that is already open may have just been rotated.
            if let Some((rotated, lines)) = open_old(old, missing, own)? {
                reader.before.push_front(rotated);
                missing = missing.saturating_sub(lines);
            }
        }
        Ok(reader)
    }

    /// Appends the next bytes to `buffer` and returns their number; 0 at the current end of the log.
    pub(crate) fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        while let Some(first) = self.before.front_mut() {
            match first.take(READ_BYTES as u64).read_to_end(buffer) {
                Ok(0) => drop(self.before.pop_front()),
                read => return read,
            }
        }
        loop {
            let room = self.end.map_or(u64::MAX, |end| end.saturating_sub(self.position));
            let room = room.min(READ_BYTES as u64);
            self.current.seek(SeekFrom::Start(self.position))?;
            let read = (&self.current).take(room).read_to_end(buffer)?;
            self.position += read as u64;
            if read > 0 || self.end.is_some() || !self.reopen_if_rotated()? {
                return Ok(read);
            }
            if !self.before.is_empty() {
                return self.read(buffer);
            }
        }
    }

    /// Handles rotation or truncation at the end of the open file. Returns false if there is nothing more to read yet.
    fn reopen_if_rotated(&mut self) -> io::Result<bool> {
        let file = match File::open(&self.log) {
            // The log was rotated, and the new file does not exist yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        let (own, next) = (self.current.metadata()?, file.metadata()?);
        if next.ino() == own.ino() {
            // Same file, but it may have been truncated.
            let is_shorter = own.len() < self.position;
            self.position = self.position.min(own.len());
            return Ok(is_shorter);
        }
        if own.len() > self.position {
            // More lines were written to the old file since the last read.
            return Ok(true);
        }
        // The log may have been rotated more than once.
        let old = rotated_files(&self.log)?;
        let old = Vec::from_iter(old.iter().filter_map(|path| Some((path, path.metadata().ok()?))));
        let first = match old.iter().position(|(_, one)| one.ino() == own.ino()) {
            Some(index) => index + 1,
            // The open file has been compressed or removed.
            None => old
                .iter()
                .rposition(|(_, one)| one.modified().ok() <= own.modified().ok())
                .map_or(0, |index| index + 1),
        };
        for (later, _) in old[first..].iter().take_while(|(_, one)| one.ino() != next.ino()) {
            let opened = open_old(later, u64::MAX, next.ino())?;
            self.before.extend(opened.map(|(reader, _)| reader));
        }
        self.current = file;
        self.position = 0;
        Ok(true)
    }
}

/// The last lines of a file.
struct Tail {
    /// Offset of the first line.
    begin: u64,
    /// Offset after the last complete line.
    end: u64,
    /// Number of lines.
    lines: u64,
}

impl Tail {
    /// Finds the last `wanted` complete lines by scanning backwards.
    fn find(file: &File, wanted: u64) -> io::Result<Self> {
        let size = file.metadata()?.len();
        let mut tail = Self {
            begin: 0,
            end: 0,
            lines: 0,
        };
        if wanted == u64::MAX {
            return Ok(tail);
        }
        let (mut right, mut block) = (size, vec![0; READ_BYTES]);
        while right > 0 {
            let left = right.saturating_sub(READ_BYTES as u64);
            let part = &mut block[..(right - left) as usize];
            file.read_exact_at(part, left)?;
            for at in (0..part.len()).rev().filter(|at| part[*at] == b'\n') {
                let after = left + at as u64 + 1;
                if tail.end == 0 {
                    tail.end = after;
                }
                // This newline precedes the first requested line.
                if tail.lines == wanted {
                    tail.begin = after;
                    return Ok(tail);
                }
                tail.lines += 1;
            }
            right = left;
        }
        Ok(tail)
    }
}

/// Opens a rotated file at its last `wanted` lines, and returns the reader and the number of lines found. Returns
/// `None` if the file no longer exists or has the inode `current`.
fn open_old(path: &Path, wanted: u64, current: u64) -> io::Result<Option<(Box<dyn Read + Send>, u64)>> {
    let is_plain = path.extension().is_none_or(|extension| extension != "gz");
    let mut file = match File::open(path) {
        // It may have been compressed since it was listed.
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_plain => {
            return open_old(&path.with_added_extension("gz"), wanted, current);
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    if file.metadata()?.ino() == current {
        return Ok(None);
    }
    if is_plain {
        let tail = Tail::find(&file, wanted)?;
        file.seek(SeekFrom::Start(tail.begin))?;
        return Ok(Some((Box::new(file), tail.lines)));
    }
    if wanted == u64::MAX {
        return Ok(Some((Box::new(MultiGzDecoder::new(file)), 0)));
    }
    // gzip cannot seek, so read the file twice: once to count lines and once to skip them.
    let lines = skip(&mut BufReader::new(MultiGzDecoder::new(&file)), u64::MAX)?;
    file.rewind()?;
    let mut reader = BufReader::new(MultiGzDecoder::new(file));
    skip(&mut reader, lines.saturating_sub(wanted))?;
    Ok(Some((Box::new(reader), lines.min(wanted))))
}

/// Skips up to `lines` lines, and returns the number skipped.
fn skip(reader: &mut impl BufRead, lines: u64) -> io::Result<u64> {
    let mut skipped = 0;
    while skipped < lines && reader.skip_until(b'\n')? > 0 {
        skipped += 1;
    }
    Ok(skipped)
}

/// Returns the rotated files of a log, oldest first. A file that is being compressed is listed under its uncompressed
/// name.
fn rotated_files(log: &Path) -> io::Result<Vec<PathBuf>> {
    let mut old = crate::logs::rotated_files(log)?;
    old.retain(|path| path.extension().is_none_or(|extension| extension != "tmp"));
    // A file may be compressed while its original still exists.
    old.dedup_by(|packed, plain| packed.with_extension("") == *plain);
    Ok(old)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use proptest::prelude::*;

    use super::*;

    fn rest(reader: &mut LogReader) -> String {
        let mut all = Vec::new();
        while reader.read(&mut all).unwrap() > 0 {}
        String::from_utf8(all).unwrap()
    }

    fn lines(numbers: std::ops::Range<u32>) -> String {
        numbers.map(|number| format!("{number}\n")).collect()
    }

    /// Writes lines 0 to 29 to three files, the first compressed, followed by an incomplete line.
    fn rotated() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let packed = File::create(dir.path().join("0.log.20250101-000000.gz")).unwrap();
        let mut packed = GzEncoder::new(packed, Compression::fast());
        packed.write_all(lines(0..10).as_bytes()).unwrap();
        packed.finish().unwrap();
        std::fs::write(dir.path().join("0.log.20250102-000000"), lines(10..20)).unwrap();
        std::fs::write(dir.path().join("0.log.20250102-000000.tmp"), "torn").unwrap();
        std::fs::write(&log, lines(20..30) + "begun").unwrap();
        (dir, log)
    }

    #[test]
    fn reader_spans_rotated_files() {
        let (_dir, log) = rotated();
        let mut all = LogReader::open(log.clone(), None, false).unwrap();
        assert_eq!(rest(&mut all), lines(0..30) + "begun");
        for wanted in 0..35 {
            let mut tail = LogReader::open(log.clone(), Some(wanted), false).unwrap();
            let first = 30_u64.saturating_sub(wanted) as u32;
            assert_eq!(rest(&mut tail), lines(first..30), "{wanted} lines");
        }
    }

    #[test]
    fn follow_survives_rotation_and_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let mut writer = File::create(&log).unwrap();
        writer.write_all(b"a\nb\n").unwrap();
        let mut reader = LogReader::open(log.clone(), Some(1), true).unwrap();
        assert_eq!(rest(&mut reader), "b\n");
        writer.write_all(b"c\n").unwrap();
        assert_eq!(rest(&mut reader), "c\n");
        // The log is rotated while the container still writes to it, and then rotated again.
        std::fs::rename(&log, dir.path().join("0.log.20250101-000000")).unwrap();
        writer.write_all(b"d\n").unwrap();
        assert_eq!(rest(&mut reader), "d\n");
        std::fs::write(dir.path().join("0.log.20250102-000000"), "e\n").unwrap();
        writer.write_all(b"(last)\n").unwrap();
        std::fs::write(&log, "f\n").unwrap();
        assert_eq!(rest(&mut reader), "(last)\ne\nf\n");
        // The log is truncated.
        std::fs::write(&log, "").unwrap();
        assert_eq!(rest(&mut reader), "");
        std::fs::write(&log, "g\n").unwrap();
        assert_eq!(rest(&mut reader), "g\n");
    }

    #[test]
    fn follower_of_a_compressed_file_continues_with_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str, seconds| {
            let mut file = File::create(dir.path().join(name)).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds))
                .unwrap();
        };
        write("0.log", "a\n", 1);
        let mut reader = LogReader::open(dir.path().join("0.log"), None, true).unwrap();
        std::fs::remove_file(&reader.log).unwrap();
        write("0.log.1.gz", "never read", 1);
        write("0.log.2", "b\n", 2);
        write("0.log", "c\n", 3);
        assert_eq!(rest(&mut reader), "a\nb\nc\n");
    }

    proptest! {
        #[test]
        fn tail_returns_the_last_lines(lengths in proptest::collection::vec(0..90_000usize, 0..8), wanted in 0..10u64) {
            let dir = tempfile::tempdir().unwrap();
            let log = dir.path().join("0.log");
            let lines: Vec<String> = lengths.iter().map(|length| "x".repeat(*length) + "\n").collect();
            std::fs::write(&log, lines.concat()).unwrap();
            let mut tail = LogReader::open(log, Some(wanted), false).unwrap();
            let first = lines.len().saturating_sub(wanted as usize);
            prop_assert!(rest(&mut tail) == lines[first..].concat());
        }
    }
}
