//! The replacement of a claim's data, against an API that has claims, volumes and pods.

use k8s_openapi::api::core::v1::Pod;
use serde::Serialize;

use super::super::super::restoring::{self, HOLD};
use super::*;
use crate::ClaimName;

const RESTORE: &str = "/apis/backup.engenho.io/v1alpha1/namespaces/shop/restores/x";

fn merge(target: &mut Value, patch: &Value) {
    match patch {
        Value::Object(fields) => fields.iter().for_each(|(key, value)| {
            merge(&mut target[key], value);
            target.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        }),
        other => *target = other.clone(),
    }
}

fn patch<T: Serialize + DeserializeOwned>(object: &mut Arc<T>, patch: &Value) {
    let mut value = json!(&**object);
    merge(&mut value, patch);
    *object = typed(value);
}

fn data() -> ClaimName {
    "shop/data".parse().unwrap()
}

impl World {
    /// Returns a world in which the Restore x has the data ready to replace that of a claim with a bare pod.
    fn staged() -> Self {
        let mut world = Self::new();
        let spec = json!({"nodeName": "n2", "containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
        let pod = typed::<Pod>(json!({"metadata": {"name": "app"}, "spec": spec}));
        world.view.restoring.pods.insert("shop".into(), vec![pod]);
        let spec = json!({"claimName": "data", "snapshotId": "1", "replaces": "data", "pauseBefore": "Stop"});
        let metadata = json!({"namespace": "shop", "name": "x", "uid": "r"});
        world
            .stored
            .insert(RESTORE.into(), json!({"metadata": metadata, "spec": spec}));
        world.settle();
        let task = &mut world.stored.get_mut(RESTORE).unwrap()["status"]["task"];
        assert_eq!((&task["node"], &task["repository"]), (&json!("n2"), &json!("")));
        task["outcome"] = json!(saved("1", &[]));
        assert_eq!(world.settle(), ["create persistentvolumes"]);
        assert_eq!(world.status("x")["phase"], "Staged");
        world
    }

    fn pause_before(&mut self, step: Value) -> Vec<String> {
        merge(
            self.stored.get_mut(RESTORE).unwrap(),
            &json!({"spec": {"pauseBefore": step}}),
        );
        self.settle()
    }

    /// Reconciles until nothing is written, and returns the writes to claims, volumes and pods.
    fn settle(&mut self) -> Vec<String> {
        let mut log = Vec::new();
        for _ in 0..20 {
            let objects = Objects {
                restores: self.all(RESTORES, Restore::parse),
                ..Objects::default()
            };
            let writes = plan(&self.view, objects).writes;
            if writes.is_empty() {
                return log;
            }
            log.extend(writes.into_iter().filter_map(|write| self.serve(write)));
        }
        panic!("the planner keeps writing");
    }

    fn serve(&mut self, write: Write) -> Option<String> {
        let view = &mut self.view;
        let pods = view.restoring.pods.get_mut("shop").unwrap();
        let entry = match write {
            Write::Patch(path, change) if path.contains("/persistentvolumes/") => {
                let name = path.rsplit('/').next().unwrap();
                patch(view.persistent_volumes.get_mut(name).unwrap(), &change);
                return Some(format!("patch {name}"));
            }
            Write::Patch(path, change) if path.ends_with("claims/data") => {
                patch(view.claims.get_mut(&data()).unwrap(), &change);
                view.claims
                    .retain(|_, it| it.metadata.deletion_timestamp.is_none() || !it.finalizers().is_empty());
                "patch claim"
            }
            Write::Delete(path, _) if path.ends_with("claims/data") => {
                let claim = view.claims.get_mut(&data()).unwrap();
                assert_eq!(claim.finalizers(), [HOLD]);
                patch(claim, &json!({"metadata": {"deletionTimestamp": time(view.now_ms)}}));
                "delete claim"
            }
            Write::Create(path, mut claim) if path.ends_with("claims") => {
                merge(
                    &mut claim,
                    &json!({"metadata": {"uid": "new"}, "status": {"phase": "Bound"}}),
                );
                let volume = view
                    .persistent_volumes
                    .get_mut(claim["spec"]["volumeName"].as_str().unwrap());
                patch(volume.unwrap(), &json!({"spec": {"claimRef": {"uid": "new"}}}));
                view.claims.insert(data(), typed(claim));
                "create claim"
            }
            Write::Delete(path, _) if path.ends_with("pods/app") => {
                pods.clear();
                "delete pod"
            }
            Write::Create(path, pod) if path.ends_with("pods") => {
                pods.push(typed(pod));
                "create pod"
            }
            Write::Create(..) => {
                self.apply(write);
                "create persistentvolumes"
            }
            write => {
                self.apply(write);
                return None;
            }
        };
        Some(entry.to_owned())
    }

    fn staged_spec(&self) -> Value {
        json!(self.view.persistent_volumes["pvc-r"].spec)
    }
}

#[test]
fn pods_stop_once_the_data_is_whole_and_start_only_on_it() {
    let mut world = World::staged();
    let finding = |world: &World| restoring::finding(&world.all(RESTORES, Restore::parse)[0]);
    assert!(finding(&world).is_none() && world.staged_spec()["claimRef"]["name"] != "data");
    let stops = [
        "patch pvc-data",
        "patch claim",
        "delete claim",
        "patch pvc-r",
        "delete pod",
    ];
    assert_eq!(world.pause_before("Start".into()), stops);
    assert_eq!(world.status("x")["phase"], "Stopped");
    assert!(finding(&world).is_some() && world.staged_spec()["claimRef"]["name"] == "data");
    assert_eq!(
        world.pause_before(Value::Null),
        ["patch claim", "create claim", "create pod", "patch pvc-r"]
    );
    assert!(finding(&world).is_none() && world.reason("x") == "Completed");
}

#[test]
fn deleted_restore_gives_up_its_copy_only_while_the_claim_has_its_own_data() {
    let mut world = World::staged();
    world.stored.clear();
    assert_eq!(world.settle(), ["patch pvc-r"]);
    assert_eq!(world.staged_spec()["persistentVolumeReclaimPolicy"], "Delete");

    let mut world = World::staged();
    world.pause_before("Start".into());
    world.stored.clear();
    assert_eq!(world.settle(), ["patch claim"]);
    assert_eq!(world.staged_spec()["persistentVolumeReclaimPolicy"], "Retain");
}

#[test]
fn claim_that_was_created_again_is_not_replaced() {
    let mut world = World::staged();
    patch(
        world.view.claims.get_mut(&data()).unwrap(),
        &json!({"metadata": {"uid": "other"}}),
    );
    assert_eq!(world.pause_before(Value::Null), ["patch pvc-r"]);
    assert_eq!(world.reason("x"), "ClaimChanged");
}
