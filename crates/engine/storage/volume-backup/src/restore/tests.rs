//! Adoptions and moves of directories against an API in memory, which is interrupted at each write in turn.
//!
//! Its leader acts at once. The crash simulation of engenho-provisioner has the real one.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use engenho_client::fake;
use parking_lot::Mutex;
use serde_json::Value;

use super::*;

const CLAIM: &str = "/api/v1/namespaces/shop/persistentvolumeclaims/data";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const SWITCHES: &str = "/apis/storage.engenho.io/v1alpha1/volumeswitches";

/// Objects by their paths.
#[derive(Default)]
struct Server {
    objects: BTreeMap<String, Value>,
    /// The number of writes until the connection is lost, after the last has taken effect.
    writes_left: Option<usize>,
}

fn merge(target: &mut Value, patch: Value) {
    match patch {
        Value::Object(fields) => fields
            .into_iter()
            .for_each(|(key, value)| merge(&mut target[key], value)),
        value => *target = value,
    }
}

impl Server {
    fn handle(&mut self, method: &str, path: &str, mut body: Value) -> Result<Value, u16> {
        if self.writes_left == Some(0) {
            return Err(500);
        }
        let reply = match method {
            // A dry run.
            "POST" if body["metadata"]["generateName"].is_string() => return Ok(body),
            "GET"
                if ["/nodes", "/pods", "volumes", "switches"]
                    .iter()
                    .any(|end| path.ends_with(end)) =>
            {
                let items = self.objects.iter().filter(|(key, _)| key.starts_with(path));
                return Ok(json!({"metadata": {}, "items": Vec::from_iter(items.map(|(_, object)| object))}));
            }
            "GET" => return self.objects.get(path).cloned().ok_or(404),
            "POST" if path.ends_with("/events") => return Ok(body),
            "POST" => {
                let key = format!("{path}/{}", body["metadata"]["name"].as_str().unwrap());
                body["metadata"]["uid"] = new_volume_name().into();
                assert!(self.objects.insert(key, body.clone()).is_none());
                body
            }
            "PATCH" => {
                let object = self.objects.get_mut(path).ok_or(404u16)?;
                merge(object, body);
                object.clone()
            }
            _ => {
                let removed = self.objects.remove(path).ok_or(404u16)?;
                if removed["status"]["phase"] == "Copying"
                    && let Some(copy) = removed["spec"]["copy"]["spec"]["hostPath"]["path"].as_str()
                {
                    let _ = fs::remove_dir_all(copy);
                }
                removed
            }
        };
        self.lead();
        self.bind();
        self.writes_left = self.writes_left.map(|left| left - 1);
        if self.writes_left == Some(0) {
            Err(500)
        } else {
            Ok(reply)
        }
    }

    /// Accepts each new VolumeSwitch, and carries out each committed one.
    fn lead(&mut self) {
        let mut committed = Vec::new();
        for (_, switch) in self.objects.iter_mut().filter(|(key, _)| key.starts_with(SWITCHES)) {
            let new = switch["spec"]["commit"]["new"].clone();
            if new.is_null() {
                switch["status"]["phase"] = "Copying".into();
            } else if switch["status"]["phase"] == "Copying" {
                switch["status"]["phase"] = "Succeeded".into();
                committed.push(new);
            }
        }
        for mut new in committed {
            let mut volume = new["persistentVolume"].take();
            let name = volume["metadata"]["name"].as_str().unwrap().to_owned();
            if new["claim"].is_object() {
                new["claim"]["metadata"]["uid"] = new_volume_name().into();
                new["claim"]["spec"]["volumeName"] = name.clone().into();
                self.objects.insert(CLAIM.to_owned(), new["claim"].take());
            }
            volume["metadata"]["uid"] = new_volume_name().into();
            volume["spec"]["claimRef"]["uid"] = self.objects[CLAIM]["metadata"]["uid"].clone();
            self.objects.insert(format!("{VOLUMES}/{name}"), volume);
        }
    }

