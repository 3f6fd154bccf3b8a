//! Removal and archiving of a member's state in its data directory, for `reset` and `uninstall`.
//!
//! Operators keep their own things there: volumes, a `nodePath`, mounted shares. Only the member's files and the
//! directories that it creates are touched, and nothing on another mount.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use engenho_engine::volumes::Protected;
use engenho_host::paths::Paths;

use crate::output::clean;

const LOCK: &str = "lock";
const RAFT: &str = "raft";
const SNAPSHOTS: &str = "snapshots";
const PASSPHRASE_PREFIX: &str = "snapshot.passphrase";
const ARCHIVE_PREFIX: &str = "archive-";
/// Directories with the member's state, which an archive takes.
const STATE_DIRS: [&str; 14] = [
    RAFT,
    "audit",
    "certs.d",
    "containers",
    "crashes",
    "etcd",
    "gateway",
    "history",
    "kubelet",
    "log",
    SNAPSHOTS,
    "superseded",
    "upgrade",
    "volume-state",
];
/// Directories that remain useful to the next member on this machine.
const MACHINE_DIRS: [&str; 4] = ["addons", "images", "local-volumes", "manifests"];
/// Files of the same kind.
const MACHINE_FILES: [&str; 4] = [LOCK, "standard-paths", "uninstalled-config.toml", "volume-disk.json"];
/// Prefixes of the member's archives, of the states that restores replaced, and of temporary directories.
const OWN_PREFIXES: [&str; 5] = [
    ARCHIVE_PREFIX,
    "replaced-",
    ".restore-",
    ".s3-",
    super::image_stream::PREFIX,
];
/// Files of which a data directory has at least one.
const MARKS: [&str; 5] = [LOCK, "member.key", "member.bin", "pods.json", "uninstalled-config.toml"];

/// Returns whether engenho has used this directory. A mistyped `--data-dir` must not cost another directory its files.
pub(super) fn is_data_dir(dir: &Path) -> bool {
    MARKS.iter().any(|name| dir.join(name).is_file())
}

/// Removes the member's state, and the directory if nothing else is in it. Returns the paths that stay.
pub(super) fn remove(data_dir: &Path) -> Result<Vec<PathBuf>> {
    let (protected, is_ours) = (protected(data_dir)?, is_data_dir(data_dir));
    let mut entries = entries(data_dir)?;
    // The marks go last, so that a retry still recognises the directory.
    entries.sort_by_key(|path| MARKS.contains(&name(path)));
    // Snapshots on another file system stay, and may have no other copy of their passphrases.
    let snapshots = data_dir.join(SNAPSHOTS);
    let keeps_snapshots = protected.is_in(&snapshots) || snapshots.is_symlink();
    let mut kept = Vec::new();
    for path in entries {
        let name = name(&path);
        let is_needed = keeps_snapshots && name.starts_with(PASSPHRASE_PREFIX);
        let is_own_dir = STATE_DIRS.contains(&name) || MACHINE_DIRS.contains(&name) || has_own_prefix(name);
        if is_ours && !is_needed && (is_own_dir || is_file(&path, &protected)) {
            kept.extend(protected.remove_rest(&path)?);
        } else {
            kept.push(path);
        }
    }
    if kept.is_empty() {
        match fs::remove_dir(data_dir) {
            // The directory itself may be a mount point or a symlink.
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::ResourceBusy | ErrorKind::NotADirectory
                ) =>
            {
                return Err(error).with_context(|| format!("failed to remove {}", data_dir.display()));
            }
            _ => {}
        }
    }
    Ok(kept)
}

/// Moves the member's state into a new subdirectory, and returns that. Returns `None` if there is no state.
pub(super) fn archive(data_dir: &Path, now_ms: u64) -> Result<Option<PathBuf>> {
    if !is_data_dir(data_dir) {
        return Ok(None);
    }
    let (protected, raft) = (protected(data_dir)?, data_dir.join(RAFT));
    let mut moved = entries(data_dir)?;
    ensure!(
        !protected.is_in(&raft),
        "{} is or contains a mounted file system: unmount it first",
        raft.display()
    );
    moved.retain(|path| match name(path) {
        name if STATE_DIRS.contains(&name) => !protected.is_in(path),
        name => !MACHINE_FILES.contains(&name) && is_file(path, &protected),
    });
    if moved.is_empty() {
        return Ok(None);
    }
    moved.sort_by_key(|path| MARKS.contains(&name(path)));
    let time = crate::output::rfc3339(now_ms).replace(['-', ':'], "");
    let archive = data_dir.join(format!("{ARCHIVE_PREFIX}{time}"));
    let made = fs::DirBuilder::new().mode(0o700).create(&archive);
    made.with_context(|| format!("failed to create {}", archive.display()))?;
    for path in moved {
        let renamed = fs::rename(&path, archive.join(path.file_name().unwrap_or_default()));
        renamed.with_context(|| format!("failed to move {}", path.display()))?;
    }
    crate::run::install_guard::set(data_dir, false)?;
    for dir in [&archive, data_dir] {
        let synced = fs::File::open(dir).and_then(|dir| dir.sync_all());
        synced.with_context(|| format!("failed to sync {}", dir.display()))?;
    }
    Ok(Some(archive))
}

