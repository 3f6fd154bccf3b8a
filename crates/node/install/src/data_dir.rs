//! Removal and archiving of a member's state in its data directory, for `reset` and `uninstall`.
//!
//! Operators keep their own things there: passphrases, volumes, a `nodePath`, mounted shares. Only the names that a
//! member creates are touched, and nothing on another mount.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use engenho_cli::output::clean;
use engenho_mounts::Protected;
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use foundation::paths::Paths;

const LOCK: &str = "lock";
const RAFT: &str = "raft";
const IMAGES: &str = "images";
const SNAPSHOTS: &str = "snapshots";
/// Prefixes of the files that a member saves in [`SNAPSHOTS`] by itself.
const SNAPSHOT_PREFIXES: [&str; 3] = ["auto.", "before-upgrade.", ".snapshot-"];
const PASSPHRASE_PREFIX: &str = "snapshot.passphrase";
const ARCHIVE_PREFIX: &str = "archive-";
/// Directories with the member's state, which an archive takes.
const STATE_DIRS: [&str; 19] = [
    RAFT,
    "audit",
    "certs.d",
    "containers",
    "crashes",
    "etcd",
    "gateway",
    "history",
    "import-images.tmp",
    "kubelet",
    "log",
    "maintenance",
    "pending-restore",
    "point-state",
    "recovery-point",
    SNAPSHOTS,
    "superseded",
    "upgrade",
    "volume-state",
];
/// Files with the member's state. `NAME.copy`, `NAME.damaged` and `STEM.tmp` belong to them.
const STATE_FILES: &[&str] = &[
    ".disk-probe",
    "admin.kubeconfig",
    "admitted",
    "boot",
    "chain-fork.json",
    "cluster-info.json",
    "cluster-settings.bin",
    engenho_host::copied::STAMP_FILE,
    "departed",
    "dev-kubelet.yaml",
    "engenho.sock",
    "etcd.sock",
    "founding",
    foundation::paths::INSTANCE_FILE,
    "ipv6",
    "join-wait",
    "material.json",
    revoada::MEMBER_FILE,
    engenho_host::identity::KEY_FILE,
    engenho_notify::LEDGER_FILE,
    engenho_host::peer_names::FILE,
    "peers.json",
    "pod-network.json",
    "pods.json",
    "recovering.json",
    "refused-recovery",
    "replica.id",
    "reserve",
    "restore-incomplete",
    "restore-unstarted",
    "volume-backup-ca.pem",
    "volume-backup.sock",
    "volume-backups.json",
];
/// Directories that remain useful to the next member on this machine.
const MACHINE_DIRS: [&str; 4] = ["addons", IMAGES, "local-volumes", "manifests"];
/// Files of the same kind.
const MACHINE_FILES: [&str; 4] = [LOCK, "standard-paths", "uninstalled-config.toml", "volume-disk.json"];
/// Prefixes of the member's archives, of the states that restores replaced, and of temporary directories.
const OWN_PREFIXES: [&str; 5] = [
    ARCHIVE_PREFIX,
    "replaced-",
    ".restore-",
    ".s3-",
    engenho_cli::stream::SPOOL_PREFIX,
];
/// Files of which a data directory has at least one.
const MARKS: [&str; 5] = [LOCK, "member.key", "member.bin", "pods.json", "uninstalled-config.toml"];

/// Returns whether engenho has used this directory. A mistyped `--data-dir` must not cost another directory its files.
pub fn is_data_dir(dir: &Path) -> bool {
    MARKS.iter().any(|name| dir.join(name).is_file())
}

/// Removes the member's state, and the directory if nothing else is in it. Returns the paths that stay.
pub fn remove(data_dir: &Path, keep_images: bool) -> Result<Vec<PathBuf>> {
    let kept = match is_data_dir(data_dir) {
        true => remove_own(data_dir, &protected(data_dir)?, keep_images)?,
        false => entries(data_dir)?,
    };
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

/// Removes the member's entries from a data directory or an archive. Returns the paths that stay.
fn remove_own(dir: &Path, protected: &Protected, keep_images: bool) -> Result<Vec<PathBuf>> {
    let mut entries = entries(dir)?;
    // The marks go last, so that a retry still recognises the directory.
    entries.sort_by_key(|path| MARKS.contains(&name(path)));
    let mut kept = Vec::new();
    for path in entries {
        let name = name(&path);
        let is_needed = is_needed_passphrase(name) || (keep_images && name == IMAGES);
        let is_own_dir = STATE_DIRS.contains(&name) || MACHINE_DIRS.contains(&name) || has_own_prefix(name);
        if is_needed || !(is_own_dir || is_own_file(&path, protected)) {
            kept.push(path);
            continue;
        }
        let inside = match name {
            _ if protected.contains(&path) || path.is_symlink() || !path.is_dir() => Vec::new(),
            SNAPSHOTS => remove_scheduled_snapshots(&path, protected)?,
            _ if name.starts_with(ARCHIVE_PREFIX) => remove_own(&path, protected, false)?,
            _ => Vec::new(),
        };
        kept.extend(if inside.is_empty() {
            protected.remove_rest(&path)?
        } else {
            inside
        });
    }
    Ok(kept)
}

/// Returns whether a file has passphrases, which must stay. Any member may have saved a snapshot that they open on a
/// share or in a bucket, and nothing shows that the user has a copy of them.
fn is_needed_passphrase(name: &str) -> bool {
    name.starts_with(PASSPHRASE_PREFIX)
        && disposal::decide(Copies::Last, Custody::Impossible, Consent::Implied) != Verdict::Destroy
}

/// Removes the snapshots that the member saved by itself. Returns the paths that stay.
fn remove_scheduled_snapshots(dir: &Path, protected: &Protected) -> Result<Vec<PathBuf>> {
    let mut kept = Vec::new();
    for path in entries(dir)? {
        match SNAPSHOT_PREFIXES.iter().any(|prefix| name(&path).starts_with(prefix)) {
            true => kept.extend(protected.remove_rest(&path)?),
            false => kept.push(path),
        }
    }
    Ok(kept)
}

/// Moves the member's state into a new subdirectory, and returns that. Returns `None` if there is no state.
pub fn archive(data_dir: &Path, now_ms: u64) -> Result<Option<PathBuf>> {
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
        name => !MACHINE_FILES.contains(&name) && is_own_file(path, &protected),
    });
    if moved.is_empty() {
        return Ok(None);
    }
    moved.sort_by_key(|path| MARKS.contains(&name(path)));
    let time = engenho_cli::output::rfc3339(now_ms).replace(['-', ':'], "");
    let archive = data_dir.join(format!("{ARCHIVE_PREFIX}{time}"));
    let made = fs::DirBuilder::new().mode(0o700).create(&archive);
    made.with_context(|| format!("failed to create {}", archive.display()))?;
    for path in moved {
        let renamed = fs::rename(&path, archive.join(path.file_name().unwrap_or_default()));
        renamed.with_context(|| format!("failed to move {}", path.display()))?;
    }
    crate::install_guard::set(data_dir, false)?;
    for dir in [&archive, data_dir] {
        let synced = fs::File::open(dir).and_then(|dir| dir.sync_all());
        synced.with_context(|| format!("failed to sync {}", dir.display()))?;
    }
    Ok(Some(archive))
}

