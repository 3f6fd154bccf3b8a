//! Reads the env files of `fileKeyRef`. The pod writes them, so their type, size and path are untrusted.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use engenho_apimachinery::quote::go_quoted;
use engenho_mounts::PodVolumes;
use engenho_podspec::EnvFile;
use foundation::sync::try_blocking;
use k8s_openapi::api::core::v1::{Container, FileKeySelector};
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};

/// Maximum total size of one container's env files.
const FILES_BYTES_MAX: u64 = 1 << 20;

/// Env files by volume name and path.
type EnvFiles = BTreeMap<(String, String), EnvFile>;

/// A `fileKeyRef` that cannot be resolved. No message has file content.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EnvFileError {
    #[error("cannot find the volume {} referenced by FileKeyRef", go_quoted(.0))]
    NoVolume(String),
    #[error("couldn't parse env file")]
    Unreadable,
    #[error("the container's env files exceed {0} bytes")]
    TooLarge(u64),
    #[error("environment variable key {} not found in file {}", go_quoted(.key), go_quoted(.path))]
    NoKey { key: String, path: String },
}

/// Reads a container's env files, and checks that they have the required keys.
pub(super) async fn load(container: &Container, volumes: Option<&PodVolumes>) -> Result<EnvFiles, EnvFileError> {
    let mut wanted = Vec::new();
    for variable in container.env.as_deref().unwrap_or_default() {
        if let Some(selector) = variable.value_from.as_ref().and_then(|from| from.file_key_ref.as_ref()) {
            let volume = volumes.and_then(|mounted| mounted.volumes.get(&selector.volume_name));
            let volume = volume.ok_or_else(|| EnvFileError::NoVolume(selector.volume_name.clone()))?;
            wanted.push((volume.path.clone(), selector.clone()));
        }
    }
    if wanted.is_empty() {
        return Ok(EnvFiles::new());
    }
    try_blocking(move || read_all(&wanted), |_| EnvFileError::Unreadable).await
}

fn read_all(wanted: &[(PathBuf, FileKeySelector)]) -> Result<EnvFiles, EnvFileError> {
    let (mut files, mut bytes_left) = (EnvFiles::new(), FILES_BYTES_MAX);
    for (volume, selector) in wanted {
        let file = match files.entry((selector.volume_name.clone(), selector.path.clone())) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let bytes = read(volume, &selector.path, bytes_left + 1).map_err(|error| {
                    tracing::info!(volume = %volume.display(), path = selector.path, %error, "failed to read env file");
                    EnvFileError::Unreadable
                })?;
                bytes_left = bytes_left
                    .checked_sub(bytes.len() as u64)
                    .ok_or(EnvFileError::TooLarge(FILES_BYTES_MAX))?;
                entry.insert(EnvFile::parse(&bytes))
            }
        };
        if file.is_malformed_before(&selector.key) {
            return Err(EnvFileError::Unreadable);
        }
        if file.get(&selector.key).is_none() && selector.optional != Some(true) {
            return Err(EnvFileError::NoKey {
                key: selector.key.clone(),
                path: volume.join(&selector.path).display().to_string(),
            });
        }
    }
    Ok(files)
}

/// Reads the start of a regular file. Symlinks resolve as if the volume were the root directory.
fn read(volume: &Path, path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
    // `O_PATH` does not open a FIFO or a device.
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    let root = open(volume, flags, Mode::empty())?;
    let found = File::from(openat2(&root, path, flags, Mode::empty(), resolve)?);
    if !found.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // Reopen the same inode. Without `O_NONBLOCK`, a lease on the file would block the call.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = open(format!("/proc/self/fd/{}", found.as_raw_fd()), flags, Mode::empty())?;
    let mut bytes = Vec::new();
    File::from(file).take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, FileType, mknodat};

    use super::*;

    #[test]
    fn only_small_regular_files_inside_the_volume_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&outside, "K='outside'").unwrap();
        std::fs::write(volume.join("env"), "K='inside'").unwrap();
        symlink("/env", volume.join("link")).unwrap();
        symlink(&outside, volume.join("absolute")).unwrap();
        symlink("../outside", volume.join("relative")).unwrap();
        mknodat(CWD, volume.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        File::create(volume.join("large"))
            .unwrap()
            .set_len(FILES_BYTES_MAX + 1)
            .unwrap();
        let value = |path: &str, key: &str, optional: bool| {
            let selector = FileKeySelector {
                key: key.to_owned(),
                optional: Some(optional),
                path: path.to_owned(),
                volume_name: "v".to_owned(),
            };
            let files = read_all(&[(volume.clone(), selector)]);
            files.map(|files| files.values().find_map(|file| file.get(key)).map(<[u8]>::to_vec))
        };
        assert_eq!(value("link", "K", false), Ok(Some(b"inside".to_vec())));
        assert_eq!(value("env", "OTHER", true), Ok(None));
        assert!(matches!(value("env", "OTHER", false), Err(EnvFileError::NoKey { .. })));
        assert_eq!(value("large", "K", false), Err(EnvFileError::TooLarge(FILES_BYTES_MAX)));
        for path in ["absolute", "relative", "../outside", "fifo", ".", "missing"] {
            assert_eq!(value(path, "K", false), Err(EnvFileError::Unreadable), "{path}");
        }
    }
}
