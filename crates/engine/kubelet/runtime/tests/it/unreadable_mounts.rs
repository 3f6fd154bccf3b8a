//! Tests on a host whose mount table is not UTF-8.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use engenho_cri::{Runtime, v1};
use nix::mount::{MsFlags, mount, umount};

use crate::it::setup::{Fixture, Pod, is_possible};

/// Marks the child process, which has a mount namespace of its own so that other tests do not see its mounts.
const INSIDE_ENV: &str = "ENGENHO_TEST_OWN_MOUNTS";

fn bind(source: &Path, target: &Path) {
    fs::create_dir_all(source).expect("a directory");
    fs::create_dir_all(target).expect("a directory");
    fs::write(source.join("file"), "bound").expect("a file");
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).expect("a mount");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renamed_sub_path_affects_no_other_container() {
    if !is_possible() {
        return;
    }
    if std::env::var_os(INSIDE_ENV).is_none() {
        let inside = Command::new("unshare")
            .arg("--mount")
            .arg(std::env::current_exe().expect("a path"))
            .arg("renamed_sub_path_affects_no_other_container")
            .env(INSIDE_ENV, "1")
            .output()
            .expect("unshare");
        let output = String::from_utf8_lossy(&inside.stdout);
        assert!(output.contains("ok. 1 passed"), "{output}");
        return;
    }
    let shared = MsFlags::MS_SHARED | MsFlags::MS_REC;
    mount(None::<&str>, "/", None::<&str>, shared, None::<&str>).expect("shared mounts");
    let fixture = Fixture::new().await.expect("a fixture");
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "neighbour", fixture.dir.path()).await;
    let before = pod.start(pod.container("before", "sleep 1000")).await;

    let at = |name: &str| fixture.dir.path().join(name);
    bind(&at("cafe"), &at("sub-path"));
    fs::rename(at("cafe"), fixture.dir.path().join(OsStr::from_bytes(b"caf\xe9"))).expect("a new name");
    assert!(fs::read_to_string("/proc/self/mountinfo").is_err());
    assert_eq!(pod.exec_script(&before, "echo here").await, "here");

    let mounting = |name: &str, source: &str| v1::ContainerConfig {
        mounts: vec![v1::Mount {
            container_path: "/data".to_owned(),
            host_path: at(source).to_string_lossy().into_owned(),
            propagation: v1::MountPropagation::PropagationHostToContainer as i32,
            ..Default::default()
        }],
        ..pod.container(name, "sleep 1000")
    };
    fs::create_dir(at("volume")).expect("a directory");
    let after = pod.start(mounting("after", "volume")).await;
    bind(&at("later"), &at("volume/later"));
    assert_eq!(pod.exec_script(&after, "cat /data/later/file").await, "bound");
    assert!(at("sub-path/file").exists(), "the host lost its mount");

    let own = pod.create(mounting("own", "sub-path")).await;
    let error = runtime.start_container(&own).await.expect_err("a refusal").to_string();
    assert!(error.contains("sub-path") && error.contains("not UTF-8"), "{error}");
    for point in ["sub-path", "volume/later"] {
        umount(&at(point)).expect("an unmount");
    }
}
