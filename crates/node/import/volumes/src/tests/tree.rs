//! A directory tree with every kind of entry and metadata.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};

/// Older kernels have no `user` attributes on tmpfs.
const ATTRIBUTE: &str = "trusted.colour";
const ACL: &str = "system.posix_acl_access";
pub(crate) const LARGE_BYTES: u64 = 1 << 20;

pub(crate) fn is_skipped() -> bool {
    let can_run = rustix::process::geteuid().is_root() && Command::new("rsync").arg("--version").output().is_ok();
    if !can_run {
        println!("skipped: needs root and rsync");
    }
    !can_run
}

pub(crate) fn sh(directory: &Path, script: &str) {
    assert!(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory)
            .status()
            .unwrap()
            .success()
    );
}

pub(crate) fn fill(root: &Path) {
    sh(
        root,
        r#"mkdir -p dir/empty ../outside; head -c 1048576 /dev/urandom >large; echo a >dir/file; ln dir/file linked
        echo b >"$(printf 'odd\n\\n\377 *')"; echo c >./-v; ln -s "$PWD/../outside" link; mkfifo fifo; echo d >gone
        truncate -s 8M sparse; echo e >>sparse; chown -h 70:71 . dir link linked; chmod 4750 linked; chmod 2770 . dir"#,
    );
    // The version, then the tag, permissions and ID of the owner, user 72, the group, the mask and others.
    let acl = [2u32, 0x7_0001, !0, 0x4_0002, 72, 0x4_0004, !0, 0x4_0010, !0, 0x20, !0].map(u32::to_le_bytes);
    for name in [".", "dir", "-v"] {
        lsetxattr(root.join(name), ACL, acl.as_flattened(), XattrFlags::empty()).unwrap();
        lsetxattr(root.join(name), ATTRIBUTE, b"red\n\0", XattrFlags::empty()).unwrap();
    }
}

/// Changes types, links and attributes, and the content of a file whose size and time stay.
pub(crate) fn change(root: &Path) {
    sh(
        root,
        "rm gone link; mkdir link; echo f >link/file; rmdir dir/empty; ln -s nowhere dir/empty; ln linked again
        touch -r rows ../time; printf two >rows; touch -r ../time rows",
    );
    lsetxattr(root.join("-v"), ATTRIBUTE, b"blue", XattrFlags::empty()).unwrap();
}

#[track_caller]
pub(crate) fn assert_equal(source: &Path, copy: &Path) {
    assert_eq!(describe(source), describe(copy));
    assert!(copy.join("sparse").metadata().unwrap().blocks() * 512 < 4 << 20);
    assert_eq!(fs::read_dir(source.join("../outside")).unwrap().count(), 0);
}

fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut waiting) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = waiting.pop() {
        let (stat, mut value) = (path.symlink_metadata().unwrap(), [0; 64]);
        let _ = lgetxattr(&path, ATTRIBUTE, &mut value[..8]);
        let _ = lgetxattr(&path, ACL, &mut value[8..]);
        let content = stat.is_file().then(|| {
            let mut hasher = std::hash::DefaultHasher::new();
            std::hash::Hasher::write(&mut hasher, &fs::read(&path).unwrap());
            (std::hash::Hasher::finish(&hasher), stat.nlink())
        });
        if stat.is_dir() {
            waiting.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let facts = (
            stat.mode(),
            stat.uid(),
            stat.gid(),
            stat.mtime(),
            value,
            content,
            path.read_link().ok(),
        );
        found.insert(path.strip_prefix(root).unwrap().to_owned(), format!("{facts:?}"));
    }
    found
}
