//! Tests of iSCSI volumes, with a mock `iscsiadm`, a loop device as the LUN, and a `/dev` and `/sys` of their own.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use foundation::Wait;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use serde_json::{Value, json};

use crate::it::{Fixture, MOCKS, isolated, mounts_below, pod, run};

const IQN: &str = "iqn.2020-01.com.example:a";
const UNIQUE: &str = "kubernetes.io/iscsi/192.0.2.1:iqn.2020-01.com.example:a:1";

/// Sets up the mock, and returns its LUN. The loop device is released when that is closed.
fn target(world: &Fixture) -> Option<fs::File> {
    let image = world.path("lun");
    fs::File::create(&image).unwrap().set_len(32 << 20).unwrap();
    let has_mkfs = Command::new("mkfs.ext4").arg("-V").output().is_ok();
    let attached = has_mkfs.then(|| {
        Command::new("losetup")
            .args(["--find", "--show"])
            .arg(&image)
            .output()
            .ok()
    });
    let Some(output) = attached.flatten().filter(|output| output.status.success()) else {
        println!("skipped: needs loop devices and e2fsprogs");
        return None;
    };
    let path = String::from_utf8(output.stdout).unwrap();
    let lun = fs::File::options().read(true).write(true).open(path.trim()).unwrap();
    run("losetup", &["--detach"], Path::new(path.trim()));
    for dir in ["/sys/class", "/sys/block", "/dev"] {
        run("mount", &["-t", "tmpfs", "mock"], Path::new(dir));
    }
    let mode = Mode::from_raw_mode(0o666);
    mknodat(CWD, "/dev/null", FileType::CharacterDevice, mode, makedev(1, 3)).unwrap();
    mknodat(
        CWD,
        "/dev/sdz",
        FileType::BlockDevice,
        mode,
        lun.metadata().unwrap().rdev(),
    )
    .unwrap();
    fs::create_dir_all("/sys/block/sdz/device").unwrap();
    fs::write("/sys/block/sdz/device/delete", "").unwrap();
    fs::create_dir(MOCKS).unwrap();
    let mock = Path::new(MOCKS).join("iscsiadm");
    fs::write(&mock, include_str!("iscsiadm.sh")).unwrap();
    fs::set_permissions(&mock, fs::Permissions::from_mode(0o755)).unwrap();
    set_password(world, "cmlnaHQ=");
    Some(lun)
}

fn set_password(world: &Fixture, base64: &str) {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"node.session.auth.password": base64}});
    world.api.put("/api/v1/namespaces/ns/secrets/chap", secret);
}

fn source() -> Value {
    json!({"targetPortal": "192.0.2.1", "iqn": IQN, "lun": 1, "chapAuthSession": true, "secretRef": {"name": "chap"}})
}

fn inline(uid: &str, source: Value) -> Pod {
    pod(uid, json!([{"name": "v", "iscsi": source}]))
}

fn calls(text: &str) -> usize {
    let calls = fs::read_to_string(Path::new(MOCKS).join("calls")).unwrap_or_default();
    calls.lines().filter(|call| call.contains(text)).count()
}

#[test]
fn lun_is_formatted_once_shared_by_pods_and_detached_after_the_last() {
    isolated(async {
        let world = Fixture::new();
        let Some(_lun) = target(&world) else { return };
        let mut source = source();
        source["initiatorName"] = json!("iqn.2020-01.com.example:node");
        let mut writer = json!(inline("u1", source.clone()));
        writer["spec"]["securityContext"] = json!({"fsGroup": 123});
        let ready = world
            .volumes
            .set_up(&serde_json::from_value(writer).unwrap())
            .await
            .unwrap();
        let file = ready.volumes["v"].path.join("file");
        fs::write(&file, "kept").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().gid(), 123);
        assert_eq!(fs::read_to_string("/sys/class/scsi_host/host7/scan").unwrap(), "0 0 1");
        assert_eq!(
            [
                calls("iface.initiatorname -v iqn"),
                calls("transport_name -v tcp"),
                calls("hwaddress")
            ],
            [1, 1, 0]
        );

        let mut read_only = source.clone();
        read_only["readOnly"] = json!(true);
        let ready = world.volumes.set_up(&inline("u2", read_only)).await.unwrap();
        assert!(fs::write(ready.volumes["v"].path.join("file"), "").is_err());
        let world = world.restarted().await;
        assert_eq!(*world.volumes.in_use().borrow(), [UNIQUE]);
        world.volumes.tear_down("u1").await.unwrap();
        assert_eq!([calls("--login"), calls("--logout")], [1, 0]);
        world.volumes.tear_down("u2").await.unwrap();
        assert_eq!([calls("--logout"), calls("-o delete")], [1, 2]);
        assert_eq!(fs::read_to_string("/sys/block/sdz/device/delete").unwrap(), "1");
        assert!(mounts_below(world.dir.path()).is_empty() && world.volumes.in_use().borrow().is_empty());

        let ready = world.volumes.set_up(&inline("u3", source)).await.unwrap();
        assert_eq!(
            fs::read_to_string(ready.volumes["v"].path.join("file")).unwrap(),
            "kept"
        );
        world.volumes.tear_down("u3").await.unwrap();
        world.end().await;
    });
}

