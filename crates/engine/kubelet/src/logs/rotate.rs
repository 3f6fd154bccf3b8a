//! Container log rotation: renames oversized logs, compresses rotated files and removes the oldest.
//!
//! Polling cannot bound a log, so the embedded runtime's shims rotate before a log is oversized. Their files are only
//! compressed here.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1::ContainerState;
use engenho_cri::{Runtime, RuntimeError};
use flate2::Compression;
use flate2::write::GzEncoder;
use foundation::file::{self, Staged};
use foundation::{cached_stat, tick};
use k8s_openapi::jiff::Timestamp;

use super::rotated_files;
use crate::blocking;
use crate::pod_cache::PodCache;
use crate::source_sync::Progress;

/// Interval between checks of the log sizes. A container can write a hundred megabytes a second.
const PERIOD: Duration = Duration::from_secs(1);

/// Name of a compressed file until it is complete. Collectors such as Vector read every `*.log*` except `*.gz` and
/// `*.tmp`, so the name of its temporary file must not derive from the log's.
const STAGED: &str = "compressed.tmp";

/// The inode and size of each log at the last check.
type Seen = BTreeMap<PathBuf, (u64, u64)>;

/// Limits for container log rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRotation {
    /// Size in bytes above which a log is rotated (`containerLogMaxSize`).
    pub bytes_max: u64,
    /// Maximum number of files per container instance, including the current one (`containerLogMaxFiles`); at least 2.
    pub files_max: usize,
}

impl Default for LogRotation {
    /// Upstream's defaults.
    fn default() -> Self {
        Self {
            bytes_max: 10 << 20,
            files_max: 5,
        }
    }
}

/// Rotates the logs of running containers.
#[derive(Clone)]
pub(crate) struct LogRotator {
    pub runtime: Arc<dyn Runtime>,
    pub pod_cache: Arc<PodCache>,
    pub rotation: LogRotation,
    pub progress: Arc<Progress>,
}

impl LogRotator {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self) {
        let mut seen = Seen::new();
        let mut has_worked = true;
        loop {
            match has_worked {
                // A full period must pass, because rotated files are named by the second.
                true => tokio::time::sleep(PERIOD).await,
                false => tick::next(PERIOD).await,
            }
            let mut running: Vec<(String, PathBuf)> = Vec::new();
            if self.progress.borrow().is_complete() {
                for view in self.pod_cache.all() {
                    let own = view
                        .containers
                        .iter()
                        .filter(|one| one.state == ContainerState::ContainerRunning);
                    running.extend(own.map(|one| (one.id.clone(), one.log.clone())));
                }
            } else {
                // Containers keep writing while the API server is unavailable and their pods are unknown.
                for container in self.runtime.list_containers(None).await.unwrap_or_default() {
                    if container.state() == ContainerState::ContainerRunning
                        && let Ok(status) = self.runtime.container_status(&container.id).await
                    {
                        running.push((container.id, status.log_path.into()));
                    }
                }
            }
            running.retain(|(_, log)| !log.as_os_str().is_empty());
            has_worked = !have_only_grown(self.rotation, &running, &mut seen);
            if has_worked {
                seen = rotate_all(&self.runtime, self.rotation, running, seen).await;
            }
        }
    }
}

/// Returns true if the kernel's cache shows that these are the logs in `seen`, and that none is oversized or has been
/// rotated. Records their sizes. This saves an idle node the wake-up of a blocking thread.
fn have_only_grown(rotation: LogRotation, logs: &[(String, PathBuf)], seen: &mut Seen) -> bool {
    logs.len() == seen.len()
        && logs.iter().all(|(_, log)| {
            let (Some((inode, size)), Ok(now)) = (seen.get_mut(log), cached_stat::lookup(log)) else {
                return false;
            };
            let has_grown = *inode == now.stx_ino && (*size..=rotation.bytes_max).contains(&now.stx_size);
            if has_grown {
                *size = now.stx_size;
            }
            has_grown
        })
}