/// Returns the lines that tell the user which paths a removal has kept.
pub fn describe_kept(kept: &[PathBuf]) -> String {
    if kept.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = kept.iter().map(|path| clean(&path.to_string_lossy())).collect();
    format!(
        "\nkept these volumes, mounted file systems, imported images, snapshot passphrases, and files that are not the member's:\n  {}",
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

/// A visible name must go on with a time, because `archive-photos` is the operator's.
fn has_own_prefix(name: &str) -> bool {
    let is_time = |rest: &str| {
        let digits = rest.strip_suffix('Z');
        digits.is_some_and(|digits| {
            digits
                .bytes()
                .all(|byte| byte.is_ascii_digit() || b"T.".contains(&byte))
        })
    };
    let mut rests = OWN_PREFIXES.iter().filter_map(|prefix| name.strip_prefix(prefix));
    rests.any(|rest| name.starts_with('.') || is_time(rest))
}

/// Returns whether an entry is an unprotected file or socket of the member. A dangling symlink may lead to an unmounted
/// disk.
fn is_own_file(path: &Path, protected: &Protected) -> bool {
    let name = name(path);
    let original = name.trim_end_matches(".copy").trim_end_matches(".damaged");
    let is_form_of = |known: &&str| original == *known || Path::new(known).with_extension("tmp") == Path::new(name);
    let is_known = STATE_FILES.iter().chain(&MACHINE_FILES).any(is_form_of)
        || name.starts_with(PASSPHRASE_PREFIX)
        || foundation::file::is_temporary(name.as_ref());
    is_known && !protected.is_in(path) && fs::metadata(path).is_ok_and(|found| !found.is_dir())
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
            remove(&data, false).unwrap(),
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
                "volume-backup-ca.pem",
                "import-images.tmp/layout/a",
                "member.key.copy",
                "member.tmp",
                "raft/a",
                "images/a",
                "archive-20270101T000000Z/member.key",
            ],
        );
        assert!(remove(&data, false).unwrap().is_empty() && !data.exists());
        assert!(remove(&data, false).unwrap().is_empty());
    }

    #[test]
    fn removal_keeps_the_operators_files_and_imported_images() {
        let dir = tempfile::tempdir().unwrap();
        let own = [
            "archive-photos/a",
            "images/a",
            "notes.txt",
            "passphrase",
            "snapshots/monday.snapshot",
        ];
        create(dir.path(), &own);
        create(dir.path(), &["lock", "member.key", "snapshots/auto.n1.1Z.c-1.snapshot"]);
        assert_eq!(remove(dir.path(), true).unwrap().len(), own.len());
        assert!(own.iter().all(|file| dir.path().join(file).exists()));
        assert_eq!(names(&dir.path().join(SNAPSHOTS)), ["monday.snapshot"]);
        assert!(!is_data_dir(dir.path()));
    }

    #[test]
    fn passphrases_outlive_every_removal() {
        let dir = tempfile::tempdir().unwrap();
        let passphrases = [
            "snapshot.passphrase",
            "snapshot.passphrase.previous",
            "snapshot.passphrase.wrapped",
        ];
        create(dir.path(), &passphrases);
        for _ in 0..2 {
            create(dir.path(), &["lock", "member.key"]);
            remove(dir.path(), false).unwrap();
            assert_eq!(names(dir.path()), passphrases);
        }
        create(dir.path(), &["lock", "member.key"]);
        let archived = archive(dir.path(), 0).unwrap().unwrap();
        remove(dir.path(), false).unwrap();
        assert_eq!(names(&archived), passphrases);
    }

    #[test]
    fn directory_that_no_member_used_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), &["notes.txt", "images/holiday.png"]);
        assert_eq!(remove(dir.path(), false).unwrap().len(), 2);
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
