//! Tests of the removal of a member's directories.

use std::fs;
use std::os::unix::fs::symlink;

use engenho_mounts::Protected;

use crate::it::{isolated, mounts_below, run};

#[test]
fn removal_spares_mounts_symlink_targets_and_protected_paths() {
    isolated(async {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let at = |path: &str| top.join(path);
        for path in ["share", "data/a/bound", "data/a/own", "data/b/volume", "data/own/deep"] {
            fs::create_dir_all(at(path)).unwrap();
            fs::write(at(path).join("file"), "x").unwrap();
        }
        symlink(at("share"), at("data/link")).unwrap();
        symlink(at("share"), at("data/way")).unwrap();
        symlink(&top, at("alias")).unwrap();
        // Bind mounts of the same file system have the device number of their parent.
        run("mount", &["--bind", at("share").to_str().unwrap()], &at("data/a/bound"));
        run(
            "mount",
            &["--bind", at("share/file").to_str().unwrap()],
            &at("data/a/own/file"),
        );

        let protected = Protected::new([at("alias/data/b/volume"), at("data/way/file")]).unwrap();
        let mut kept = protected.remove_rest(&at("alias/data")).unwrap();
        kept.sort();
        assert_eq!(
            kept,
            ["data/a/bound", "data/a/own/file", "data/b/volume", "data/way"].map(at)
        );
        assert!(at("share/file").exists() && at("data/b/volume/file").exists());
        assert!(!at("data/own").exists() && !at("data/link").exists());

        engenho_mounts::reset(&at("alias/data")).unwrap();
        assert!(mounts_below(&top).is_empty());
    });
}
