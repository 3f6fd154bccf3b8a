//! The simulated cluster of the planner's tests.

mod deadlines;
mod replacements;
mod repositories;
mod restores;
mod schedules;
mod settings;

use std::sync::Arc;

use engenho_volume_api::local_path::{Config, SHARED, SHARED_NODE};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use serde::de::DeserializeOwned;

use super::super::ledger::ANNOTATION;
use super::super::objects::{BACKUPS, REPOSITORIES, RESTORES, SCHEDULES};
use super::super::summary::ANNOTATION as SUMMARY;
use super::super::view::Tenant;
use super::super::{GROUP, Report};
use super::*;
use crate::catalog;
use crate::service::duty::Peer;
use crate::verify::Findings;

const HOUR_MS: u64 = 3_600_000;

/// Nodes n1 and n2, and the claim shop/data on n2. It applies the planner's writes.
struct World {
    view: View,
    /// The objects of the group, by path.
    stored: BTreeMap<String, Value>,
    /// The reasons of the Events, and the paths of other new objects.
    log: Vec<String>,
}

fn typed<T: DeserializeOwned>(value: Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value).unwrap())
}

fn claim(name: &str, mut spec: Value) -> Value {
    (spec["storageClassName"], spec["accessModes"]) = ("local-path".into(), json!(["ReadWriteOnce"]));
    let annotations = json!({"volume.kubernetes.io/selected-node": "n1"});
    json!({"metadata": {"namespace": "shop", "name": name, "uid": name, "annotations": annotations}, "spec": spec})
}

