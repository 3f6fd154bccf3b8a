//! Tests of CSI volumes, from driver registration to the last pod's teardown.

use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::time::Duration;

use engenho_mounts::testing::{Driver, NAME};
use serde_json::{Value, json};

use crate::it::{Fixture, isolated, mounts_below, pod, until};

const CSI_NODE: &str = "/apis/storage.k8s.io/v1/csinodes/n1";
const CLAIM: &str = "/api/v1/namespaces/ns/persistentvolumeclaims/c1";

/// Returns the VolumeAttachment name: the SHA-256 of the volume handle, driver name and node name.
fn attachment_of(handle: &str) -> String {
    let text = format!("{handle}{NAME}n1");
    let digest = <sha2::Sha256 as sha2::Digest>::digest(text);
    format!("csi-{}", data_encoding::HEXLOWER.encode(&digest))
}

/// Returns a fixture with a registered driver and a PVC whose volume handle is `h1`.
async fn world(mode: &str) -> (Fixture, Driver) {
    let world = Fixture::new();
    let data = world.path("driver");
    fs::create_dir(&data).unwrap();
    let about = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver",
        "spec": {"podInfoOnMount": true, "volumeLifecycleModes": ["Persistent", "Ephemeral"]}});
    world
        .api
        .put(&format!("/apis/storage.k8s.io/v1/csidrivers/{NAME}"), about);
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": "c"},
        "spec": {"volumeName": "pv1"}, "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
    world.api.put(CLAIM, claim);
    let csi = json!({"driver": NAME, "volumeHandle": "h1"});
    let spec = json!({"csi": csi, "claimRef": {"uid": "c"}, "capacity": {"storage": "2Gi"}, "volumeMode": mode,
        "accessModes": ["ReadWriteOnce"]});
    world.api.put(
        "/api/v1/persistentvolumes/pv1",
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": spec}),
    );
    let driver = Driver::start(&data, &world.path("agent/plugins_registry"));
    let drivers = || world.api.get(CSI_NODE).map(|node| node["spec"]["drivers"].clone());
    until("the driver to be registered", || {
        driver.calls.lock().iter().any(|call| call.starts_with("registered"))
    })
    .await;
    let expected = json!([{"name": NAME, "nodeID": "node-of-driver", "topologyKeys": [format!("{NAME}/zone")],
        "allocatable": {"count": 7}}]);
    assert_eq!(drivers(), Some(expected));
    let node = world.api.get("/api/v1/nodes/n1").unwrap();
    assert_eq!(node["metadata"]["labels"][format!("{NAME}/zone")], "a");
    let ids = json!({NAME: "node-of-driver"}).to_string();
    assert_eq!(
        node["metadata"]["annotations"]["csi.volume.kubernetes.io/nodeid"],
        ids.as_str()
    );
    assert_eq!(driver.calls.lock().drain(..).collect::<Vec<_>>(), ["registered true "]);
    (world, driver)
}

/// Acts as the attach/detach controller: attaches the volume that the node reports in use.
async fn attach(world: &Fixture) {
    let mut in_use = world.volumes.in_use();
    let names = in_use.wait_for(|names| !names.is_empty()).await.unwrap().clone();
    assert_eq!(names, [format!("kubernetes.io/csi/{NAME}^h1")]);
    world.volumes.reported_in_use(&names);
    tokio::time::sleep(Duration::from_millis(50)).await;
    let path = format!("/apis/storage.k8s.io/v1/volumeattachments/{}", attachment_of("h1"));
    let attached = json!({"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment",
        "spec": {"attacher": NAME, "nodeName": "n1", "source": {}},
        "status": {"attached": true, "attachmentMetadata": {"device": "sdx"}}});
    world.api.put(&path, attached);
}

fn claimed() -> Value {
    json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c1"}}])
}

