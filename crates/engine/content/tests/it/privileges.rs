//! Stores that are used both with and without root.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use engenho_content::Images;
use engenho_content::testing::ImageBuilder;

use crate::it::{entries, is_root, options};

const USER: u32 = 1234;

#[tokio::test]
#[ignore = "run without root by the next test"]
async fn imports_into_the_current_directory() {
    let images = Images::open(options(Path::new("store"))).unwrap();
    let below = ImageBuilder::new()
        .folder("bin", 0o555)
        .file("bin/su", 0o4755, "su")
        .file("gone", 0o000, "");
    let image = below.layer().file(".wh.gone", 0o644, "").build();
    image.write_docker_archive(Path::new("app.tar"), &["app:1"]).unwrap();
    let imported = images.import(Path::new("app.tar")).await.unwrap();
    let error = images.layers(&imported[0], "container").await.unwrap_err();
    assert!(error.to_string().contains("as root"), "{error}");
}

#[tokio::test]
async fn root_gets_exact_layers_from_a_store_of_another_user() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let give_to = |user: u32| {
        let chown = Command::new("chown")
            .args(["-R", &user.to_string()])
            .arg(dir.path())
            .status();
        assert!(chown.unwrap().success());
    };
    let import_without_root = || {
        give_to(USER);
        let output = Command::new("/proc/self/exe")
            .args([
                "--exact",
                "it::privileges::imports_into_the_current_directory",
                "--ignored",
            ])
            .current_dir(dir.path())
            .uid(USER)
            .gid(USER)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let check = async || {
        let images = Images::open(options(&store)).unwrap();
        let layers = images
            .layers(&images.find("app:1").unwrap(), "container")
            .await
            .unwrap();
        let whiteout = layers[0].join("gone").metadata().unwrap();
        let su = layers[1].join("bin/su").metadata().unwrap();
        assert_eq!((su.uid(), su.gid(), su.mode() & 0o7777), (0, 0, 0o4755));
        assert_eq!((whiteout.mode(), whiteout.rdev()), (libc::S_IFCHR, 0));
        images.release("container").await.unwrap();
    };
    import_without_root();
    assert!(entries(&store, "layers").is_empty());
    check().await;

    // chown changes the owners in the unpacked layers, and clears setuid.
    let images = Images::open(options(&store)).unwrap();
    let mounted = images.layers(&images.find("app:1").unwrap(), "running").await.unwrap();
    drop(images);
    give_to(USER);
    check().await;
    assert!(
        mounted[1].join("bin/su").exists(),
        "a running container keeps its layers"
    );
    Images::open(options(&store)).unwrap().release("running").await.unwrap();
    assert!(!mounted[1].exists());
    import_without_root();
    give_to(0);
    check().await;
}
