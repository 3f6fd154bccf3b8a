//! Tests of emptyDir, hostPath, subPath, and local volumes.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use engenho_mounts::{SubPath, VolumeError};
use serde_json::json;

use crate::it::{Fixture, isolated, mounts_below, pod};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn empty_dirs_start_empty_and_are_removed_with_the_pod() {
    isolated(async {
        let world = Fixture::new();
        let host = world.path("host");
        let mut pod = pod(
            "u1",
            json!([
                {"name": "disk", "emptyDir": {}},
                {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
                {"name": "host", "hostPath": {"path": host, "type": "DirectoryOrCreate"}},
            ]),
        );
        pod.spec.as_mut().unwrap().security_context = Some(serde_json::from_value(json!({"fsGroup": 4321})).unwrap());
        let ready = world.volumes.set_up(&pod).await.unwrap();
        let disk = &ready.volumes["disk"].path;
        assert!(
            disk.ends_with("agent/pods/u1/volumes/kubernetes.io~empty-dir/disk"),
            "{disk:?}"
        );
        assert_eq!((mode(disk), fs::metadata(disk).unwrap().gid()), (0o2777, 4321));
        let memory = &ready.volumes["memory"].path;
        fs::write(memory.join("fits"), vec![0; 1 << 19]).unwrap();
        fs::write(memory.join("is-too-much"), vec![0; 1 << 20]).unwrap_err();
        assert_eq!(ready.volumes["host"].path, host);

        fs::write(disk.join("file"), "kept").unwrap();
        fs::write(host.join("file"), "the machine's").unwrap();
        let stats = world.volumes.stats("u1").await;
        let of = |name: &str| stats.iter().find(|stats| stats.name == name).unwrap();
        assert_eq!(
            (of("disk").inodes_used, of("disk").is_ephemeral_storage),
            (Some(2), true)
        );
        assert_eq!(of("memory").capacity_bytes, Some(1 << 20));

        let (disk, memory) = (disk.clone(), memory.clone());
        let world = world.restarted().await;
        world.volumes.set_up(&pod).await.unwrap();
        assert_eq!(fs::read_to_string(disk.join("file")).unwrap(), "kept");
        assert!(memory.join("fits").exists());

        let world = world.restarted().await;
        assert_eq!(world.volumes.pods_on_disk().await.unwrap(), ["u1"]);
        world.volumes.tear_down("u1").await.unwrap();
        world.volumes.tear_down("u1").await.unwrap();
        assert!(mounts_below(world.dir.path()).is_empty());
        assert!(!disk.exists() && host.join("file").exists());
        world.volumes.remove_pod_dir("u1").await.unwrap();
        assert!(world.volumes.pods_on_disk().await.unwrap().is_empty());
        world.end().await;
    });
}

#[test]
fn sub_path_cannot_escape_the_volume() {
    isolated(async {
        let world = Fixture::new();
        let ready = world
            .volumes
            .set_up(&pod("u1", json!([{"name": "v", "emptyDir": {}}])))
            .await
            .unwrap();
        let volume = &ready.volumes["v"];
        let part = async |path: &str, mount_index: usize| {
            let mount = SubPath {
                container: "main",
                mount_index,
                path,
            };
            world.volumes.sub_path("u1", volume, mount).await
        };
        let made = part("a/b", 0).await.unwrap();
        assert!(made.ends_with("pods/u1/volume-subpaths/v/main/0"), "{made:?}");
        assert_eq!(mode(&made), 0o777);
        fs::write(made.join("file"), "x").unwrap();
        assert!(volume.path.join("a/b/file").exists());
        assert_eq!(part("a/b", 0).await.unwrap(), made);

        let secret = world.path("secret");
        fs::create_dir(&secret).unwrap();
        symlink(&secret, volume.path.join("absolute")).unwrap();
        symlink("../../../../../../../../etc", volume.path.join("up")).unwrap();
        symlink("a/../a", volume.path.join("within")).unwrap();
        for path in ["absolute", "absolute/new", "up", "up/new", "/etc", "../x", "a/../../x"] {
            let error = part(path, 1).await.unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
        assert_eq!(fs::read_dir(&secret).unwrap().count(), 0);
        assert!(part("within/b", 1).await.unwrap().join("file").exists());

        // A container restart resolves the subPath again.
        fs::remove_dir_all(volume.path.join("a")).unwrap();
        fs::write(volume.path.join("a"), "a file by now").unwrap();
        assert_eq!(
            fs::read_to_string(part("a", 0).await.unwrap()).unwrap(),
            "a file by now"
        );
        world.volumes.tear_down("u1").await.unwrap();
        assert!(mounts_below(world.dir.path()).is_empty());
        world.end().await;
    });
}

#[test]
fn local_volume_data_outlives_the_pod() {
    isolated(async {
        let world = Fixture::new();
        let data = world.path("data");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "precious").unwrap();
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": "c"},
            "spec": {"volumeName": "pv1"}, "status": {"phase": "Bound"}});
        let pod = pod(
            "u1",
            json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c1"}}]),
        );
        let error = world.volumes.set_up(&pod).await.unwrap_err().to_string();
        let missing =
            "error processing PVC ns/c1: failed to fetch PVC from API server: persistentvolumeclaims \"c1\" not found";
        assert!(error.ends_with(missing), "{error}");
        world.api.put("/api/v1/namespaces/ns/persistentvolumeclaims/c1", claim);
        let spec = json!({"local": {"path": data}, "claimRef": {"uid": "c"}});
        world.api.put(
            "/api/v1/persistentvolumes/pv1",
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": spec}),
        );
        let ready = world.volumes.set_up(&pod).await.unwrap();
        let path = ready.volumes["v"].path.clone();
        assert!(path.ends_with("volumes/kubernetes.io~local-volume/pv1"), "{path:?}");
        fs::write(path.join("new"), "also").unwrap();

        let open = fs::File::open(path.join("file")).unwrap();
        world
            .volumes
            .tear_down("u1")
            .await
            .expect_err("the volume is still mounted");
        let refused = world.volumes.remove_pod_dir("u1").await.unwrap_err();
        assert!(matches!(refused, VolumeError::Mounted { .. }), "{refused}");
        assert!(data.join("file").exists());
        drop(open);
        world.volumes.tear_down("u1").await.unwrap();
        assert!(!path.exists());
        assert_eq!(fs::read_dir(&data).unwrap().count(), 2);
        world.end().await;
    });
}