    /// Sets the phases, and deletes the data of released volumes whose policy is Delete.
    fn bind(&mut self) {
        let uid = self.objects.get(CLAIM).map(|claim| claim["metadata"]["uid"].clone());
        self.objects.retain(|key, object| {
            if key.starts_with(SWITCHES) {
                return true;
            }
            let is_released = key.starts_with(VOLUMES) && uid.as_ref() != Some(&object["spec"]["claimRef"]["uid"]);
            object["status"] = json!({"phase": if is_released { "Released" } else { "Bound" }});
            let is_deleted = is_released && object["spec"]["persistentVolumeReclaimPolicy"] == "Delete";
            if is_deleted {
                fs::remove_dir_all(object["spec"]["hostPath"]["path"].as_str().unwrap()).unwrap();
            }
            !is_deleted
        });
    }
}

/// A node on which the claim `shop/data` has the volume `pvc-now`, and the orphan `pvc-before`.
struct World {
    home: tempfile::TempDir,
    server: Arc<Mutex<Server>>,
    local: LocalNode,
    claim: ClaimName,
}

impl World {
    async fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let server = Arc::<Mutex<Server>>::default();
        let shared = Arc::clone(&server);
        let client = fake::scripted(move |request| {
            let handled = shared
                .lock()
                .handle(request.method.as_str(), &request.path, request.body.clone());
            handled.map_or_else(fake::failure, |reply| (200, reply))
        });
        let inventory = Inventory::new(&home.path().join("kubelet"), &home.path().join("saved"));
        let local = LocalNode::with_client(client, "n1", home.path(), inventory);
        let class = |name: &str| {
            let class = json!({"metadata": {"name": name}, "provisioner": "engenho.io/local-path", "reclaimPolicy": "Delete",
                "parameters": {"nodePath": home.path().join(name)}});
            (format!("/apis/storage.k8s.io/v1/storageclasses/{name}"), class)
        };
        let node = json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "n1"}}});
        server.lock().objects = [class("first"), class("second"), ("/api/v1/nodes/n1".into(), node)].into();

        let claim: ClaimName = "shop/data".parse().unwrap();
        let object = new_claim(&claim, "first", "1Gi", "ReadWriteOnce", false).unwrap();
        let mut binding = local.binding(&claim, object).await.unwrap();
        binding.claim.labels_mut().insert("app".into(), "db".into());
        local.reserve(&mut binding, "pvc-now").await.unwrap();
        for name in ["pvc-before", "pvc-now"] {
            let path = home.path().join("first").join(name);
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join("rows"), name).unwrap();
            let volume = rebind::directory_volume(&binding, name, &path, &local.own_node().await.unwrap(), false);
            local.inventory.register(volume.as_ref().unwrap()).unwrap();
            if name == "pvc-now" {
                local.bind(&binding, volume.unwrap()).await.unwrap();
            }
        }
        Self {
            home,
            server,
            local,
            claim,
        }
    }

    fn directory(&self) -> PathBuf {
        let server = self.server.lock();
        let name = server.objects[CLAIM]["spec"]["volumeName"].as_str().unwrap();
        let volume = &server.objects[&format!("{VOLUMES}/{name}")];
        volume["spec"]["hostPath"]["path"].as_str().unwrap().into()
    }

    fn rows(&self) -> String {
        fs::read_to_string(self.directory().join("rows")).unwrap()
    }

    /// Returns the sorted content of every file `rows` on the machine.
    fn all_rows(&self) -> Vec<String> {
        let mut found = Vec::new();
        let visit = &mut |relative: &Path, _: &fs::Metadata| {
            found.extend(fs::read_to_string(self.home.path().join(relative).join("rows")));
            Ok(())
        };
        crate::tree::walk(self.home.path(), visit).unwrap();
        found.sort();
        found
    }

    /// Runs a command until it is interrupted, and then again. Returns false if it needed no more than `writes`.
    async fn interrupt(&self, writes: usize, command: impl AsyncFn() -> Result<Rebound>) -> bool {
        self.server.lock().writes_left = Some(writes);
        let _ = command().await;
        let is_interrupted = self.server.lock().writes_left == Some(0);
        self.server.lock().writes_left = None;
        // The lease of a switch ends, unless the next move ends it sooner.
        let is_kept =
            |key: &String, object: &mut Value| !key.starts_with(SWITCHES) || object["spec"]["operation"] == "Move";
        self.server.lock().objects.retain(is_kept);
        if is_interrupted {
            let repeated = command().await;
            assert!(
                repeated.is_ok() || self.rows() == "pvc-before",
                "{writes}: {repeated:?}"
            );
        }
        is_interrupted
    }
}

