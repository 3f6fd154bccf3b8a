//! Pods that share a volume, and faults of the host: a stopped member, a missing disk and a killed data path.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;

use engenho_volume_agent::{hung_devices, missing_disk, shutdown_main};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, kill_process_group, pidfd_getfd, pidfd_open};

use super::*;

fn shell(dir: &Path, script: &str) {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

fn is_mounted(path: &Path) -> bool {
    foundation::mountinfo::read()
        .unwrap()
        .iter()
        .any(|mount| mount.point == path)
}

#[tokio::test]
async fn shared_volume_outlives_its_first_pod_and_returns_freed_blocks() {
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        node.capability.as_mut().unwrap().access_mode = Some(volume_capability::AccessMode {
            mode: volume_capability::access_mode::Mode::MultiNodeMultiWriter.into(),
        });
        node.mount("old", false).await;
        shell(&node.dir, "echo old >old/log; yes | head -c 20m >old/big; sync -f old");
        node.mount("new", false).await;
        shell(&node.dir, "echo new >>new/log; echo old >>old/log");
        node.unpublish("old").await;
        shell(&node.dir, "echo new >>new/log");
        assert!(node.is_in_use() && node.cluster.restarts.load(SeqCst) == 0);

        let image = node.dir.join("store/pvc-1/replica/image");
        let allocated = || image.metadata().unwrap().blocks() * 512;
        assert!(allocated() > 20 << 20);
        fs::remove_file(node.path("new/big")).unwrap();
        until("the trim", || allocated() < 8 << 20).await;

        node.unpublish("new").await;
        node.unstage().await;
        node.assert_image_is_clean();
        node.mount("next", false).await;
        assert_eq!(fs::read(node.path("next/log")).unwrap(), b"old\nnew\nold\nnew\n");
    })
    .await;
}

#[tokio::test]
async fn shutdown_without_the_member_keeps_unflushed_writes() {
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        let uid = std::process::id();
        let target = format!("pods/{uid}/volumes/csi/pvc-1/mount");
        let point = node.dir.join(&target);
        node.mount(&target, false).await;
        node.running.shutdown().await;
        fs::write(point.join("file"), "never synced").unwrap();
        let arguments = [node.path("run"), node.path("state"), node.path("")].map(std::ffi::OsString::from);
        let stop_unit = || std::thread::scope(|scope| scope.spawn(|| shutdown_main(&arguments)).join().unwrap());
        shell(&node.dir, "mount -t tmpfs run /run; mkdir /run/openrc");
        assert!(stop_unit() == std::process::ExitCode::SUCCESS && is_mounted(&point));

        // A process of a pod keeps the volume busy.
        let mounts = foundation::mountinfo::read().unwrap();
        let Some(tree) = mounts.iter().find(|mount| mount.fs_type == "cgroup2") else {
            return println!("skipped: cgroup v2 is not mounted");
        };
        let cgroups = tree.point.join(format!("test-{uid}-kubepods"));
        let cgroup = cgroups.join(format!("pod{uid}"));
        fs::create_dir_all(&cgroup).unwrap();
        let mut pod = Command::new("sleep").arg("100").current_dir(&point).spawn().unwrap();
        fs::write(cgroup.join("cgroup.procs"), pod.id().to_string()).unwrap();

        fs::write("/run/openrc/softlevel", "reboot").unwrap();
        let code = stop_unit();
        let signal = pod.wait().unwrap().signal();
        fs::remove_dir(cgroup).and_then(|()| fs::remove_dir(cgroups)).unwrap();
        assert_eq!(
            (code, signal),
            (std::process::ExitCode::SUCCESS, Some(Signal::TERM.as_raw()))
        );
        assert!(!is_mounted(&node.dir.join("staged")));
        assert!(directories(&node.dir).client().watch(0).await.unwrap_err().is_absent());
        node.assert_image_is_clean();
        let image = fs::read(node.path("store/pvc-1/replica/image")).unwrap();
        assert!(image.chunks(4096).any(|block| block.starts_with(b"never synced")));
    })
    .await;
}