#[test]
fn fs_group_is_not_applied_again_to_a_local_volume_in_use() {
    isolated(async {
        let world = Fixture::new();
        let data = world.path("data");
        fs::create_dir(&data).unwrap();
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": "c"},
            "spec": {"volumeName": "pv1"}, "status": {"phase": "Bound"}});
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "spec": {"local": {"path": data}, "claimRef": {"uid": "c"}}});
        world.api.put("/api/v1/namespaces/ns/persistentvolumeclaims/c1", claim);
        world.api.put("/api/v1/persistentvolumes/pv1", volume);
        let applies = async |world: &Fixture, uid: &str, container_id: &str| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c1"}}]);
            let mut pod = json!(pod(uid, volumes));
            pod["spec"]["securityContext"] = json!({"fsGroup": 123});
            pod["status"] = json!({"containerStatuses": [{"containerID": container_id}]});
            fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
            world
                .volumes
                .set_up(&serde_json::from_value(pod).unwrap())
                .await
                .unwrap();
            mode(&data) != 0o700
        };
        assert!(!applies(&world, "of-an-older-release", "engenho://1").await);
        world.volumes.tear_down("of-an-older-release").await.unwrap();
        assert!(applies(&world, "first", "").await);
        let world = world.restarted().await;
        for uid in ["first", "second"] {
            assert!(!applies(&world, uid, "").await, "{uid}");
        }
        for uid in ["first", "second"] {
            world.volumes.tear_down(uid).await.unwrap();
        }
        world.end().await;
    });
}

#[test]
fn new_sub_path_has_the_mode_of_its_volume() {
    isolated(async {
        let world = Fixture::new();
        let mut pod = pod("u1", json!([{"name": "v", "emptyDir": {"medium": "Memory"}}]));
        pod.spec.as_mut().unwrap().security_context = Some(serde_json::from_value(json!({"fsGroup": 123})).unwrap());
        let ready = world.volumes.set_up(&pod).await.unwrap();
        let mount = SubPath {
            container: "main",
            mount_index: 0,
            path: "new",
        };
        let made = world.volumes.sub_path("u1", &ready.volumes["v"], mount).await.unwrap();
        assert_eq!((mode(&made), fs::metadata(&made).unwrap().gid()), (0o3777, 123));
        world.volumes.tear_down("u1").await.unwrap();
        world.end().await;
    });
}