fn second_class() -> Destination {
    Destination {
        class: Some("second".into()),
        ..Destination::default()
    }
}

#[tokio::test(start_paused = true)]
async fn adoption_keeps_both_directories_wherever_it_is_interrupted() {
    for writes in 1.. {
        let world = Box::pin(World::new()).await;
        let adopt = async |may_replace| Box::pin(world.local.adopt("pvc-before", None, None, may_replace)).await;
        assert!(adopt(false).await.unwrap_err().to_string().contains("pass --yes"));
        let is_interrupted = Box::pin(world.interrupt(writes, async || adopt(true).await)).await;
        assert_eq!(world.rows(), "pvc-before");
        assert_eq!(world.all_rows(), ["pvc-before", "pvc-now"]);
        let mut kept = world.local.inventory.list(&[]);
        kept.retain(|volume| volume.name != "pvc-now");
        Box::pin(world.local.adopt(&kept[0].name, None, None, true))
            .await
            .unwrap();
        assert_eq!(world.rows(), "pvc-now");
        if !is_interrupted {
            return assert!(writes > 3);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn move_leaves_one_copy_wherever_it_is_interrupted() {
    for writes in 1.. {
        let world = Box::pin(World::new()).await;
        let to = second_class();
        let former_uid = world.server.lock().objects[CLAIM]["metadata"]["uid"].clone();
        let command = async || Box::pin(world.local.move_claim(&world.claim, &to)).await;
        let is_interrupted = Box::pin(world.interrupt(writes, command)).await;
        assert!(
            world.directory().starts_with(world.home.path().join("second")),
            "{writes}"
        );
        assert_eq!(world.rows(), "pvc-now");
        assert_eq!(world.all_rows(), ["pvc-before", "pvc-now"], "{writes}");
        assert_eq!(world.server.lock().objects[CLAIM]["metadata"]["labels"]["app"], "db");
        let repeated = command().await.unwrap();
        assert!(!repeated.changed);
        let volume = world
            .local
            .get::<PersistentVolume>(&repeated.volume)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(
            json!(engenho_volume_api::former_claims(&volume)),
            json!([former_uid]),
            "{writes}"
        );
        if !is_interrupted {
            return assert!(writes > 4);
        }
    }
}

#[tokio::test]
async fn move_that_an_earlier_release_left_without_a_claim_is_named_and_finished() {
    for has_new_objects in [false, true] {
        let world = Box::pin(World::new()).await;
        let old_key = format!("{VOLUMES}/pvc-now");
        let mut journal: Value = include_str!("../../fixtures/move-1.json").parse().unwrap();
        let new_path = world.home.path().join("second/pvc-new");
        {
            let objects = &mut world.server.lock().objects;
            journal["claim"] = objects.remove(CLAIM).unwrap();
            journal["persistentVolume"] = objects[&old_key].clone();
            objects.get_mut(&old_key).unwrap()["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
            if has_new_objects {
                let mut claim = journal["claim"].clone();
                merge(
                    &mut claim,
                    json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "pvc-new", "storageClassName": "second"}}),
                );
                let mut volume = objects[&old_key].clone();
                let spec = json!({"hostPath": {"path": new_path}, "claimRef": {"uid": "new"}});
                merge(&mut volume, json!({"metadata": {"name": "pvc-new"}, "spec": spec}));
                objects.extend([(CLAIM.to_owned(), claim), (format!("{VOLUMES}/pvc-new"), volume)]);
                let uid = journal["persistentVolume"]["metadata"]["uid"].as_str().unwrap();
                let staged = new_path.with_file_name(format!(".{uid}.move/data"));
                fs::create_dir_all(&staged).unwrap();
                fs::write(staged.join("rows"), "pvc-now").unwrap();
            }
        }
        let warning = async || {
            let lock = world.local.lock_imports(None).await.unwrap();
            move_journal::finding(&lock).unwrap().map(|finding| finding.to_string())
        };
        let directory = world.local.store.restore_directory().unwrap();
        fs::write(directory.join(move_journal::FILE), journal.to_string()).unwrap();
        assert!(warning().await.unwrap().contains("volume move shop/data"));
        let moved = Box::pin(world.local.move_claim(&world.claim, &second_class())).await;
        assert!(moved.unwrap().changed);
        assert_eq!((world.directory(), world.rows()), (new_path, "pvc-now".to_owned()));
        let volume = world.server.lock().objects[&format!("{VOLUMES}/pvc-new")].clone();
        assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Delete");
        assert_eq!(warning().await, None);
    }
}

#[tokio::test]
async fn claim_with_a_pod_is_neither_moved_nor_replaced() {
    let world = Box::pin(World::new()).await;
    let pod = json!(crate::hooks::tests::pod(json!({})));
    world
        .server
        .lock()
        .objects
        .insert("/api/v1/namespaces/shop/pods/db".into(), pod);
    let moved = Box::pin(world.local.move_claim(&world.claim, &second_class())).await;
    assert!(moved.unwrap_err().to_string().contains("pods use it (db)"));
    let adopted = Box::pin(world.local.adopt("pvc-before", None, None, true)).await;
    assert!(adopted.unwrap_err().to_string().contains("pod db uses"));
    assert_eq!(world.rows(), "pvc-now");
}

#[tokio::test]
async fn nothing_is_imported_while_the_disk_of_the_images_is_missing() {
    let world = Box::pin(World::new()).await;
    fs::write(
        world.home.path().join("volume-disk.json"),
        r#"{"version": 1, "id": "a"}"#,
    )
    .unwrap();
    let moved = Box::pin(world.local.move_claim(&world.claim, &second_class())).await;
    let adopted = Box::pin(world.local.adopt("pvc-before", None, None, true)).await;
    for result in [moved, adopted] {
        assert!(result.unwrap_err().to_string().contains("is not mounted"));
    }
    assert!(!world.local.directories.store.exists());
}

#[tokio::test]
async fn claim_is_not_moved_into_the_directory_of_a_volume() {
    // The old directory is deleted after a move, and the new one would go with it.
    let world = Box::pin(World::new()).await;
    let class = "/apis/storage.k8s.io/v1/storageclasses/second";
    let inner = json!(world.directory().join("inner"));
    world.server.lock().objects.get_mut(class).unwrap()["parameters"]["nodePath"] = inner;
    let moved = Box::pin(world.local.move_claim(&world.claim, &second_class())).await;
    let error = moved.unwrap_err().to_string();
    assert!(
        error.contains("overlaps the directory of PersistentVolume pvc-now"),
        "{error}"
    );
    assert_eq!(world.rows(), "pvc-now");
}

#[tokio::test]
async fn moved_volume_is_retained_if_the_users_teardown_would_not_run() {
    let world = Box::pin(World::new()).await;
    let map = json!({"metadata": {"namespace": "kube-system"}, "data": {"teardown": "mv $VOL_DIR /archive"}});
    let path = "/api/v1/namespaces/kube-system/configmaps/local-path-config";
    world.server.lock().objects.insert(path.into(), map);
    let moved = Box::pin(world.local.move_claim(&world.claim, &second_class()))
        .await
        .unwrap();
    assert!(moved.notes.concat().contains("teardown"));
    let volume = world.server.lock().objects[&format!("{VOLUMES}/{}", moved.volume)].clone();
    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
}