#[tokio::test]
async fn volume_that_is_cut_off_is_named_after_the_next_start() {
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        node.mount("a", false).await;
        let user = fs::File::open(node.path("a")).unwrap();
        node.agent.shut_down().await;
        drop(user);
        let notice = node.dir.join("state/cut-off");
        assert!(
            fs::read_to_string(&notice)
                .unwrap()
                .contains("volume pvc-1 was cut off")
        );
        shell(&node.dir, "umount a staged");
        node.running.shutdown().await;
        node.running.spawn(new_agent(&node.dir, &node.cluster).run());
        until("the warning", || !notice.exists()).await;
        node.running.shutdown().await;
    })
    .await;
}

#[tokio::test]
async fn nothing_is_stored_while_the_disk_of_the_images_is_missing() {
    if let Some(dir) = std::env::var_os(DIR_VARIABLE) {
        // A reset would unmount a disk in the kubelet's directory.
        shell(dir.as_ref(), "mount -t tmpfs disk /dev/shm; ln -s /dev/shm store");
    }
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        node.mount("a", false).await;
        fs::write(node.path("a/file"), "kept").unwrap();
        node.agent.shut_down().await;
        node.cluster.pods.store(0, SeqCst);
        node.running.shutdown().await;

        shell(&node.dir, "rm store; mkdir store");
        let directories = directories(&node.dir);
        assert!(missing_disk(&directories).unwrap().is_some());
        node.running.spawn(new_agent(&node.dir, &node.cluster).run());
        let has_problem = || {
            let report = node.cluster.volume.borrow().status.nodes[NODE].report.clone();
            report
                .and_then(|report| report.problem)
                .is_some_and(|problem| problem.starts_with("the disk of volume-images is not mounted"))
        };
        until("the refusal", has_problem).await;
        shell(&node.dir, "rmdir store; ln -s /dev/shm store");
        until("the replica", || !has_problem()).await;
        node.csi = connect(&node.dir);
        node.mount("a", false).await;
        assert_eq!(fs::read(node.path("a/file")).unwrap(), b"kept");

        // A replaced disk.
        fs::remove_file(node.path("store/.disk.json")).unwrap();
        assert!(missing_disk(&directories).unwrap().is_some());
        fs::remove_file(node.path("volume-disk.json")).unwrap();
        assert!(missing_disk(&directories).unwrap().is_none());
    })
    .await;
}

#[tokio::test]
async fn device_of_a_killed_data_path_is_named_and_released_from_another_container() {
    with_volume(AccessType::Block(BlockVolume {}), async |node| {
        node.mount("a", false).await;
        until("the list", || node.dir.join("state/devices.json").exists()).await;
        node.running.shutdown().await;

        // This process keeps the connection, as one that hangs in its exit would. It never waits for the device itself.
        let record = fs::read_to_string(node.path("run/data-path.sock.pid")).unwrap();
        let server = Pid::from_raw(record.split(' ').next().unwrap().parse().unwrap()).unwrap();
        let mut files = fs::read_dir(format!("/proc/{}/fd", server.as_raw_pid()))
            .unwrap()
            .flatten();
        let fuse = files.find(|file| fs::read_link(file.path()).is_ok_and(|path| path == Path::new("/dev/fuse")));
        let fuse = fuse.unwrap().file_name().to_str().unwrap().parse().unwrap();
        let process = pidfd_open(server, PidfdFlags::empty()).unwrap();
        let _connection = pidfd_getfd(process, fuse, PidfdGetfdFlags::empty()).unwrap();
        kill_process_group(rustix::process::getpgid(Some(server)).unwrap(), Signal::KILL).unwrap();
        let mut reader = Command::new("dd");
        reader.arg(format!("if={}", node.path("a")));
        reader.args(["of=/dev/null", "iflag=direct", "count=1", "status=none"]);
        let mut reader = reader.stderr(std::process::Stdio::null()).spawn().unwrap();

        let successor = Directories {
            run: node.dir.join("other-run"),
            ..directories(&node.dir)
        };
        let stranger = Directories {
            state: node.dir.join("other-state"),
            ..successor.clone()
        };
        let names = |directories| Vec::from_iter(hung_devices(directories).unwrap().into_iter().map(|hung| hung.name));
        until("the hang", || names(&successor) == [VOLUME]).await;
        assert!(names(&stranger).is_empty() && reader.try_wait().unwrap().is_none());
        assert!(Reset::begin(&successor).unwrap().is_none());
        assert!(names(&successor).is_empty());
        assert!(!reader.wait().unwrap().success());
    })
    .await;
}
