//! The destination of a save: checks before the write, and protection of a file that is already there.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use engenho_admin::snapshot::Input;
use foundation::human;
use revoada_core::{ClusterId, MemberId};

use super::envelope::{self, AGE_MAGIC};
use super::retention::file_time;
use super::{Passphrases, SnapshotFile, file};

/// Disk space that must remain free after a write, so that the Raft log's disk does not fill up.
const RESERVE_BYTES: u64 = 16 << 20;

/// Checks that `path` is absent, empty or an age file, and that there is space for `bytes`. Returns its directory.
pub(super) fn check(path: &Path, bytes: u64) -> Result<&Path> {
    let dir = path.parent().filter(|dir| dir.is_dir());
    let dir = dir.with_context(|| {
        format!(
            "the directory of {} does not exist: make it first, or choose another path",
            path.display()
        )
    })?;
    // The rename would replace the link, which may be /dev/stdout, and leave its target as it is.
    ensure!(
        !path.is_symlink(),
        "{} is a symbolic link: give the path of the file itself",
        path.display()
    );
    if let Ok(metadata) = path.metadata() {
        let mut magic = [0; AGE_MAGIC.len()];
        let mut is_age = || {
            Input::open(path)
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
                && magic == AGE_MAGIC
        };
        ensure!(
            metadata.is_file() && (metadata.len() == 0 || is_age()),
            "{} exists and is not a snapshot: choose another name",
            path.display()
        );
    }
    let free = usable_bytes(dir);
    ensure!(
        free >= bytes,
        "{} has {} free, and the snapshot needs {}: free some space, or choose another directory",
        dir.display(),
        human::bytes(free.saturating_add(RESERVE_BYTES)),
        human::bytes(bytes + RESERVE_BYTES)
    );
    Ok(dir)
}

/// Returns the space that a file in `dir` may take.
pub(super) fn usable_bytes(dir: &Path) -> u64 {
    let free = revoada_log::Disk::free_bytes(&revoada_log::OsDisk, dir).unwrap_or(u64::MAX);
    free.saturating_sub(RESERVE_BYTES)
}

/// Returns true if `input` begins like a snapshot of `cluster`. Blocks.
pub(super) fn is_of_cluster(input: impl Read + 'static, cluster: ClusterId, passphrases: &Passphrases) -> bool {
    let path = Path::new("");
    let plaintext = envelope::decrypt(input, path, passphrases);
    let manifest = plaintext.and_then(|mut plaintext| file::read_manifest(&mut plaintext.reader, path));
    manifest.is_ok_and(|manifest| manifest.cluster_id == cluster)
}

/// Returns the name under which a save keeps the file at `path` if that is not a snapshot of the same cluster, or
/// `None` if there is nothing to keep.
pub fn kept_path(path: &Path) -> Option<PathBuf> {
    let existing = SnapshotFile::at(path.to_owned()).filter(|existing| existing.bytes > 0)?;
    let kept = |number: u32| path.with_added_extension(format!("{}-{number}.kept", file_time(existing.created_ms)));
    (1..u32::MAX).map(kept).find(|kept| kept.symlink_metadata().is_err())
}

/// Renames the file at `path` unless it is known to be a snapshot of `cluster`. A new cluster that runs the backup job of
/// a lost one must not replace that one's last snapshot.
pub(super) fn keep_foreign(path: &Path, cluster: ClusterId, passphrases: &Passphrases) -> io::Result<()> {
    if let Some(kept) = kept_path(path)
        && !is_of_cluster(Input::open(path)?, cluster, passphrases)
    {
        std::fs::rename(path, &kept)?;
        tracing::warn!(path = %kept.display(), "kept a file that is not known to be a snapshot of this cluster");
    }
    Ok(())
}

/// Returns the name prefix of a member's unfinished snapshots.
pub(super) fn temporary_prefix(member: MemberId) -> String {
    format!(".snapshot-{}-", member.short())
}

/// Removes the unfinished snapshots that a crash of `member` left in `dir`. It must not be saving one.
pub(super) fn remove_leftovers(dir: &Path, member: MemberId) {
    let prefix = temporary_prefix(member);
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(&prefix)
            && let Err(error) = std::fs::remove_file(entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "failed to remove an unfinished snapshot");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::tests::{encrypted, lines, passphrase};

    #[test]
    fn only_a_snapshot_of_the_same_cluster_is_left_to_be_replaced() {
        let (dir, own) = (tempfile::tempdir().unwrap(), passphrase());
        let path = dir.path().join("c.snapshot");
        for (content, is_kept) in [
            (encrypted(&lines(1), &own), false),
            (encrypted(&lines(2), &own), true),
            (encrypted(&lines(1), &passphrase()), true),
            (encrypted("a diary", &own), true),
        ] {
            std::fs::write(&path, &content).unwrap();
            let kept = kept_path(&path).unwrap();
            keep_foreign(&path, ClusterId([1; 32]), &own.clone().into()).unwrap();
            assert_eq!(std::fs::read(kept).ok(), is_kept.then_some(content));
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn symbolic_link_is_refused_unless_it_is_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("empty"), "").unwrap();
        for target in ["empty", "missing", "."] {
            std::os::unix::fs::symlink(target, at(&format!("to-{target}"))).unwrap();
            let error = check(&at(&format!("to-{target}")), 0).unwrap_err();
            assert!(error.to_string().contains("symbolic link"), "{error}");
        }
        check(&at("to-./empty"), 0).unwrap();
    }

    #[test]
    fn leftovers_of_other_members_stay() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = [1, 2].map(|n| dir.path().join(temporary_prefix(MemberId([n; 32])) + "abc"));
        for path in [&own, &other] {
            std::fs::write(path, "partial").unwrap();
        }
        remove_leftovers(dir.path(), MemberId([1; 32]));
        assert!(!own.exists() && other.exists());
    }
}
