//! Container log rotation: renames oversized logs, compresses rotated files and removes the oldest.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1::ContainerState;
use engenho_cri::{Runtime, RuntimeError};
use flate2::Compression;
use flate2::write::GzEncoder;
use foundation::file::{self, Staged};
use k8s_openapi::jiff::Timestamp;

use super::rotated_files;
use crate::blocking;
use crate::pod_cache::PodCache;
use crate::source_sync::Progress;

/// Interval between checks of the log sizes. A container can write a hundred megabytes a second.
const PERIOD: Duration = Duration::from_secs(1);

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
    pub async fn run(self) {
        loop {
            // Sleep a full period after each pass, because rotated files are named by the second.
            tokio::time::sleep(PERIOD).await;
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
            rotate_all(&self.runtime, self.rotation, running).await;
        }
    }
}

/// Rotates the oversized logs among these, one at a time. `logs` holds the ID and log path of each running container.
async fn rotate_all(runtime: &Arc<dyn Runtime>, rotation: LogRotation, logs: Vec<(String, PathBuf)>) {
    let long = blocking::run("log size check", move || {
        let is_long = |log: &PathBuf| std::fs::metadata(log).is_ok_and(|metadata| metadata.len() > rotation.bytes_max);
        let long = logs.into_iter().filter(|(_, log)| is_long(log));
        long.collect::<Vec<_>>()
    });
    for (id, log) in long.await.unwrap_or_default() {
        if let Err(problem) = rotate(runtime, rotation, &id, log).await {
            tracing::warn!(id, problem, "failed to rotate container log");
        }
    }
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
        // The container may have exited. Move the log back to where users expect it.
        Err(error) => {
            let back = tokio::task::spawn_blocking(move || std::fs::rename(old, log)).await;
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
    for path in old {
        if path.extension().is_none_or(|extension| extension != "gz") {
            compress(&path)?;
        }
    }
    Ok(())
}

fn compress(path: &Path) -> io::Result<()> {
    let packed = Staged::create(&with_suffix(path, "gz"), file::PUBLIC)?;
    // Compress fast and without fsync, because the live log grows until this is done.
    let mut encoder = GzEncoder::new(packed, Compression::fast());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.commit_volatile()?;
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