/// Rotates the oversized logs among these, one at a time. `logs` holds the ID and log path of each running container.
async fn rotate_all(
    runtime: &Arc<dyn Runtime>,
    rotation: LogRotation,
    logs: Vec<(String, PathBuf)>,
    before: Seen,
) -> Seen {
    let checked = blocking::run("log size check", move || check(rotation, logs, &before));
    let (long, seen) = checked.await.unwrap_or_default();
    for (id, log) in long {
        if let Err(problem) = rotate(runtime, rotation, &id, log).await {
            tracing::warn!(id, problem, "failed to rotate container log");
        }
    }
    seen
}

/// Returns the oversized logs, and compresses the files of those that have been rotated since the last check.
fn check(rotation: LogRotation, logs: Vec<(String, PathBuf)>, before: &Seen) -> (Vec<(String, PathBuf)>, Seen) {
    let (mut long, mut seen) = (Vec::new(), Seen::new());
    for (id, log) in logs {
        let Ok(now) = std::fs::metadata(&log) else { continue };
        let is_same = before
            .get(&log)
            .is_some_and(|&(inode, size)| inode == now.ino() && size <= now.len());
        if now.len() > rotation.bytes_max {
            long.push((id, log.clone()));
        } else if !is_same && let Err(error) = compress_older(&log) {
            tracing::warn!(id, %error, "failed to compress rotated container logs");
        }
        seen.insert(log, (now.ino(), now.len()));
    }
    (long, seen)
}

/// Compresses the rotated files except the newest, which log collectors may still be reading.
fn compress_older(log: &Path) -> io::Result<()> {
    log.parent().map_or(Ok(()), file::remove_leftovers)?;
    let mut old = rotated_files(log)?;
    old.pop();
    compress_all(&old)
}

async fn rotate(runtime: &Arc<dyn Runtime>, rotation: LogRotation, id: &str, log: PathBuf) -> Result<(), String> {
    let moving = log.clone();
    let moved = tokio::task::spawn_blocking(move || {
        make_room(&moving, rotation.files_max)?;
        let time = Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
        let old = with_suffix(&moving, &time);
        std::fs::rename(&moving, &old)?;
        Ok::<_, io::Error>(old)
    });
    let old = moved
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?;
    match runtime.reopen_container_log(id).await {
        Ok(()) => Ok(()),
        // The container may have exited. Move the log back to where users expect it, unless it has a successor.
        Err(error) => {
            let restore = move || {
                if log.exists() {
                    Ok(())
                } else {
                    std::fs::rename(old, log)
                }
            };
            let back = tokio::task::spawn_blocking(restore).await;
            let is_over = matches!(error, RuntimeError::NotFound(_));
            match back {
                Ok(Err(error)) => Err(error.to_string()),
                _ if is_over => Ok(()),
                _ => Err(error.to_string()),
            }
        }
    }
}

/// Removes the oldest rotated files and compresses the others, to make room for one more.
fn make_room(log: &Path, files_max: usize) -> io::Result<()> {
    log.parent().map_or(Ok(()), file::remove_leftovers)?;
    // Earlier releases named their temporary files `*.tmp`.
    let (torn, mut old): (Vec<_>, Vec<_>) = rotated_files(log)?
        .into_iter()
        .partition(|path| path.extension().is_some_and(|extension| extension == "tmp"));
    for path in torn {
        std::fs::remove_file(path)?;
    }
    // Leave room for the current file and the one being rotated.
    let kept = files_max.max(2) - 2;
    for path in old.drain(..old.len().saturating_sub(kept)) {
        std::fs::remove_file(path)?;
    }
    compress_all(&old)
}

fn compress_all(rotated: &[PathBuf]) -> io::Result<()> {
    let is_plain = |path: &&PathBuf| {
        path.extension()
            .is_none_or(|extension| extension != "gz" && extension != "tmp")
    };
    for path in rotated.iter().filter(is_plain) {
        let target = with_suffix(path, "gz");
        match compress(path, &target) {
            // The shim has pruned the file meanwhile, so its copy must go too.
            Err(error) if error.kind() == io::ErrorKind::NotFound => drop(std::fs::remove_file(target)),
            other => other?,
        }
    }
    Ok(())
}

