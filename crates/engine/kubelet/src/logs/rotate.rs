//! Moves logs away that have become long, packs them, and removes the oldest.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engenho_cri::{Runtime, RuntimeError};
use flate2::Compression;
use flate2::write::GzEncoder;
use k8s_openapi::jiff::Timestamp;

use super::moved_away;

/// How much of logs is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// A log that is longer is moved away, bytes.
    pub bytes_max: u64,
    /// Most files of one run of a container, the current one included; at least 2.
    pub files_max: usize,
}

impl Default for Rotation {
    /// The kubelet's.
    fn default() -> Self {
        Self {
            bytes_max: 10 << 20,
            files_max: 5,
        }
    }
}

/// Looks at the logs of these running containers, by id, one after the other.
pub(crate) async fn rotate_all(runtime: &Arc<dyn Runtime>, rotation: Rotation, logs: Vec<(String, PathBuf)>) {
    let long = tokio::task::spawn_blocking(move || {
        let is_long = |log: &PathBuf| std::fs::metadata(log).is_ok_and(|metadata| metadata.len() > rotation.bytes_max);
        let long = logs.into_iter().filter(|(_, log)| is_long(log));
        long.collect::<Vec<_>>()
    });
    for (id, log) in long.await.unwrap_or_default() {
        if let Err(problem) = rotate(runtime, rotation, &id, log).await {
            tracing::warn!(id, problem, "the log of a container cannot be moved away");
        }
    }
}

async fn rotate(runtime: &Arc<dyn Runtime>, rotation: Rotation, id: &str, log: PathBuf) -> Result<(), String> {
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
        // It ended meanwhile: its log stays where users look for it.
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

/// Removes the oldest files and packs the others, so that one more fits.
fn make_room(log: &Path, files_max: usize) -> io::Result<()> {
    let (torn, mut old): (Vec<_>, Vec<_>) = moved_away(log)?
        .into_iter()
        .partition(|path| path.extension().is_some_and(|extension| extension == "tmp"));
    for path in torn {
        std::fs::remove_file(path)?;
    }
    // The current file and the one that is moved away now.
    let kept = files_max.max(2) - 2;
    for path in old.drain(..old.len().saturating_sub(kept)) {
        std::fs::remove_file(path)?;
    }
    for path in old {
        if path.extension().is_none_or(|extension| extension != "gz") {
            pack(&path)?;
        }
    }
    Ok(())
}

fn pack(path: &Path) -> io::Result<()> {
    let (new, packed) = (with_suffix(path, "tmp"), with_suffix(path, "gz"));
    // The live log grows until this is done.
    let mut encoder = GzEncoder::new(File::create(&new)?, Compression::fast());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?;
    std::fs::rename(new, packed)?;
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
    fn only_so_many_files_are_left() {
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
            let old = moved_away(log).unwrap();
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
