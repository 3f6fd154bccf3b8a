//! Tests of volumes that refuse changes, have restricting mount flags, or have lost their server.

use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use engenho_mounts::SubPath;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{MountFlags, mount};
use serde_json::{Value, json};

use crate::it::{Fixture, isolated, mounts_below, pod, run};

/// Returns a pod with `fsGroup` whose volume `v` is a `local` PersistentVolume.
fn local_pod(world: &Fixture, path: &Path, options: Value, is_read_only: bool) -> Pod {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": "c"},
        "spec": {"volumeName": "pv1"}, "status": {"phase": "Bound"}});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "spec": {"local": {"path": path}, "mountOptions": options, "claimRef": {"uid": "c"}}});
    world.api.put("/api/v1/namespaces/ns/persistentvolumeclaims/c1", claim);
    world.api.put("/api/v1/persistentvolumes/pv1", volume);
    let source = json!({"claimName": "c1", "readOnly": is_read_only});
    let mut pod = json!(pod("u1", json!([{"name": "v", "persistentVolumeClaim": source}])));
    pod["spec"]["securityContext"] = json!({"fsGroup": 123});
    serde_json::from_value(pod).unwrap()
}

/// Mounts a FUSE file system whose daemon is gone. Returns false if the host has no FUSE.
fn mount_disconnected(target: &Path) -> bool {
    let Ok(device) = fs::File::options().read(true).write(true).open("/dev/fuse") else {
        println!("skipped: no /dev/fuse");
        return false;
    };
    let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
    let options = std::ffi::CString::new(options).unwrap();
    mount("gone", target, "fuse", MountFlags::empty(), &*options).unwrap();
    true
}

#[test]
fn fs_group_goes_on_after_a_refusal_and_reports_it() {
    isolated(async {
        let mut world = Fixture::new();
        let data = world.path("data");
        fs::create_dir(&data).unwrap();
        run("mount", &["-t", "tmpfs", "data"], &data);
        for name in ["a", "locked", "z"] {
            fs::write(data.join(name), "").unwrap();
        }
        let locked = fs::File::open(data.join("locked")).unwrap();
        if rustix::fs::ioctl_setflags(locked, rustix::fs::IFlags::IMMUTABLE).is_err() {
            println!("skipped: files cannot be made immutable here");
            return;
        }
        let pod = local_pod(&world, &data, json!([]), false);
        world.volumes.set_up(&pod).await.unwrap();
        let groups = ["", "a", "locked", "z"].map(|name| fs::metadata(data.join(name)).unwrap().gid());
        assert_eq!(groups, [123, 123, 0, 123]);
        let event = world.events.try_recv().unwrap();
        assert_eq!((event.reason, event.is_warning), ("FSGroupNotApplied", true));
        let expected = "Volume pv1 refused 1 of the changes for fsGroup 123: Operation not permitted";
        assert!(event.message.starts_with(expected), "{}", event.message);
        world.volumes.tear_down("u1").await.unwrap();
        run("umount", &[], &data);
        world.end().await;
    });
}

#[test]
fn local_directory_gets_its_mount_options_and_keeps_the_flags_of_the_host() {
    isolated(async {
        let world = Fixture::new();
        let data = world.path("data");
        fs::create_dir(&data).unwrap();
        run("mount", &["-t", "tmpfs", "-o", "nosuid,nodev", "data"], &data);
        let kept = StatVfsMountFlags::NOSUID | StatVfsMountFlags::NODEV;
        let all = kept | StatVfsMountFlags::RDONLY | StatVfsMountFlags::NOEXEC;
        for (options, is_read_only, added) in [
            (json!([]), true, StatVfsMountFlags::RDONLY),
            (json!(["noexec"]), false, StatVfsMountFlags::NOEXEC),
            (json!(["ro"]), false, StatVfsMountFlags::RDONLY),
        ] {
            let pod = local_pod(&world, &data, options, is_read_only);
            let ready = world.volumes.set_up(&pod).await.unwrap();
            assert_eq!(statvfs(&ready.volumes["v"].path).unwrap().f_flag & all, kept | added);
            world.volumes.tear_down("u1").await.unwrap();
        }
        run("umount", &[], &data);
        world.end().await;
    });
}

#[test]
fn disconnected_mount_stops_neither_setup_nor_stats_nor_teardown() {
    isolated(async {
        let world = Fixture::new();
        let volumes =
            json!([{"name": "share", "nfs": {"server": "nas.invalid", "path": "/"}}, {"name": "own", "emptyDir": {}}]);
        let dir = world.volumes.pod_dir("u1").join("volumes");
        for below in ["kubernetes.io~nfs/share", "kubernetes.io~empty-dir/own/inner"] {
            fs::create_dir_all(dir.join(below)).unwrap();
            if !mount_disconnected(&dir.join(below)) {
                return;
            }
        }
        let ready = world.volumes.set_up(&pod("u1", volumes)).await.unwrap();
        fs::write(ready.volumes["own"].path.join("file"), "").unwrap();
        let stats = world.volumes.stats("u1").await;
        let inodes = Vec::from_iter(stats.iter().map(|stats| (stats.name.as_str(), stats.inodes_used)));
        assert_eq!(inodes, [("own", Some(2))]);
        world.volumes.tear_down("u1").await.unwrap();
        assert!(mounts_below(world.dir.path()).is_empty());
        world.end().await;
    });
}

#[test]
fn sub_path_follows_absolute_links_within_the_volume_and_names_a_refusal() {
    isolated(async {
        let world = Fixture::new();
        let data = world.path("data");
        fs::create_dir(&data).unwrap();
        run("mount", &["-t", "tmpfs", "data"], &data);
        fs::create_dir(data.join("real")).unwrap();
        symlink(data.join("real"), data.join("absolute")).unwrap();
        symlink("../data/real", data.join("back")).unwrap();
        symlink(world.path("missing"), data.join("out")).unwrap();
        let pod = pod("u1", json!([{"name": "v", "hostPath": {"path": data}}]));
        let ready = world.volumes.set_up(&pod).await.unwrap();
        let part = async |path: &str| {
            let mount = SubPath {
                container: "main",
                mount_index: 0,
                path,
            };
            world.volumes.sub_path("u1", &ready.volumes["v"], mount).await
        };
        fs::write(part("absolute/new").await.unwrap().join("file"), "inside").unwrap();
        assert!(data.join("real/new/file").exists());
        let file = part("back/new/file").await.unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "inside");
        let error = part("out/new").await.unwrap_err().to_string();
        assert!(error.ends_with("a symlink leads out of the volume"), "{error}");
        run("mount", &["-o", "remount,bind,ro"], &data);
        let error = part("other").await.unwrap_err().to_string();
        assert!(error.contains("Read-only file system"), "{error}");
        world.volumes.tear_down("u1").await.unwrap();
        run("umount", &[], &data);
        world.end().await;
    });
}