#[test]
fn wrong_password_is_not_quoted_and_unknown_data_is_not_formatted() {
    isolated(async {
        let world = Fixture::new();
        let Some(lun) = target(&world) else { return };
        set_password(&world, "d3Jvbmc=");
        let error = world
            .volumes
            .set_up(&inline("u1", source()))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("authorization failure") && !error.contains("wrong"),
            "{error}"
        );
        world.volumes.tear_down("u1").await.unwrap();
        assert!(world.volumes.in_use().borrow().is_empty());

        set_password(&world, "cmlnaHQ=");
        lun.write_all_at(b"data", 8192).unwrap();
        let error = world
            .volumes
            .set_up(&inline("u2", source()))
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("only a blank LUN is formatted"), "{error}");
        let mut found = [0; 4];
        lun.read_exact_at(&mut found, 8192).unwrap();
        assert_eq!(&found, b"data");
        world.volumes.tear_down("u2").await.unwrap();
        world.end().await;
    });
}

#[test]
fn persistent_volume_waits_for_the_controller_and_leaves_the_session_of_the_host() {
    isolated(async {
        let world = Fixture::new();
        let Some(_lun) = target(&world) else { return };
        let node = ["-m", "node", "-p", "192.0.2.1:3260", "-T", IQN, "-I", "default"];
        run("iscsiadm", &["node.session.auth.password", "-v"], Path::new("right"));
        run("iscsiadm", &node, Path::new("--login"));
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": "c"},
            "spec": {"volumeName": "pv1", "volumeMode": "Block"}, "status": {"phase": "Bound"}});
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "spec": {"iscsi": source(), "volumeMode": "Block", "claimRef": {"uid": "c"}}});
        world.api.put("/api/v1/namespaces/ns/persistentvolumeclaims/c1", claim);
        world.api.put("/api/v1/persistentvolumes/pv1", volume);
        let mut user = json!(pod(
            "u1",
            json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c1"}}])
        ));
        user["spec"]["containers"][0] = json!({"name": "main", "volumeDevices": [{"name": "v", "devicePath": "/d"}]});
        let user: Pod = serde_json::from_value(user).unwrap();

        world.volumes.reported_in_use(&[UNIQUE.to_owned()]);
        let early = tokio::time::timeout(Duration::from_millis(300), world.volumes.set_up(&user)).await;
        assert!(early.is_err() && calls("-o show") == 0);
        let status = json!({"volumesAttached": [{"name": UNIQUE, "devicePath": ""}]});
        world.api.put(
            "/api/v1/nodes/n1",
            json!({"apiVersion": "v1", "kind": "Node", "status": status}),
        );
        let ready = world.volumes.set_up(&user).await.unwrap();
        assert!(ready.volumes["v"].is_device && ready.volumes["v"].path == Path::new("/dev/sdz"));
        world.volumes.tear_down("u1").await.unwrap();
        assert_eq!([calls("--login"), calls("--logout")], [1, 0]);
        assert_eq!(fs::read_to_string("/sys/block/sdz/device/delete").unwrap(), "");
        assert!(world.volumes.in_use().borrow().is_empty());
        world.end().await;
    });
}

#[test]
fn other_description_of_a_used_lun_is_refused_until_it_is_free() {
    isolated(async {
        let world = Fixture::new();
        let Some(_lun) = target(&world) else { return };
        world.volumes.set_up(&inline("u1", source())).await.unwrap();
        let mut other = source();
        other["initiatorName"] = json!("iqn.2020-01.com.example:node");
        let other = inline("u2", other);
        let passwords = calls("auth.password");
        let error = world.volumes.set_up(&other).await.unwrap_err().to_string();
        assert!(error.contains("the same values"), "{error}");
        assert_eq!(calls("auth.password"), passwords);
        world.volumes.tear_down("u1").await.unwrap();
        world.volumes.set_up(&other).await.unwrap();
        world.volumes.tear_down("u2").await.unwrap();
        world.end().await;
    });
}

#[test]
fn writer_is_refused_until_the_readers_that_came_first_are_gone() {
    isolated(async {
        let world = Fixture::new();
        let Some(_lun) = target(&world) else { return };
        run("mkfs.ext4", &["-q"], Path::new("/dev/sdz"));
        let mut read_only = source();
        read_only["readOnly"] = json!(true);
        world.volumes.set_up(&inline("u1", read_only)).await.unwrap();
        let writer = inline("u2", source());
        let error = world.volumes.set_up(&writer).await.unwrap_err().to_string();
        assert!(error.contains("is mounted read-only"), "{error}");
        world.volumes.tear_down("u1").await.unwrap();
        let ready = world.volumes.set_up(&writer).await.unwrap();
        fs::write(ready.volumes["v"].path.join("file"), "").unwrap();
        world.volumes.tear_down("u2").await.unwrap();
        world.end().await;
    });
}

#[test]
fn dead_target_does_not_hold_up_the_teardown_of_another() {
    isolated(async {
        let world = Fixture::new();
        let Some(_lun) = target(&world) else { return };
        world.volumes.set_up(&inline("u1", source())).await.unwrap();
        let mut dead = source();
        dead["iqn"] = json!("iqn.2020-01.com.example:dead");
        let stuck = inline("u2", dead);
        let releasing = async {
            let limit = Duration::from_secs(20);
            let logging_in = Wait::new("the second login", limit).until_true(|| calls("--login") >= 2);
            logging_in.await.unwrap();
            let torn_down = tokio::time::timeout(limit, world.volumes.tear_down("u1")).await;
            fs::write(Path::new(MOCKS).join("released"), "").unwrap();
            torn_down
        };
        let (set_up, torn_down) = tokio::join!(world.volumes.set_up(&stuck), releasing);
        assert!(set_up.is_err() && matches!(torn_down, Ok(Ok(_))));
        assert_eq!(calls("--logout"), 1);
        world.volumes.tear_down("u2").await.unwrap();
        world.end().await;
    });
}
