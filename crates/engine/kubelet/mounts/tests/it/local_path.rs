//! Tests of local-path volumes: creation, lost data, orphans and reclaiming.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use engenho_mounts::local_path::{Inventory, Restorer, VolumeState};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use crate::it::{Fixture, isolated, mounts_below, pod, run, until};

fn name(number: u8) -> String {
    format!("pvc-{number:08}-0000-0000-0000-000000000000")
}

fn api_path(number: u8) -> String {
    format!("/api/v1/persistentvolumes/{}", name(number))
}

impl Fixture {
    fn directory(&self, number: u8) -> PathBuf {
        self.path("volumes").join(name(number))
    }

    /// Stores a bound claim and its volume, and returns a pod that uses them.
    fn provision(&self, number: u8, policy: &str, directory: &str) -> Pod {
        let (name, claim_name) = (name(number), format!("c{number}"));
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": name},
            "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
        self.api.put(
            &format!("/api/v1/namespaces/ns/persistentvolumeclaims/{claim_name}"),
            claim,
        );
        let spec = json!({"hostPath": {"path": self.directory(number), "type": "DirectoryOrCreate"},
            "claimRef": {"uid": name, "namespace": "ns", "name": claim_name}, "persistentVolumeReclaimPolicy": policy});
        let annotations = json!({"pv.kubernetes.io/provisioned-by": "engenho.io/local-path",
            "engenho.io/local-path-directory": directory});
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": spec,
            "metadata": {"annotations": annotations}, "status": {"phase": "Bound"}});
        self.api.put(&api_path(number), volume);
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim_name}}]);
        pod(&format!("u{number}"), volumes)
    }

    /// Provisions a volume and writes to it.
    async fn fill(&self, number: u8, policy: &str) -> Pod {
        let pod = self.provision(number, policy, "pending");
        let ready = self.volumes.set_up(&pod).await.unwrap();
        assert_eq!(ready.volumes["v"].path, self.directory(number));
        fs::write(self.directory(number).join("file"), "data").unwrap();
        pod
    }

    fn release_and_delete(&self, number: u8) {
        let mut volume = self.api.get(&api_path(number)).unwrap();
        volume["status"]["phase"] = "Released".into();
        self.api.put(&api_path(number), volume);
        self.api.delete(&api_path(number));
    }

    fn inventory(&self) -> Inventory {
        Inventory::new(&self.path("agent"), &self.path("saved"))
    }

    /// Pins a volume to a host, in a cluster whose only Node is `n1`.
    fn restorer(&self, number: u8, host: &str) -> Restorer {
        let key = "kubernetes.io/hostname";
        let node = self
            .api
            .put("/api/v1/nodes/n1", json!({"metadata": {"labels": {key: "n1"}}}));
        self.api.put(
            "/api/v1/nodes",
            json!({"apiVersion": "v1", "kind": "NodeList", "items": [node]}),
        );
        let mut volume = self.api.get(&api_path(number)).unwrap();
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [host]}]});
        volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
        self.api.put(&api_path(number), volume);
        Restorer::on_node(self.inventory(), self.api.client(), "n1")
    }

    /// Plays the leader for the VolumeSwitch of a volume.
    async fn lead_switch(&self, number: u8) {
        let path = format!("/apis/storage.engenho.io/v1alpha1/volumeswitches/{}", name(number));
        let enter = |phase: &str| {
            let mut switch = self.api.get(&path).unwrap();
            switch["status"]["phase"] = phase.into();
            self.api.put(&path, switch);
        };
        let new = || self.api.get(&path).unwrap()["spec"]["commit"]["new"]["persistentVolume"].take();
        until("the switch", || self.api.get(&path).is_some()).await;
        enter("Copying");
        until("its commit", || !new().is_null()).await;
        self.api.put(&api_path(number), new());
        enter("Succeeded");
    }

    async fn until_warnings(&self, count: usize) -> Vec<String> {
        until("the warnings", || self.warnings.borrow().len() == count).await;
        self.warnings.borrow().clone()
    }
}