fn compress(path: &Path, target: &Path) -> io::Result<()> {
    let mut plain = File::open(path)?;
    // Compress fast and without fsync, because the live log grows until this is done.
    let staged = path.with_file_name(STAGED);
    let mode = plain.metadata()?.mode() & 0o777;
    let mut encoder = GzEncoder::new(Staged::create(&staged, mode)?, Compression::fast());
    io::copy(&mut plain, &mut encoder)?;
    encoder.finish()?.commit_volatile()?;
    // A follower that has fallen behind finds its place by this time.
    File::open(&staged)?.set_modified(plain.metadata()?.modified()?)?;
    std::fs::rename(staged, target)?;
    std::fs::remove_file(path)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_replaced_or_oversized_log_needs_a_check() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let logs = vec![("id".to_owned(), log.clone())];
        let rotation = LogRotation {
            bytes_max: 4,
            files_max: 2,
        };
        std::fs::write(&log, "a").unwrap();
        assert!(!have_only_grown(rotation, &logs, &mut Seen::new()));
        let (_, mut seen) = check(rotation, logs.clone(), &Seen::new());
        assert!(!have_only_grown(rotation, &[], &mut seen));
        let mut is_quiet_with = |content: &str| {
            std::fs::write(&log, content).unwrap();
            have_only_grown(rotation, &logs, &mut seen)
        };
        assert_eq!(is_quiet_with("abcd"), cached_stat::lookup(&log).is_ok());
        assert!(!is_quiet_with("abcde"));
        assert!(!is_quiet_with("ab"), "it was truncated");
        std::fs::rename(&log, dir.path().join("0.log.1")).unwrap();
        assert!(!is_quiet_with("abcd"), "it is another file");
    }

    #[test]
    fn files_that_a_shim_rotated_are_compressed_and_keep_their_time() {
        let dir = tempfile::tempdir().unwrap();
        let (log, mut seen) = (dir.path().join("0.log"), Seen::new());
        let time = std::time::UNIX_EPOCH + Duration::from_secs(1000);
        File::create(&log).unwrap().set_modified(time).unwrap();
        for suffix in ["1", "2", "3"] {
            std::fs::rename(&log, with_suffix(&log, suffix)).unwrap();
            File::create(&log).unwrap();
            seen = check(LogRotation::default(), vec![(String::new(), log.clone())], &seen).1;
        }
        let expected = ["1.gz", "2.gz", "3"].map(|suffix| with_suffix(&log, suffix));
        assert_eq!(rotated_files(&log).unwrap(), expected);
        assert_eq!(expected[0].metadata().unwrap().modified().unwrap(), time);
    }

    #[test]
    fn compressed_file_has_the_mode_of_its_log() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let (plain, packed) = (dir.path().join("0.log.1"), dir.path().join("0.log.1.gz"));
        for mode in [0o640, 0o600] {
            let log = File::create(&plain).unwrap();
            log.set_permissions(std::fs::Permissions::from_mode(mode)).unwrap();
            compress(&plain, &packed).unwrap();
            assert_eq!(packed.metadata().unwrap().mode() & 0o777, mode);
        }
    }

    #[test]
    fn rotation_keeps_at_most_max_files() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        for name in [
            "0.log",
            "0.log.20250101-000000.gz",
            "0.log.20250102-000000.gz",
            "0.log.20250103-000000.gz",
            "0.log.20250104-000000",
            "0.log.20250104-000000.tmp",
            "1.log.20250101-000000",
        ] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        make_room(&log, 5).unwrap();
        let names = |log: &Path| -> Vec<String> {
            let old = rotated_files(log).unwrap();
            old.iter()
                .map(|path| path.file_name().unwrap().to_string_lossy().into_owned())
                .collect()
        };
        let expected = [
            "0.log.20250102-000000.gz",
            "0.log.20250103-000000.gz",
            "0.log.20250104-000000.gz",
        ];
        assert_eq!(names(&log), expected);
        assert_eq!(names(&dir.path().join("1.log")).len(), 1);
    }
}