/// Returns the lines that tell the user which paths a removal has kept.
pub(super) fn describe_kept(kept: &[PathBuf]) -> String {
    if kept.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = kept.iter().map(|path| clean(&path.to_string_lossy())).collect();
    format!(
        "\nkept these volumes, mounted file systems, passphrases of their snapshots, and files that are not the member's:\n  {}",
        lines.join("\n  ")
    )
}

fn protected(data_dir: &Path) -> Result<Protected> {
    engenho_pods::protected_paths(&Paths::new(data_dir))
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let listed = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match listed {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.with_context(|| format!("failed to read {}", dir.display()))?,
    };
    paths.sort();
    Ok(paths)
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(OsStr::to_str).unwrap_or_default()
}

fn has_own_prefix(name: &str) -> bool {
    OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns whether an entry is an unprotected file or socket. A dangling symlink may lead to an unmounted disk.
fn is_file(path: &Path, protected: &Protected) -> bool {
    !protected.is_in(path) && fs::metadata(path).is_ok_and(|found| !found.is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(dir: &Path, files: &[&str]) {
        for file in files.iter().map(|file| dir.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "x").unwrap();
        }
    }

    fn names(dir: &Path) -> Vec<String> {
        entries(dir).unwrap().iter().map(|path| name(path).to_owned()).collect()
    }

    #[test]
    fn removal_keeps_volumes_and_the_operators_directories() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().canonicalize().unwrap().join("data");
        create(
            &data,
            &[
                "lock",
                "member.key",
                "raft/a",
                "log/pods/a",
                "log/v/pvc-1/a",
                "volumes/a",
                "fast/b/c",
            ],
        );
        create(&data, &["local-volumes/pvc-1.json", "snapshot.passphrase"]);
        let record = serde_json::json!({"path": data.join("log/v/pvc-1"), "isDeleted": true});
        fs::write(data.join("local-volumes/pvc-1.json"), record.to_string()).unwrap();
        create(dir.path(), &["share/snapshot"]);
        std::os::unix::fs::symlink(dir.path().join("share"), data.join("snapshots")).unwrap();
        assert_eq!(
            remove(&data).unwrap(),
            ["fast", "log/v/pvc-1", "snapshot.passphrase", "volumes"].map(|path| data.join(path))
        );
        assert_eq!(names(&data), ["fast", "log", "snapshot.passphrase", "volumes"]);
        assert!(data.join("log/v/pvc-1/a").exists() && dir.path().join("share/snapshot").exists());
    }

    #[test]
    fn directory_with_only_the_members_state_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        create(
            &data,
            &[
                "lock",
                "snapshot.passphrase",
                "snapshots/a",
                "raft/a",
                "images/a",
                "archive-1/member.key",
            ],
        );
        assert!(remove(&data).unwrap().is_empty() && !data.exists());
        assert!(remove(&data).unwrap().is_empty());
    }

    #[test]
    fn directory_that_no_member_used_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), &["notes.txt", "images/holiday.png"]);
        assert_eq!(remove(dir.path()).unwrap().len(), 2);
        assert_eq!(archive(dir.path(), 0).unwrap(), None);
        assert_eq!(names(dir.path()), ["images", "notes.txt"]);
    }

    #[test]
    fn archive_takes_the_identity_and_leaves_volumes_and_images() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        create(
            data,
            &[
                "lock",
                "member.key",
                "member.bin",
                "raft/epoch-1/a",
                "images/a",
                "volumes/a",
                "addons/a",
            ],
        );
        let archived = archive(data, 0).unwrap().unwrap();
        assert_eq!(names(&archived), ["member.bin", "member.key", "raft"]);
        assert_eq!(names(data), ["addons", name(&archived), "images", "lock", "volumes"]);
        assert!(!engenho_host::identity::has_been_member(data));
        assert_eq!(archive(data, 1000).unwrap(), None);
    }
}