#[test]
fn only_a_released_volume_with_policy_delete_loses_its_data() {
    isolated(async {
        let world = Fixture::new();
        for (number, policy) in [(1, "Delete"), (2, "Retain"), (3, "Delete")] {
            world.fill(number, policy).await;
        }
        assert_eq!(
            fs::metadata(world.directory(1)).unwrap().permissions().mode() & 0o777,
            0o777
        );
        until("the volumes to be watched", || world.api.watches() == 3).await;
        world.release_and_delete(1);
        world.release_and_delete(2);
        world.api.delete(&api_path(3));
        until("the data to be deleted", || !world.directory(1).exists()).await;
        let warnings = world.until_warnings(2).await;
        assert!(warnings[1].contains("of claim ns/c3"), "{warnings:?}");
        assert!(world.directory(2).join("file").exists() && world.directory(3).join("file").exists());

        // One orphan is bound again, and the other is deleted by the operator.
        world.provision(3, "Delete", "created");
        world.until_warnings(1).await;
        let listed = world.inventory().list(&[]);
        let states: Vec<_> = listed.iter().map(|volume| volume.state).collect();
        assert_eq!(states, [VolumeState::Orphaned, VolumeState::Present]);
        let user = world.path("user");
        fs::create_dir(&user).unwrap();
        run("mount", &["--bind", world.directory(2).to_str().unwrap()], &user);
        world.inventory().delete(&listed[0]).expect_err("it is mounted");
        run("umount", &[], &user);
        world.inventory().delete(&listed[0]).unwrap();
        world.until_warnings(0).await;
        until("its watch to stop", || world.api.watches() == 1).await;
        assert!(!world.directory(2).exists() && world.directory(3).join("file").exists());
        world.end().await;
    });
}

#[test]
fn directory_without_a_record_or_a_volume_is_kept_and_reported() {
    isolated(async {
        let world = Fixture::new();
        fs::create_dir_all(world.directory(11)).unwrap();
        fs::create_dir_all(world.path("volumes/lost+found")).unwrap();
        let world = world.restarted().await;
        let warnings = world.until_warnings(1).await;
        assert!(warnings[0].contains(&name(11)), "{warnings:?}");
        assert!(world.directory(11).exists());
        world.end().await;
    });
}

#[test]
fn pod_waits_while_the_data_of_its_volume_is_missing() {
    isolated(async {
        let world = Fixture::new();
        let pod = world.fill(21, "Delete").await;
        world.volumes.check_data("u21").await.unwrap();
        fs::rename(world.path("volumes"), world.path("aside")).unwrap();
        world.volumes.check_data("u21").await.expect_err("a container restart");

        // The node's record is enough, even if the PV still counts as new.
        let world = world.restarted().await;
        let error = world.volumes.set_up(&pod).await.unwrap_err().to_string();
        assert!(error.contains("move the directory back"), "{error}");
        assert!(world.until_warnings(1).await[0].contains("is missing"));
        // So is the PV's annotation, on a node without records.
        let other = world.provision(22, "Delete", "created");
        world.volumes.set_up(&other).await.unwrap_err();
        assert!(!world.path("volumes").exists());

        fs::rename(world.path("aside"), world.path("volumes")).unwrap();
        let ready = world.volumes.set_up(&pod).await.unwrap();
        assert!(ready.volumes["v"].path.join("file").exists());
        world.end().await;
    });
}

#[test]
fn no_directory_is_created_below_an_unmounted_disk() {
    isolated(async {
        let world = Fixture::new();
        let (disk, root) = (world.path("disk"), world.path("volumes"));
        fs::create_dir(&disk).unwrap();
        fs::create_dir(&root).unwrap();
        let mount = || run("mount", &["--bind", disk.to_str().unwrap()], &root);
        mount();
        let old = world.fill(31, "Delete").await;
        run("umount", &["--lazy"], &root);
        let world = world.restarted().await;
        let new = world.provision(32, "Delete", "pending");
        world.volumes.set_up(&old).await.unwrap_err();
        let error = world.volumes.set_up(&new).await.unwrap_err().to_string();
        assert!(error.contains("which is not mounted"), "{error}");
        assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
        mount();
        world.volumes.set_up(&old).await.unwrap();
        world.volumes.set_up(&new).await.unwrap();
        run("umount", &["--lazy"], &root);
        world.end().await;
    });
}