impl World {
    fn new() -> Self {
        let mut view = View {
            now_ms: 1_000 * HOUR_MS,
            control: vec!["n1".into()],
            namespaces: [(
                "shop".to_owned(),
                Tenant {
                    labels: json!({}),
                    ..Tenant::default()
                },
            )]
            .into(),
            secrets: [("r".to_owned(), Ok(1))].into(),
            ..View::default()
        };
        for name in ["n1", "n2"] {
            let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
            let node: Arc<Node> =
                typed(json!({"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
            view.peers.push(Peer::of(&node));
            view.nodes.insert(name.into(), node);
        }
        let class = json!({"metadata": {"name": "local-path"}, "provisioner": "engenho.io/local-path"});
        view.classes.insert("local-path".into(), typed(class));
        let bound = claim("data", json!({"volumeName": "pvc-data"}));
        let path = std::path::Path::new("/v/pvc-data");
        let volume = crate::restore::populate::directory_volume(
            &typed(bound.clone()),
            &view.classes["local-path"],
            path,
            &view.nodes["n2"],
        );
        view.persistent_volumes
            .insert("pvc-data".into(), volume.unwrap().into());
        view.claims.insert("shop/data".parse().unwrap(), typed(bound));
        Self {
            view,
            stored: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    /// Returns a world with the opened repository r.
    fn with_repository(spec: Value) -> Self {
        let mut world = Self::new();
        world.add(REPOSITORIES, "", "r", spec);
        assert_eq!(
            world.task("n2"),
            None,
            "a member of the class node needs no credentials"
        );
        world.check(Findings::default());
        assert_eq!(world.reason("r"), "Checked");
        world
    }

    fn add(&mut self, plural: &str, namespace: &str, name: &str, spec: Value) {
        let metadata =
            json!({"namespace": namespace, "name": name, "generation": 1, "creationTimestamp": time(self.view.now_ms)});
        let path = format!("{}/{name}", super::super::objects::collection(plural, namespace));
        self.stored.insert(path, json!({"metadata": metadata, "spec": spec}));
        self.pass(0);
    }

    fn all<T>(&self, plural: &'static str, parse: fn(&'static str, Value) -> serde_json::Result<T>) -> Vec<T> {
        let of_kind = self
            .stored
            .iter()
            .filter(|(path, _)| path.rsplit('/').nth(1) == Some(plural));
        of_kind
            .map(|(_, object)| parse(plural, object.clone()).unwrap())
            .collect()
    }

    /// Lets time pass, and reconciles until nothing is written.
    fn pass(&mut self, ms: u64) {
        self.view.now_ms += ms;
        for _ in 0..10 {
            let objects = Objects {
                repositories: self.all(REPOSITORIES, Repository::parse),
                schedules: self.all(SCHEDULES, Schedule::parse),
                backups: self.all(BACKUPS, Backup::parse),
                restores: self.all(RESTORES, Restore::parse),
            };
            let writes = plan(&self.view, objects).writes;
            if writes.is_empty() {
                return;
            }
            writes.into_iter().for_each(|write| self.apply(write));
        }
        panic!("the planner keeps writing");
    }

    fn apply(&mut self, write: Write) {
        match write {
            Write::Event(_, _, reason, _) => self.log.push(reason.to_owned()),
            Write::Delete(path, _) => drop(self.stored.remove(&path)),
            Write::Status(path, object) => drop(self.stored.entry(path).and_modify(|stored| *stored = object)),
            Write::Create(path, mut object) if path.contains(GROUP) => {
                let name = format!("b{}", self.view.now_ms);
                object["metadata"] =
                    json!({"namespace": "shop", "name": name, "creationTimestamp": time(self.view.now_ms)});
                assert!(self.stored.insert(format!("{path}/{name}"), object).is_none());
            }
            Write::Create(path, object) => {
                let volume: Arc<PersistentVolume> = typed(object);
                self.view.persistent_volumes.insert(volume.name_any(), volume);
                self.log.push(path);
            }
            Write::Patch(path, patch) if path.ends_with("/kube-system") => {
                let text = patch["metadata"]["annotations"][SUMMARY].as_str();
                self.view.summary = text.map(|text| serde_json::from_str(text).unwrap());
            }
            Write::Patch(path, patch) => {
                let name = path.rsplit('/').next().unwrap();
                let annotations = match self.view.nodes.get_mut(name) {
                    Some(node) => Arc::make_mut(node).annotations_mut(),
                    None => Arc::make_mut(self.view.persistent_volumes.get_mut(name).unwrap()).annotations_mut(),
                };
                for (key, value) in patch["metadata"]["annotations"].as_object().unwrap() {
                    annotations.remove(key);
                    annotations.extend(value.as_str().map(|value| (key.clone(), value.to_owned())));
                }
            }
        }
    }

    fn task(&self, node: &str) -> Option<&String> {
        self.view.nodes[node].annotations().get(TASK_ANNOTATION)
    }

    fn finish(&mut self, node: &str, mut outcome: Outcome) {
        assert!(self.task(node).is_some(), "{:#?}", self.stored);
        outcome.repository_id = "id".into();
        let object = self
            .stored
            .values_mut()
            .find(|object| object["status"]["task"]["node"] == node);
        object.unwrap()["status"]["task"]["outcome"] = json!(outcome);
        self.pass(1_000);
    }

    fn check(&mut self, findings: Findings) {
        let outcome = Outcome {
            findings: Some(findings),
            ..Outcome::default()
        };
        self.finish("n1", outcome);
    }

    fn status(&self, name: &str) -> &Value {
        &self
            .stored
            .values()
            .find(|object| object["metadata"]["name"] == name)
            .unwrap()["status"]
    }

    fn reason(&self, name: &str) -> &str {
        self.status(name)["conditions"][0]["reason"].as_str().unwrap()
    }

    fn phases(&self) -> Vec<Phase> {
        self.all(BACKUPS, Backup::parse)
            .iter()
            .map(|backup| backup.status.own.phase)
            .collect()
    }

    fn report(&self) -> Report {
        let volumes = Vec::from_iter(self.view.persistent_volumes.values().map(|volume| (**volume).clone()));
        let repositories = self.all(REPOSITORIES, Repository::parse);
        let summary = self.view.summary.clone().unwrap_or_default();
        Report::of(&volumes, &self.view.peers, &repositories, summary, self.view.now_ms)
    }

    fn alarms(&self) -> String {
        self.report()
            .findings()
            .iter()
            .map(|finding| format!("{}: {finding}\n", finding.code))
            .collect()
    }

    /// Returns whether each claim of the metrics has failed.
    fn failed(&self) -> Vec<bool> {
        let mut records = Vec::new();
        self.report().amend_from_objects(&mut records);
        Vec::from_iter(records.iter().map(|record| record.error.is_some()))
    }

    fn claim_mut(&mut self) -> &mut PersistentVolumeClaim {
        Arc::make_mut(self.view.claims.values_mut().next().unwrap())
    }

    fn volume_mut(&mut self) -> &mut PersistentVolume {
        Arc::make_mut(self.view.persistent_volumes.values_mut().next().unwrap())
    }

    /// Returns the work of a node's task.
    fn work(&self, node: &str) -> &Value {
        let mut tasks = self.stored.values().map(|object| &object["status"]["task"]);
        &tasks.find(|task| task["node"] == node).unwrap()["work"]
    }

    /// Returns a world in which a BackupSchedule, or else the schedule of n2, has just backed the claim up.
    fn scheduled(is_object: bool) -> Self {
        if !is_object {
            let mut world = Self::new();
            world.publish(1);
            return world;
        }
        let mut world = Self::with_repository(json!({}));
        world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
        world.finish("n2", saved("1", &[]));
        world
    }

    /// Has a member's own schedule report a backup.
    fn publish(&mut self, peer: usize) {
        let record = json!({"claim": "shop/data", "volume": "pvc-data", "intervalSeconds": 3600, "last": {"id": "1", "timeMs": self.view.now_ms}});
        self.view.peers[peer].records = vec![serde_json::from_value(record).unwrap()];
        self.pass(0);
    }
}

fn saved(id: &str, forgotten: &[&str]) -> Outcome {
    let mut backup = json!(catalog::tests::source());
    (backup["id"], backup["claimUid"]) = (id.into(), "data".into());
    (backup["timeMs"], backup["bytes"], backup["scheduled"]) = (1.into(), 1.into(), true.into());
    serde_json::from_value(json!({"backup": backup, "forgotten": forgotten})).unwrap()
}
