//! Container log files on disk: naming, symlinks, log rotation and termination messages.
//!
//! The path is `LOGS/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log`, and the content is in the CRI log format.

pub(crate) mod last;
mod rotate;
mod tail;
mod termination_message;

use std::io;
use std::path::{Path, PathBuf};

use foundation::ordered::Order;

pub use self::rotate::LogRotation;
pub(crate) use self::rotate::LogRotator;
pub(crate) use self::termination_message::read_termination_message;

/// Maximum length of a file name, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// Returns one more than the highest restart count that has a log in this directory.
pub(crate) fn next_attempt(dir: &Path) -> io::Result<u32> {
    let mut next = 0;
    for entry in std::fs::read_dir(dir)? {
        let attempt = attempt_of(&entry?.file_name().to_string_lossy());
        next = next.max(attempt.map_or(0, |attempt| attempt.saturating_add(1)));
    }
    Ok(next)
}

/// Returns the restart count in the name of a log, `3.log`, or of a rotated file, `3.log.20250102-030405.gz`.
fn attempt_of(name: &str) -> Option<u32> {
    name.split_once(".log")?.0.parse().ok()
}

/// Removes the logs of the instances before `attempt` from the directory of `log`.
pub(crate) fn remove_earlier(log: &Path, attempt: u32) -> io::Result<()> {
    let Some(dir) = log.parent() else { return Ok(()) };
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if attempt_of(&entry.file_name().to_string_lossy()).is_some_and(|found| found < attempt) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the name of the symlink that log collectors expect: `POD_NAMESPACE_CONTAINER-ID.log`.
pub(crate) fn link_name(pod: &str, namespace: &str, container: &str, id: &str) -> String {
    let mut name = format!("{pod}_{namespace}_{container}-{id}");
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX - ".log".len()));
    name + ".log"
}

/// Removes a log and its rotated files.
pub(crate) fn remove(log: &Path) -> io::Result<()> {
    for old in rotated_files(log)? {
        std::fs::remove_file(old)?;
    }
    match std::fs::remove_file(log) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes the dangling symlinks in a directory. The link to a log that is missing during its rotation stays.
pub(crate) fn remove_dead_links(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)?.flatten() {
        let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
        if !is_link || entry.path().exists() {
            continue;
        }
        let rotated = std::fs::read_link(entry.path()).and_then(|log| rotated_files(&log));
        let removed = match rotated {
            Ok(rotated) if !rotated.is_empty() => Ok(()),
            _ => std::fs::remove_file(entry.path()),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the rotated files of a log, oldest first.
pub(crate) fn rotated_files(log: &Path) -> io::Result<Vec<PathBuf>> {
    let (Some(dir), Some(name)) = (log.parent(), log.file_name()) else {
        return Ok(Vec::new());
    };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let is_old = |path: &PathBuf| {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        name.is_some_and(|name| name.starts_with(&prefix))
    };
    let mut all: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(is_old).collect();
    // The names end in a timestamp, which may have a fraction.
    all.order_by_key(|path| {
        let name = path.to_string_lossy();
        (name.trim_end_matches(".gz").to_owned(), name.len())
    });
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_attempt_follows_the_highest_existing_log() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(next_attempt(dir.path()).unwrap(), 0);
        for name in ["0.log", "2.log.20250102-030405.gz", "x.log", "7.txt"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(next_attempt(dir.path()).unwrap(), 3);
        remove(&dir.path().join("2.log")).unwrap();
        assert_eq!(next_attempt(dir.path()).unwrap(), 1);
    }

    #[test]
    fn symlink_names_are_truncated_and_dangling_links_removed() {
        assert_eq!(link_name("p", "n", "c", "id"), "p_n_c-id.log");
        assert_eq!(link_name(&"p".repeat(300), "n", "c", "id").len(), 255);
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("a.log");
        std::os::unix::fs::symlink(dir.path().join("none"), &link).unwrap();
        let rotated = dir.path().join("none.20250102-030405");
        std::fs::write(&rotated, "").unwrap();
        remove_dead_links(dir.path()).unwrap();
        assert!(link.is_symlink());
        std::fs::remove_file(rotated).unwrap();
        remove_dead_links(dir.path()).unwrap();
        assert!(link.symlink_metadata().is_err());
    }

    #[test]
    fn rotated_files_of_one_second_are_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["05", "05.gz", "05-000000001.gz", "06"];
        let files = files.map(|end| dir.path().join(format!("0.log.20250102-0304{end}")));
        files.iter().for_each(|file| std::fs::write(file, "").unwrap());
        assert_eq!(rotated_files(&dir.path().join("0.log")).unwrap(), files);
    }
}