#[test]
fn a_volume_is_staged_once_and_published_for_each_pod() {
    isolated(async {
        let (world, driver) = world("Filesystem").await;
        let calls = || driver.calls.lock().drain(..).collect::<Vec<_>>();
        let first = pod("u1", claimed());
        let (ready, ()) = tokio::join!(world.volumes.set_up(&first), attach(&world));
        let path = ready.unwrap().volumes["v"].path.clone();
        assert!(
            path.ends_with("pods/u1/volumes/kubernetes.io~csi/pv1/mount"),
            "{path:?}"
        );
        assert_eq!(fs::read_to_string(path.join("pod")).unwrap(), "pod-u1");
        assert_eq!(calls(), ["stage h1", "publish h1", "expand h1 to 2147483648"]);
        assert_eq!(world.api.get(CLAIM).unwrap()["status"]["capacity"]["storage"], "2Gi");
        let stats = world.volumes.stats("u1").await;
        assert_eq!((stats[0].used_bytes, stats[0].claim.as_deref()), (Some(4), Some("c1")));

        let second = world.volumes.set_up(&pod("u2", claimed())).await.unwrap();
        fs::write(path.join("shared"), "x").unwrap();
        assert!(second.volumes["v"].path.join("shared").exists());
        assert_eq!(calls(), ["stage h1", "publish h1"]);

        // After a restart, teardown relies only on the state on disk.
        let world = world.restarted().await;
        until("the driver to be registered again", || !driver.calls.lock().is_empty()).await;
        calls();
        assert_eq!(world.volumes.in_use().borrow().len(), 1);
        world.volumes.tear_down("u1").await.unwrap();
        assert_eq!(calls(), ["unpublish h1"]);
        world.volumes.tear_down("u2").await.unwrap();
        assert_eq!(calls(), ["unpublish h1", "unstage h1"]);
        assert!(world.volumes.in_use().borrow().is_empty());
        assert!(mounts_below(world.dir.path()).is_empty());
        assert!(world.path("driver/h1/shared").exists(), "the data outlives the pods");
        drop(driver);
        let drivers = || world.api.get(CSI_NODE).unwrap()["spec"]["drivers"].clone();
        until("the driver to be gone", || drivers() == json!([])).await;
        world.end().await;
    });
}

#[test]
fn driver_for_the_kubelet_directory_of_k0s_registers() {
    isolated(async {
        let world = Fixture::new();
        let theirs = std::path::Path::new("/var/lib/k0s/kubelet/plugins/d");
        let volumes = json!([{"name": "v", "hostPath": {"path": theirs, "type": "DirectoryOrCreate"}}]);
        let ready = world.volumes.set_up(&pod("u1", volumes)).await.unwrap();
        let dir = &ready.volumes["v"].path;
        assert_eq!(*dir, world.path("agent/plugins/d"));
        let driver = Driver::announcing(dir, &world.path("agent/plugins_registry"), &theirs.join("csi.sock"));
        until("the driver's registration", || !driver.calls.lock().is_empty()).await;
        assert_eq!(*driver.calls.lock(), ["registered true "]);
        world.end().await;
    });
}

#[test]
fn fs_group_is_applied_once_to_each_mount() {
    isolated(async {
        let (mut world, driver) = world("Filesystem").await;
        let mut inline = json!(pod(
            "u1",
            json!([{"name": "v", "csi": {"driver": NAME, "fsType": "ext4"}}])
        ));
        inline["spec"]["securityContext"] = json!({"fsGroup": 123});
        let applies = async |world: &Fixture, pod: &Value| {
            let ready = world
                .volumes
                .set_up(&serde_json::from_value(pod.clone()).unwrap())
                .await;
            let path = ready.unwrap().volumes["v"].path.clone();
            let mode = path.metadata().unwrap().permissions().mode();
            fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
            mode & 0o2000 != 0
        };
        assert!(applies(&world, &inline).await);
        let users = [("u1", NAME), ("u1", "other"), ("u2", NAME)];
        assert_eq!(
            users.map(|(uid, name)| world.volumes.pod_uses_driver(uid, name)),
            [true, false, false]
        );
        for is_of_older_release in [false, true] {
            if is_of_older_release {
                fs::remove_dir_all(world.path("agent/pods/u1/plugins")).unwrap();
                inline["status"] = json!({"containerStatuses": [{"containerID": "engenho://1"}]});
            }
            driver.calls.lock().clear();
            world = world.restarted().await;
            until("the driver to be registered again", || !driver.calls.lock().is_empty()).await;
            assert!(!applies(&world, &inline).await);
        }
        world.volumes.release_driver("u1", NAME).await.unwrap();
        assert!(applies(&world, &inline).await);
        world.volumes.tear_down("u1").await.unwrap();
        world.end().await;
    });
}

