//! A container's log file and its rotation. The writer rotates, so the limits hold however late the kubelet runs.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::protocol::LogLimits;

/// Lowest size limit that the shim applies. It exceeds any single write. The kubelet's polling applies a lower one.
const LIMIT_BYTES_MIN: u64 = 128 << 10;

/// An open log file.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    limits: Option<LogLimits>,
    /// Time in the name of the newest rotated file. It only rises, so that names stay in order if the clock steps back.
    rotated_at: i64,
}

impl LogFile {
    /// Opens the file, creating its directory if necessary.
    pub(super) fn open(path: &Path, limits: Option<LogLimits>) -> io::Result<LogFile> {
        Ok(LogFile {
            path: path.to_owned(),
            file: open_for_append(path)?,
            limits,
            rotated_at: 0,
        })
    }

    /// Reopens the path, after rotation.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.file = open_for_append(&self.path)?;
        Ok(())
    }

    /// Appends whole lines, after a rotation if they do not fit. `now` is in nanoseconds since the Unix epoch.
    pub(super) fn append(&mut self, lines: &[u8], now: i64) -> io::Result<()> {
        if let Some(limits) = self.limits
            && self.file.metadata()?.len() + lines.len() as u64 > limits.bytes_max.max(LIMIT_BYTES_MIN)
        {
            self.rotate(limits, now)?;
        }
        self.file.write_all(lines)
    }

    fn rotate(&mut self, limits: LogLimits, now: i64) -> io::Result<()> {
        // Leave room for the current file and the next.
        ignore_missing(self.prune(limits.files_max.saturating_sub(2)))?;
        let before = self.rotated_at;
        self.rotated_at = now.max(before.saturating_add(1));
        let time = Timestamp::from_nanosecond(self.rotated_at.into()).map_err(io::Error::other)?;
        // Log collectors parse upstream's names, which end with the second. That name may be taken: by the last rotation,
        // or by the kubelet if it rotates too.
        let mut suffix = time.strftime("%Y%m%d-%H%M%S").to_string();
        if before.div_euclid(1_000_000_000) == time.as_second() || limits.bytes_max < LIMIT_BYTES_MIN {
            suffix = format!("{suffix}-{:09}", time.subsec_nanosecond());
        }
        ignore_missing(fs::rename(&self.path, self.path.with_added_extension(suffix)))?;
        self.reopen()
    }

    /// Removes all but the newest `kept` rotated files. One that the kubelet is compressing has two names.
    fn prune(&self, kept: usize) -> io::Result<()> {
        let (Some(dir), Some(name)) = (self.path.parent(), self.path.file_name()) else {
            return Ok(());
        };
        let prefix = format!("{}.", name.display());
        let mut rotated = BTreeSet::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_str().filter(|name| name.starts_with(&prefix));
            rotated.extend(name.map(|name| dir.join(name.trim_end_matches(".gz"))));
        }
        for old in rotated.iter().rev().skip(kept) {
            ignore_missing(fs::remove_file(old))?;
            ignore_missing(fs::remove_file(old.with_added_extension("gz")))?;
        }
        Ok(())
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, files_max: usize) -> LogFile {
        let bytes_max = LIMIT_BYTES_MIN;
        LogFile::open(&dir.join("0.log"), Some(LogLimits { bytes_max, files_max })).unwrap()
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        Vec::from_iter(BTreeSet::from_iter(names))
    }

    #[test]
    fn limits_hold_after_every_write_while_the_clock_steps_back() {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, mut written) = (open(dir.path(), 4), Vec::new());
        for step in 0..30 {
            let lines = format!("{step:03}\n").repeat(16 << 10);
            log.append(lines.as_bytes(), 1000 - step as i64).unwrap();
            written.extend_from_slice(lines.as_bytes());
            let mut names = names(dir.path());
            names.rotate_left(1);
            let files = Vec::from_iter(names.iter().map(|name| fs::read(dir.path().join(name)).unwrap()));
            assert_eq!(files.len(), usize::min(step / 2 + 1, 4));
            assert!(files.iter().all(|file| file.len() as u64 <= LIMIT_BYTES_MIN));
            assert!(written.ends_with(&files.concat()));
        }
    }

    #[test]
    fn rotated_files_have_upstream_names_unless_one_second_has_several() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 5);
        for now in [0, 1_000_000_001, 1_000_000_002, 2_000_000_003] {
            log.append(&vec![b'\n'; LIMIT_BYTES_MIN as usize], now).unwrap();
        }
        let expected = ["", ".19700101-000001", ".19700101-000001-000000002", ".19700101-000002"];
        assert_eq!(names(dir.path()), expected.map(|suffix| format!("0.log{suffix}")));
    }

    #[test]
    fn pruning_counts_a_compressed_file_once_and_spares_other_logs() {
        let dir = tempfile::tempdir().unwrap();
        let kept = ["0.log", "0.log.2.gz", "0.log.3", "0.log.3.gz", "1.log.1"];
        for name in kept.into_iter().chain(["0.log.0.gz", "0.log.1"]) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        open(dir.path(), 4).prune(2).unwrap();
        assert_eq!(names(dir.path()), kept);
    }

    #[test]
    fn rotation_replaces_a_removed_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 2);
        log.append(&vec![b'\n'; LIMIT_BYTES_MIN as usize], 1).unwrap();
        fs::remove_dir_all(dir.path()).unwrap();
        log.append(b"next\n", 2).unwrap();
        assert_eq!(fs::read(&log.path).unwrap(), b"next\n");
    }
}
