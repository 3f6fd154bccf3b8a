//! Tests of the mounts and devices that runc accepts and libcontainer alone does not.

use std::fs;
use std::path::Path;

use engenho_content::testing::ImageBuilder;
use engenho_cri::{Runtime, v1};
use tokio::io::AsyncReadExt;

use crate::it::setup::{BUSYBOX, Fixture, Pod, words};

#[tokio::test]
async fn mounts_on_links_and_devices_work_as_with_runc() {
    const IMAGE: &str = "localhost/test/links:1";
    let Some(fixture) = Fixture::new().await else { return };
    let image = ImageBuilder::new().busybox(Path::new(BUSYBOX)).expect("busybox");
    fixture.add(image.symlink("link", "/missing/dir"), IMAGE).await;
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "links", fixture.dir.path()).await;
    let at = |name: &str| fixture.dir.path().join(name).to_string_lossy().into_owned();
    fs::write(at("passwd"), "root:x:0:0::/mounted:/bin/sh\n").expect("a file");
    let mount = |source: &str, target: &str| v1::Mount {
        host_path: source.to_owned(),
        container_path: target.to_owned(),
        ..Default::default()
    };
    let device = |path: &str| v1::Device {
        host_path: "/dev/zero".to_owned(),
        container_path: path.to_owned(),
        ..Default::default()
    };

    let mut config = pod.container("main", "sleep 1000");
    config.image.get_or_insert_default().image = IMAGE.to_owned();
    config.working_dir = "/link/work".to_owned();
    config.devices = vec![device("/disks/one"), device("/dev/covered"), device("/dev/dir/two")];
    config.mounts = vec![
        mount(&at("outer"), "/link"),
        v1::Mount {
            propagation: v1::MountPropagation::PropagationHostToContainer as i32,
            ..mount(&at("inner"), "/link/inner")
        },
        mount(&at("passwd"), "/etc/passwd"),
        mount(&at("cgroup"), "/sys/fs/cgroup"),
        mount(&at("devices"), "/dev/dir"),
        mount("/dev/urandom", "/dev/random"),
        mount("/dev/null", "/dev/covered"),
    ];
    let security = config
        .linux
        .get_or_insert_default()
        .security_context
        .get_or_insert_default();
    (security.privileged, security.readonly_rootfs) = (true, true);
    let main = pod.start(config).await;
    let script = "touch ../inner/file; echo $HOME $(pwd -P) $(stat -c %t:%T /disks/one /dev/random /dev/covered)";
    assert_eq!(
        pod.exec_script(&main, script).await,
        "/mounted /missing/dir/work 1:5 1:9 1:3"
    );
    assert!(Path::new(&at("inner/file")).exists());

    assert_eq!(pod.exec_script(&main, "stat -c %t:%T /dev/dir/two").await, "1:5");

    let mut config = pod.container("masked", "sleep 1000");
    config.mounts = vec![mount(&at("inner"), "/masked/inner")];
    let linux = config.linux.get_or_insert_default();
    linux.security_context.get_or_insert_default().masked_paths = vec!["/masked".to_owned()];
    let masked = pod.start(config).await;
    assert_eq!(pod.exec_script(&masked, "ls /masked").await, "");
}

#[tokio::test]
async fn links_in_a_host_path_are_followed_on_the_host() {
    let Some(fixture) = Fixture::new().await else { return };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "proc-links", fixture.dir.path()).await;
    let mount = |source: &str, target: &str| v1::Mount {
        host_path: source.to_owned(),
        container_path: target.to_owned(),
        readonly: true,
        ..Default::default()
    };
    let mut config = pod.container("main", "sleep 1000");
    config.mounts = vec![
        mount("/proc/mounts", "/host/mounts"),
        mount("/proc/self/comm", "/host/process"),
        mount("/proc/thread-self/comm", "/host/thread"),
    ];
    let main = pod.start(config).await;
    let table = pod.exec_script(&main, "cat /host/mounts").await;
    assert!(table.contains(&main) && !table.contains(" /host/mounts "), "{table}");
    // The shim outlives a restart of the runtime.
    assert_eq!(
        pod.exec_script(&main, "cut -c-5 /host/process /host/thread").await,
        "shim-\nshim-"
    );
}

#[tokio::test]
async fn device_directories_are_writable_only_by_root() {
    let Some(fixture) = Fixture::new().await else { return };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "device-dirs", fixture.dir.path()).await;
    let mut config = pod.container("main", "sleep 1000");
    config.devices = vec![v1::Device {
        host_path: "/dev/zero".to_owned(),
        container_path: "/dev/net/inner/zero".to_owned(),
        ..Default::default()
    }];
    let linux = config.linux.get_or_insert_default();
    linux.security_context.get_or_insert_default().run_as_user = Some(v1::Int64Value { value: 1000 });
    let main = pod.start(config).await;
    let script = "echo $(stat -c %a:%u /dev/net /dev/net/inner)";
    assert_eq!(pod.exec_script(&main, script).await, "755:0 755:0");
}

#[tokio::test]
async fn terminals_work_with_the_dev_of_the_host() {
    let Some(fixture) = Fixture::new().await else { return };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "host-dev", fixture.dir.path()).await;
    let mut config = pod.container("main", "sleep 1000");
    config.tty = true;
    config.mounts = vec![v1::Mount {
        host_path: "/dev".to_owned(),
        container_path: "/dev".to_owned(),
        readonly: true,
        ..Default::default()
    }];
    let linux = config.linux.get_or_insert_default();
    linux.security_context.get_or_insert_default().run_as_user = Some(v1::Int64Value { value: 1000 });
    let main = pod.start(config).await;
    let name = pod.exec_script(&main, "tty </proc/1/fd/0").await;
    assert!(name.starts_with("/dev/pts/"), "{name}");

    let request = v1::ExecRequest {
        container_id: main,
        cmd: words(&["/bin/sh", "-c", "stat -c %u $(tty) >/dev/tty"]),
        stdout: true,
        tty: true,
        ..Default::default()
    };
    let session = runtime.exec(request).await.expect("a session");
    let mut output = String::new();
    let mut stdout = session.stdout.expect("a stream");
    stdout.read_to_string(&mut output).await.expect("output");
    assert_eq!(output.trim(), "1000");
}