#[test]
fn saved_records_outlive_the_kubelet_root() {
    let dir = tempfile::tempdir().unwrap();
    let (kubelet, saved) = (dir.path().join("kubelet"), dir.path().join("saved"));
    let records = kubelet.join("plugins/engenho.io~local-path");
    fs::create_dir_all(&records).unwrap();
    fs::write(
        records.join("pvc-1.json"),
        r#"{"path":"/nonexistent/pvc-1","isDeleted":true}"#,
    )
    .unwrap();
    let inventory = Inventory::new(&kubelet, &saved);
    let before = inventory.list(&[]);
    assert_eq!(before[0].state, VolumeState::Missing);
    inventory.save().unwrap();
    fs::remove_dir_all(&kubelet).unwrap();
    assert_eq!(inventory.list(&[]), before);
    inventory.restore().unwrap();
    assert!(records.join("pvc-1.json").exists() && !saved.exists());
}

#[test]
fn volume_of_type_local_is_published_protected_and_reclaimed() {
    isolated(async {
        let world = Fixture::new();
        let (mut pod, directory) = (world.provision(41, "Delete", "pending"), world.directory(41));
        pod.spec
            .as_mut()
            .unwrap()
            .security_context
            .get_or_insert_default()
            .fs_group = Some(7);
        let mut volume = world.api.get(&api_path(41)).unwrap();
        volume["spec"].as_object_mut().unwrap().remove("hostPath");
        volume["spec"]["local"] = json!({"path": directory});
        world.api.put(&api_path(41), volume);
        world.volumes.set_up(&pod).await.unwrap();
        assert_eq!(fs::metadata(&directory).unwrap().gid(), 7);
        let published = world
            .path("agent/pods/u41/volumes/kubernetes.io~local-volume")
            .join(name(41));
        fs::write(directory.join("old"), "data").unwrap();
        assert!(published.join("old").exists());

        fs::rename(&directory, world.path("aside")).unwrap();
        world.volumes.check_data("u41").await.expect_err("the data is missing");
        fs::create_dir_all(directory.join("new")).unwrap();
        world.volumes.check_data("u41").await.unwrap();
        assert!(published.join("new").exists());

        world.volumes.tear_down("u41").await.unwrap();
        assert!(mounts_below(&world.path("agent")).is_empty());
        assert!(directory.join("new").exists() && world.path("aside/old").exists());
        until("the volume to be watched", || world.api.watches() == 1).await;
        world.release_and_delete(41);
        until("the data to be deleted", || !directory.exists()).await;
        world.end().await;
    });
}

#[test]
fn restore_replaces_data_only_if_told_and_unused() {
    isolated(async {
        let world = Fixture::new();
        let pod = Box::new(world.fill(51, "Delete").await);
        let (restorer, file) = (world.restorer(51, "n1"), world.directory(51).join("file"));
        let refusal = async |replace: bool| restorer.begin("ns", "c51", replace).await.err().unwrap().to_string();
        assert!(refusal(true).await.contains("in use by pod u51"));
        world.volumes.tear_down("u51").await.unwrap();
        assert!(refusal(false).await.contains("already has data"));
        let restore = restorer.begin("ns", "c51", true).await.unwrap();
        assert!(refusal(true).await.contains("backed up or restored"));
        world.volumes.set_up(&pod).await.expect_err("it is locked");
        fs::write(restore.staging().join("file"), "restored").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "data");
        let kept = restore.commit().await.unwrap().unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "restored");
        let kept = world.inventory().recorded(&kept.metadata.name.unwrap()).unwrap();
        assert_eq!(fs::read_to_string(kept.path.join("file")).unwrap(), "data");
        assert_eq!(kept.claim.as_deref(), Some("ns/c51"));
        assert_eq!(fs::read_dir(world.path("volumes")).unwrap().count(), 2);
        world.volumes.set_up(&pod).await.unwrap();
        world.end().await;
    });
}

