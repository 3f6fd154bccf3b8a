//! The freezer of cgroup v1 and v2. A frozen cgroup also freezes every process that joins it or a descendant.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::io::Errno;

const V1_STATE: &str = "freezer.state";
const V2_FREEZE: &str = "cgroup.freeze";
const V2_EVENTS: &str = "cgroup.events";
const FILE_BYTES_MAX: u64 = 4096;
const POLL: Duration = Duration::from_millis(1);

/// Returns `gone` in place of the error of a cgroup that was removed with its pod.
fn unless_gone<T>(cgroup: &Path, result: io::Result<T>, gone: T) -> io::Result<T> {
    match result {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) || !cgroup.exists() => Ok(gone),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("failed to use the freezer of {}: {error}", cgroup.display()),
        )),
        Ok(value) => Ok(value),
    }
}

fn is_v1(cgroup: &Path) -> bool {
    cgroup.join(V1_STATE).exists()
}

fn set(cgroup: &Path, is_frozen: bool) -> io::Result<()> {
    let (name, value) = match (is_v1(cgroup), is_frozen) {
        (true, true) => (V1_STATE, "FROZEN"),
        (true, false) => (V1_STATE, "THAWED"),
        (false, true) => (V2_FREEZE, "1"),
        (false, false) => (V2_FREEZE, "0"),
    };
    let file = File::options().write(true).open(cgroup.join(name));
    unless_gone(cgroup, file.and_then(|mut file| file.write_all(value.as_bytes())), ())
}

/// Returns whether a file of the cgroup has one of these lines, or the cgroup is gone.
fn has_line(cgroup: &Path, name: &str, wanted: &[&str]) -> io::Result<bool> {
    let content = foundation::input::read(cgroup.join(name), FILE_BYTES_MAX);
    let found = content.map(|text| {
        String::from_utf8_lossy(&text)
            .lines()
            .any(|line| wanted.contains(&line))
    });
    unless_gone(cgroup, found, true)
}

fn is_frozen(cgroup: &Path) -> io::Result<bool> {
    match is_v1(cgroup) {
        true => has_line(cgroup, V1_STATE, &["FROZEN"]),
        false => has_line(cgroup, V2_EVENTS, &["frozen 1"]),
    }
}

/// Returns whether nobody has thawed a cgroup. A process that has just joined it may still be freezing.
pub(super) fn is_held(cgroup: &Path) -> bool {
    let is_held = match is_v1(cgroup) {
        true => has_line(cgroup, V1_STATE, &["FROZEN", "FREEZING"]),
        false => has_line(cgroup, V2_FREEZE, &["1"]),
    };
    is_held.unwrap_or(false)
}

/// Freezes cgroups, and waits until their processes have stopped. The caller thaws them, also after a failure.
pub(super) fn freeze(cgroups: &[PathBuf], end: Instant) -> io::Result<()> {
    let mut running = Vec::from_iter(cgroups);
    loop {
        // In cgroup v1, only another write freezes a process that has slipped through.
        running.iter().try_for_each(|cgroup| set(cgroup, true))?;
        for cgroup in std::mem::take(&mut running) {
            if !is_frozen(cgroup)? {
                running.push(cgroup);
            }
        }
        if running.is_empty() {
            return Ok(());
        }
        if Instant::now() >= end {
            let cause = "a process did not stop in time, because it waits for a disk";
            return Err(io::Error::new(ErrorKind::TimedOut, cause));
        }
        std::thread::sleep(POLL);
    }
}

/// Thaws all cgroups, and returns the first failure.
pub(crate) fn thaw(cgroups: &[PathBuf]) -> io::Result<()> {
    let results = Vec::from_iter(cgroups.iter().map(|cgroup| set(cgroup, false)));
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn cgroup_v2_counts_as_frozen_only_once_its_processes_have_stopped() {
        let cgroup = tempfile::tempdir().unwrap();
        let cgroups = [cgroup.path().to_owned()];
        let error = freeze(&cgroups, Instant::now()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound, "a kernel without a freezer");

        fs::write(cgroup.path().join(V2_FREEZE), "0").unwrap();
        for (events, expected) in [("frozen 0", Some(ErrorKind::TimedOut)), ("frozen 1", None)] {
            fs::write(cgroup.path().join(V2_EVENTS), format!("populated 1\n{events}\n")).unwrap();
            assert_eq!(
                freeze(&cgroups, Instant::now()).err().map(|error| error.kind()),
                expected
            );
            assert!(is_held(cgroup.path()));
            thaw(&cgroups).unwrap();
            assert!(!is_held(cgroup.path()));
        }
    }
}