#[test]
fn read_write_once_pod_volume_is_published_to_one_pod_at_a_time() {
    isolated(async {
        let (world, _driver) = world("Filesystem").await;
        let path = "/api/v1/persistentvolumes/pv1";
        let mut volume = world.api.get(path).unwrap();
        volume["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
        world.api.put(path, volume);
        let (first, second) = (pod("u1", claimed()), pod("u2", claimed()));
        let (ready, ()) = tokio::join!(world.volumes.set_up(&first), attach(&world));
        ready.unwrap();
        let error = world.volumes.set_up(&second).await.unwrap_err().to_string();
        assert!(error.contains("already in use by another pod"), "{error}");
        world.volumes.tear_down("u1").await.unwrap();
        world.volumes.set_up(&second).await.unwrap();
        world.volumes.tear_down("u2").await.unwrap();
        world.end().await;
    });
}

#[test]
fn inline_ephemeral_volume_is_published_without_staging() {
    isolated(async {
        let (world, driver) = world("Filesystem").await;
        let inline = pod(
            "u1",
            json!([{"name": "v", "csi": {"driver": NAME}}, {"name": "w", "csi": {"driver": "none"}}]),
        );
        let error = world.volumes.set_up(&inline).await.unwrap_err();
        let missing = "MountVolume.SetUp failed for volume \"w\" : driver name none not found in the list of registered CSI \
            drivers";
        assert_eq!(error.to_string(), missing);
        let inline = pod("u1", json!([{"name": "v", "csi": {"driver": NAME}}]));
        let ready = world.volumes.set_up(&inline).await.unwrap();
        assert_eq!(
            fs::read_to_string(ready.volumes["v"].path.join("pod")).unwrap(),
            "pod-u1"
        );
        world.volumes.tear_down("u1").await.unwrap();
        let calls: Vec<String> = driver
            .calls
            .lock()
            .iter()
            .map(|call| call.split(' ').next().unwrap().to_owned())
            .collect();
        assert_eq!(calls, ["publish", "unpublish"]);
        assert!(mounts_below(world.dir.path()).is_empty());
        world.end().await;
    });
}

#[test]
fn block_volume_is_published_as_a_device() {
    isolated(async {
        let (world, driver) = world("Block").await;
        let mut pod = pod("u1", claimed());
        let container = &mut pod.spec.as_mut().unwrap().containers[0];
        container.volume_mounts = None;
        container.volume_devices =
            Some(serde_json::from_value(json!([{"name": "v", "devicePath": "/dev/x"}])).unwrap());
        let (ready, ()) = tokio::join!(world.volumes.set_up(&pod), attach(&world));
        let ready = ready.unwrap();
        let device = &ready.volumes["v"];
        assert!(device.is_device && fs::metadata(&device.path).unwrap().file_type().is_block_device());
        let link = world
            .path("agent/pods/u1/volumeDevices/kubernetes.io~csi/pv1")
            .canonicalize()
            .unwrap();
        assert_eq!(link, device.path);
        world.volumes.tear_down("u1").await.unwrap();
        assert_eq!(driver.calls.lock().last().unwrap(), "unstage h1");
        assert!(mounts_below(world.dir.path()).is_empty());
        assert!(!device.path.exists());
        world.end().await;
    });
}

#[test]
fn attach_limit_is_updated_periodically() {
    isolated(async {
        let (world, _driver) = world("Filesystem").await;
        let path = format!("/apis/storage.k8s.io/v1/csidrivers/{NAME}");
        let mut about = world.api.get(&path).unwrap();
        about["spec"]["nodeAllocatableUpdatePeriodSeconds"] = json!(1);
        world.api.put(&path, about);
        let mut node = world.api.get(CSI_NODE).unwrap();
        node["spec"]["drivers"][0]["allocatable"]["count"] = json!(1);
        world.api.put(CSI_NODE, node);
        let updating = tokio::spawn(world.volumes.clone().update_attach_limits());
        until("the driver's limit", || {
            world.api.get(CSI_NODE).unwrap()["spec"]["drivers"][0]["allocatable"]["count"] == 7
        })
        .await;
        updating.abort();
        world.end().await;
    });
}