#[test]
fn pod_waits_while_its_volume_is_moved() {
    isolated(async {
        let world = Fixture::new();
        let pod = Box::new(world.provision(63, "Delete", "pending"));
        let free = world.api.get(&api_path(63)).unwrap();
        let mut held = free.clone();
        held["metadata"]["annotations"]["storage.engenho.io/moving"] = "true".into();
        world.api.put(&api_path(63), held);
        world.volumes.set_up(&pod).await.expect_err("it is held");
        world.api.put(&api_path(63), free);
        world.volumes.set_up(&pod).await.unwrap();
        world.end().await;
    });
}

#[test]
fn interrupted_restore_moves_a_volume_off_a_lost_node() {
    isolated(async {
        let world = Fixture::new();
        for (number, was_deleted) in [(61, false), (62, true)] {
            let pod = Box::new(world.provision(number, "Delete", "pending"));
            let (restorer, claim) = (world.restorer(number, "lost"), format!("c{number}"));
            drop(restorer.begin("ns", &claim, false).await.unwrap());
            world.volumes.set_up(&pod).await.expect_err("no empty directory");
            if was_deleted {
                let journal = world.path(&format!("agent/plugins/engenho.io~local-path/{}.moving", name(number)));
                let saved = json!({"version": 1, "persistentVolume": world.api.get(&api_path(number)).unwrap()});
                fs::write(journal, saved.to_string()).unwrap();
                world.api.delete(&api_path(number));
            }
            let restore = restorer.begin("ns", &claim, false).await.unwrap();
            fs::write(restore.staging().join("file"), "restored").unwrap();
            tokio::join!(Box::pin(restore.commit()), world.lead_switch(number))
                .0
                .unwrap();
            let volume = world.api.get(&api_path(number)).unwrap();
            assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Delete");
            assert!(volume["spec"]["nodeAffinity"].to_string().contains(r#"["n1"]"#));
            let ready = world.volumes.set_up(&pod).await.unwrap();
            assert!(ready.volumes["v"].path.join("file").exists());
        }
        world.end().await;
    });
}

#[test]
fn shared_volume_is_restored_only_on_its_file_system_and_without_pods_on_other_nodes() {
    isolated(async {
        let world = Fixture::new();
        let node_key = "engenho.io/local-path-shared-node";
        world.provision(71, "Delete", "created");
        let mut volume = world.api.get(&api_path(71)).unwrap();
        volume["metadata"]["annotations"]["engenho.io/local-path-shared"] = "true".into();
        volume["metadata"]["annotations"][node_key] = "n2".into();
        world.api.put(&api_path(71), volume);
        let set_pod = |phase: &str| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c71"}}]);
            let pod = json!({"metadata": {"name": "p"}, "status": {"phase": phase},
                "spec": {"nodeName": "n3", "containers": [], "volumes": volumes}});
            let list = json!({"apiVersion": "v1", "kind": "PodList", "items": [pod]});
            world.api.put("/api/v1/namespaces/ns/pods", list);
        };
        let restorer = Restorer::on_node(world.inventory(), world.api.client(), "n1");
        let refusal = async || restorer.begin("ns", "c71", true).await.err().unwrap().to_string();
        world.api.put("/api/v1/nodes/n2", json!({"metadata": {}}));
        assert!(refusal().await.contains("is on node n2"));
        world.api.delete("/api/v1/nodes/n2");
        assert!(refusal().await.contains("no network file system is mounted"));

        fs::create_dir_all(world.directory(71)).unwrap();
        set_pod("Running");
        assert!(refusal().await.contains("pod p on node n3"));
        set_pod("Succeeded");
        let overtaken = restorer.begin("ns", "c71", true).await.unwrap();
        set_pod("Pending");
        assert!(overtaken.commit().await.unwrap_err().to_string().contains("pod p"));

        set_pod("Failed");
        let restore = restorer.begin("ns", "c71", true).await.unwrap();
        fs::write(restore.staging().join("file"), "restored").unwrap();
        restore.commit().await.unwrap();
        assert!(world.directory(71).join("file").exists());
        let volume = world.api.get(&api_path(71)).unwrap();
        assert_eq!(volume["metadata"]["annotations"][node_key], "n1");
        assert!(volume["spec"]["nodeAffinity"].is_null());
        world.end().await;
    });
}
