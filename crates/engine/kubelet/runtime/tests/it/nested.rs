//! Tests of a runtime that is itself in a user namespace, as in an unprivileged LXC container.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use engenho_cri::{Runtime, v1};

use crate::cgroup::Hierarchies;
use crate::it::setup::{Fixture, Pod, is_possible};

/// Marks the child process, which is in the user namespace.
const INSIDE_ENV: &str = "ENGENHO_TEST_NESTED";

/// Runs a test of this binary in a user namespace with 65,536 IDs and a cgroup v2 hierarchy of its own.
fn run_nested(test: &str) {
    let mounts = foundation::mountinfo::read().expect("the mount table");
    let Some(unified) = mounts.into_iter().find(|mount| mount.fs_type == "cgroup2") else {
        return println!("skipped: no cgroup v2");
    };
    let group = format!("engenho-test-nested-{}", std::process::id());
    let inside = r#"echo; read _; mount -t cgroup2 none /sys/fs/cgroup && mount -t tmpfs none /run && exec "$@""#;
    let outside = r#"mkdir "$0" && echo $$ >"$0/cgroup.procs" && exec unshare -UCmn "$@""#;
    let mut child = Command::new("sh")
        .args(["-c", outside])
        .arg(unified.point.join(&group))
        .args(["sh", "-c", inside, "sh"])
        .arg(std::env::current_exe().expect("a path"))
        .args([test, "--nocapture"])
        .env(INSIDE_ENV, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a shell");
    let has_namespace = child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).is_ok();
    if has_namespace {
        for map in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{}/{map}", child.id()), "0 0 65536").expect("an ID map");
        }
        child.stdin.take().expect("a pipe").write_all(b"\n").expect("a signal");
    }
    let output = child.wait_with_output().expect("an exit");
    Hierarchies::Unified(unified.point).remove(&group).expect("no cgroup");
    if !has_namespace {
        return println!("skipped: no user namespaces");
    }
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(output.contains("ok. 1 passed"), "{output}");
}

#[tokio::test]
async fn containers_run_in_an_unprivileged_container() {
    if !is_possible() {
        return;
    }
    if std::env::var_os(INSIDE_ENV).is_none() {
        return run_nested("containers_run_in_an_unprivileged_container");
    }
    let fixture = Fixture::new().await.expect("a fixture");
    let runtime = fixture.start().await;
    assert_eq!(runtime.host_fault(), None);
    let pod = Pod::new(&runtime, "nested", fixture.dir.path()).await;
    let as_user = |name: &str, value: i64| {
        let mut config = pod.container(name, "sleep 1000");
        let linux = config.linux.get_or_insert_default();
        linux.resources.get_or_insert_default().oom_score_adj = -997;
        let security = linux.security_context.get_or_insert_default();
        (security.run_as_user, security.readonly_rootfs) = (Some(v1::Int64Value { value }), true);
        config.devices = Vec::from(["/dev/renamed", "/disks/one"].map(|path| v1::Device {
            host_path: "/dev/zero".to_owned(),
            container_path: path.to_owned(),
            ..Default::default()
        }));
        config
    };
    let main = pod.start(as_user("main", 1000)).await;
    let script = "echo $(id -u) $(stat -c %t:%T /dev/null /dev/renamed /disks/one)";
    assert_eq!(pod.exec_script(&main, script).await, "1000 1:3 1:5 1:5");
    assert!(Path::new(&format!("/sys/fs/cgroup{}/pods/{main}", fixture.cgroup)).is_dir());

    let unmapped = runtime.create_container(&pod.id, as_user("unmapped", 70_000), pod.config.clone());
    let error = unmapped.await.expect_err("a refusal").to_string();
    assert!(error.contains("user ID 70000 does not exist on this node"), "{error}");
}
