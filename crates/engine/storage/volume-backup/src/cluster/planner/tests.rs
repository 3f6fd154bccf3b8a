mod replacements;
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

#[test]
fn missing_backup_of_a_members_schedule_raises_an_alarm_whatever_the_reason() {
    let faults: [(fn(&mut World), &str); 4] = [
        (|_| (), "node n2 has not finished"),
        (|world| world.view.peers[1].is_ready = false, "is not ready"),
        (
            |world| world.view.peers[1].records.clear(),
            "no member has a backup schedule",
        ),
        (
            |world| drop((world.view.peers.pop(), world.view.nodes.remove("n2"))),
            "no node has a current copy",
        ),
    ];
    for (fault, cause) in faults {
        let mut world = World::new();
        world.publish(1);
        fault(&mut world);
        world.pass(2 * HOUR_MS);
        assert_eq!(world.alarms(), "");
        world.view.now_ms += HOUR_MS;
        assert!(
            world.alarms().starts_with("BackupOverdue: claim shop/data"),
            "it needs no leader"
        );
        world.pass(0);
        world.pass(60_000);
        assert!(world.alarms().contains(cause), "{}", world.alarms());
        assert_eq!(world.log, ["BackupOverdue"]);
    }
}

#[test]
fn claim_on_a_member_without_a_schedule_is_overdue_until_it_opts_out() {
    let mut world = World::new();
    world.pass(0);
    assert!(
        !world.view.persistent_volumes["pvc-data"]
            .annotations()
            .contains_key(ANNOTATION)
    );
    world.publish(0);
    world.pass(2 * HOUR_MS);
    world.publish(0);
    assert!(
        world
            .alarms()
            .contains("node n2, which has the volume, has no backup schedule")
    );
    let claim = world.view.claims.values_mut().next().unwrap();
    Arc::make_mut(claim)
        .annotations_mut()
        .insert(catalog::BACKUP_ANNOTATION.into(), "false".into());
    world.pass(0);
    assert_eq!(world.alarms(), "");
}

#[test]
fn ledger_drops_a_backup_that_its_node_forgot_but_outlives_the_nodes_state() {
    for (has_attempted, error, left, expected) in [
        (true, None, Some("0"), Some("0")),
        (true, None, None, None),
        (false, None, None, Some("1")),
        (true, Some("failed"), None, Some("1")),
    ] {
        let mut world = World::scheduled(false);
        let saved_ms = world.view.now_ms;
        let proof = crate::Verification {
            claim: "shop/data".into(),
            backup: "1".into(),
            time_ms: saved_ms,
        };
        world.view.peers[1].notice.verified.push(proof);
        world.pass(1_000);
        world.view.peers[1].notice.verified.clear();
        let record = &mut world.view.peers[1].records[0];
        record.since_ms = saved_ms + 1;
        record.attempt_ms = if has_attempted { saved_ms + 2 } else { 0 };
        record.error = error.map(str::to_owned);
        record.last = left.map(|id| serde_json::from_value(json!({"id": id, "timeMs": saved_ms - 1})).unwrap());
        world.pass(1_000);
        let mut records = Vec::new();
        world.report().amend(&mut records);
        assert_eq!(records[0].last.as_ref().map(|last| last.id.as_str()), expected);
        assert_eq!(
            world.report().verifications().count(),
            usize::from(expected == Some("1"))
        );
    }
}

#[test]
fn damage_that_another_member_found_lasts_until_the_next_backup() {
    let mut world = World::new();
    world.publish(1);
    world.view.peers[0].notice.damaged.push("1".into());
    world.pass(0);
    world.view.peers[0].notice.damaged.clear();
    world.pass(1_000);
    assert!(world.alarms().starts_with("BackupDamaged: claim shop/data"));
    world.publish(1);
    assert_eq!(world.alarms(), "");
}

#[test]
fn schedule_retries_expires_and_replaces_damaged_backups() {
    let mut world = World::with_repository(json!({"location": "/share", "checkInterval": "4h"}));
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    world.finish("n2", Outcome::failed("/share is full".into()));
    assert!(world.status("s").to_string().contains("<r> is full"));
    assert_eq!((world.reason("s"), world.task("n2")), ("Waiting", None));
    world.pass(60_000);
    world.finish("n2", saved("1", &[]));
    assert_eq!(world.reason("s"), "BackedUp");

    world.pass(3 * HOUR_MS);
    assert!(world.alarms().contains("has not finished") && world.reason("s") == "Overdue");
    world.finish("n2", saved("2", &["1"]));
    assert_eq!(
        (world.phases(), world.alarms().as_str()),
        (vec![Phase::Failed, Phase::Completed], "")
    );

    world.pass(HOUR_MS - 30_000);
    world.check(Findings {
        damaged: vec!["2".into()],
        damage: Some("lost data".into()),
        ..Findings::default()
    });
    assert_eq!(world.phases(), [Phase::Failed, Phase::Damaged, Phase::Running]);
    assert!(world.alarms().starts_with("BackupDamaged: BackupRepository r"));
}

#[test]
fn edit_of_a_schedule_neither_raises_nor_clears_an_alarm() {
    let edit = |world: &mut World, generation: u64| {
        let path = format!("{}/s", super::super::objects::collection(SCHEDULES, "shop"));
        let schedule = world.stored.get_mut(&path).unwrap();
        schedule["metadata"]["generation"] = generation.into();
        schedule["spec"]["interval"] = "1h".into();
        world.pass(0);
    };
    let mut world = World::with_repository(json!({"location": "/share"}));
    world.add(
        SCHEDULES,
        "shop",
        "s",
        json!({"repositoryName": "r", "interval": "24h"}),
    );
    world.pass(300_000);
    world.finish("n2", saved("1", &[]));
    world.pass(3 * HOUR_MS);
    edit(&mut world, 2);
    assert_eq!(world.alarms(), "");
    world.pass(2 * HOUR_MS);
    assert!(world.alarms().starts_with("BackupOverdue"));
    edit(&mut world, 3);
    assert!(world.alarms().starts_with("BackupOverdue"));
}

#[test]
fn metrics_get_the_failure_of_a_backup_schedule_until_the_next_success() {
    let failed = World::failed;
    let mut world = World::with_repository(json!({"location": "/share"}));
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    assert_eq!(failed(&world), [false]);
    world.finish("n2", Outcome::failed("the disk is full".into()));
    assert_eq!(failed(&world), [true]);
    world.pass(60_000);
    assert_eq!(failed(&world), [true], "a running retry does not clear it");
    world.finish("n2", saved("1", &[]));
    assert_eq!(failed(&world), [false]);

    let mut world = World::new();
    world.publish(1);
    assert!(failed(&world).is_empty(), "a member reports its own schedule");
}

#[test]
fn lost_claim_is_reported_by_its_schedule_until_it_opts_out() {
    let mut world = World::with_repository(json!({}));
    let mut lost = claim("data", json!({"volumeName": "gone"}));
    lost["status"] = json!({"phase": "Lost"});
    let name: crate::ClaimName = "shop/data".parse().unwrap();
    world.view.claims.insert(name.clone(), typed(lost.clone()));
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    assert_eq!(world.reason("s"), "ClaimLost");
    lost["metadata"]["annotations"][catalog::BACKUP_ANNOTATION] = "false".into();
    world.view.claims.insert(name, typed(lost));
    world.pass(0);
    assert_eq!(world.reason("s"), "NoClaims");
}

#[test]
fn claim_that_loses_its_volume_is_overdue_until_it_opts_out() {
    let faults: [fn(&mut World); 3] = [
        |world| world.view.persistent_volumes.clear(),
        |world| world.volume_mut().spec.as_mut().unwrap().claim_ref = None,
        |world| {
            world.view.persistent_volumes.clear();
            world.view.peers[1].records.clear();
        },
    ];
    for is_object in [false, true] {
        for fault in faults {
            let mut world = World::scheduled(is_object);
            world.claim_mut().status.get_or_insert_default().phase = Some("Lost".into());
            fault(&mut world);
            world.pass(0);
            assert_eq!(world.alarms(), "", "a restore replaces the PersistentVolume");
            world.view.now_ms += 61_000;
            let alarms = world.alarms();
            assert!(alarms.starts_with("BackupOverdue: claim shop/data"), "{alarms}");
            assert!(alarms.contains("lost its PersistentVolume"), "{alarms}");
            world.pass(0);
            assert_eq!(world.alarms(), alarms);
            assert_eq!(world.log, ["BackupOverdue"]);
            let annotations = world.claim_mut().annotations_mut();
            annotations.insert(catalog::BACKUP_ANNOTATION.into(), "false".into());
            world.pass(0);
            assert_eq!(world.alarms(), "");
        }
    }
}

#[test]
fn neither_an_import_nor_a_reset_nor_a_clock_step_hides_a_missing_backup() {
    for is_object in [false, true] {
        for (key, value, cause) in [
            ("engenho.io/import-pending", "true", "engenho import finish"),
            ("engenho.io/local-path-directory", "pending", "has not finished"),
        ] {
            let mut world = World::scheduled(is_object);
            world.volume_mut().annotations_mut().insert(key.into(), value.into());
            world.pass(3 * HOUR_MS);
            assert!(world.alarms().contains(cause), "{}", world.alarms());
        }
        let mut world = World::scheduled(is_object);
        world.view.now_ms -= 500 * HOUR_MS;
        world.pass(0);
        world.pass(3 * HOUR_MS);
        assert!(world.alarms().contains("BackupOverdue"), "{is_object}");
    }
}

#[test]
fn end_of_a_schedule_is_an_event_and_leaves_no_summary() {
    let mut world = World::scheduled(true);
    assert!(world.view.summary.is_some());
    world.stored.clear();
    world.pass(3 * HOUR_MS);
    assert_eq!(world.log, ["BackupUnscheduled"]);
    assert_eq!(world.view.summary, None);
}

#[test]
fn failed_manual_backup_is_reported_until_the_next_success() {
    let mut world = World::with_repository(json!({}));
    let spec = json!({"repositoryName": "r", "claimName": "data"});
    world.add(BACKUPS, "shop", "a", spec.clone());
    world.finish("n2", Outcome::failed("the hook failed".into()));
    assert_eq!(world.failed(), [true]);
    world.add(BACKUPS, "shop", "b", spec);
    assert_eq!(world.failed(), [true]);
    world.finish("n2", saved("1", &[]));
    assert!(world.failed().is_empty());
}

#[test]
fn hung_repository_raises_an_alarm_and_yields_until_it_answers() {
    let mut world = World::with_repository(json!({}));
    world.view.secrets.insert("other".into(), Ok(1));
    world.add(REPOSITORIES, "", "other", json!({}));
    world.check(Findings::default());
    for (name, repository) in [("a", "r"), ("b", "r"), ("c", "other")] {
        world.add(
            BACKUPS,
            "shop",
            name,
            json!({"repositoryName": repository, "claimName": "data"}),
        );
    }
    let hung = || Outcome::unavailable("no answer".into());
    world.finish("n2", hung());
    assert_eq!(world.reason("r"), "Unavailable");
    assert_eq!(
        world.alarms(),
        "BackupCheckFailed: BackupRepository r: node n2 cannot use it: no answer: see `kubectl describe backuprepository r`\n"
    );
    assert_eq!(world.phases(), [Phase::Failed, Phase::Pending, Phase::Running]);
    world.finish("n2", saved("1", &[]));
    world.finish("n2", hung());
    for (outcome, reason) in [(hung(), "Unavailable"), (Outcome::default(), "Checked")] {
        assert_eq!(world.task("n2"), None);
        world.pass(RETRY_MS);
        assert_eq!(world.work("n2"), "probe");
        world.finish("n2", outcome);
        assert_eq!(world.reason("r"), reason);
    }
    assert_eq!(world.alarms(), "");
}

#[test]
fn prune_that_did_not_happen_is_repeated_and_its_failure_is_an_alarm() {
    let mut world = World::with_repository(json!({}));
    world.pass(DAY_MS);
    let in_use = Outcome {
        findings: Some(Findings::default()),
        needs_prune: true,
        ..Outcome::default()
    };
    world.finish("n1", in_use);
    assert_eq!(world.task("n1"), None);
    world.pass(HOUR_MS);
    assert_eq!(world.work("n1"), "prune");
    world.finish("n1", Outcome::failed("no answer".into()));
    assert_eq!(world.reason("r"), "PruneFailed");
    assert!(world.alarms().contains("the latest prune failed: no answer"));
    world.pass(HOUR_MS);
    world.finish("n1", Outcome::default());
    world.pass(HOUR_MS);
    assert_eq!(
        (world.reason("r"), world.alarms().as_str(), world.task("n1")),
        ("Checked", "", None)
    );
}

#[test]
fn restore_is_limited_to_its_own_namespace_unless_the_repository_names_it() {
    for (allowed, is_limited) in [
        (json!([]), true),
        (json!(["bank"]), true),
        (json!(["shop"]), false),
        (json!(["*"]), false),
    ] {
        let mut world = World::with_repository(json!({"allowRecreatedNamespaces": allowed}));
        let source = json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}});
        let copy = typed(claim("copy", source));
        world.view.claims.insert("shop/copy".parse().unwrap(), copy);
        world.add(
            RESTORES,
            "shop",
            "new",
            json!({"repositoryName": "r", "claimName": "copy"}),
        );
        assert_eq!(
            world.work("n1")["restore"]["choice"]["namespace"].is_object(),
            is_limited
        );
    }
}

#[test]
fn failed_restore_is_tried_again_once_its_repository_has_been_edited() {
    let mut world = World::with_repository(json!({}));
    let source = json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}});
    let copy = typed(claim("copy", source));
    world.view.claims.insert("shop/copy".parse().unwrap(), copy);
    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    world.finish("n1", Outcome::failed("refused".into()));
    assert_eq!(world.reason("new"), "Failed");
    world.view.secrets.insert("r".into(), Ok(2));
    world.pass(0);
    world.check(Findings::default());
    assert_eq!(world.reason("new"), "Running");
}

#[test]
fn task_ends_with_its_node_and_only_forget_deletes_data() {
    let mut world = World::with_repository(json!({}));
    let spec = json!({"repositoryName": "r", "claimName": "data"});
    world.add(BACKUPS, "shop", "a", spec.clone());
    world.add(BACKUPS, "shop", "b", spec);
    world.view.peers[1].is_ready = false;
    world.pass(0);
    assert_eq!(
        (world.reason("a"), world.reason("b"), world.task("n2")),
        ("Failed", "NoNode", None)
    );
    world.view.peers[1].is_ready = true;
    world.pass(0);
    world.finish("n2", saved("1", &[]));
    for backup in world
        .stored
        .values_mut()
        .filter(|object| object["spec"]["claimName"] == "data")
    {
        backup["spec"]["forget"] = true.into();
    }
    world.pass(0);
    assert_eq!(world.phases(), [Phase::Completed]);
    world.finish("n1", Outcome::default());
    assert_eq!(world.phases(), []);
}

#[test]
fn repository_serves_only_its_namespaces_and_nodes() {
    for (spec, reason) in [
        (
            json!({"namespaceSelector": {"matchLabels": {"team": "a"}}}),
            "RepositoryNotFound",
        ),
        (json!({"nodeSelector": {"kubernetes.io/hostname": "n1"}}), "NoNode"),
    ] {
        let mut world = World::with_repository(spec);
        world.add(
            BACKUPS,
            "shop",
            "b",
            json!({"repositoryName": "r", "claimName": "data"}),
        );
        assert_eq!((world.reason("b"), world.task("n2")), (reason, None));
    }
}

#[test]
fn restore_fills_only_an_unbound_claim_that_names_it() {
    let mut world = World::with_repository(json!({}));
    world.add(
        RESTORES,
        "shop",
        "over",
        json!({"repositoryName": "r", "claimName": "data"}),
    );
    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    assert_eq!(
        (world.reason("over"), world.reason("new")),
        ("ClaimHasVolume", "ClaimNotFound")
    );
    let put = |world: &mut World, claim: &Value| {
        world
            .view
            .claims
            .insert("shop/copy".parse().unwrap(), typed(claim.clone()));
        world.pass(0);
    };
    put(&mut world, &claim("copy", json!({})));
    assert_eq!((world.reason("new"), world.task("n1")), ("NotDataSource", None));

    let mut copy = claim(
        "copy",
        json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}}),
    );
    put(&mut world, &copy);
    assert!(world.log.is_empty(), "pods get no volume before the data is whole");
    world.finish("n1", saved("1", &[]));
    assert_eq!(
        (world.reason("new"), world.log[0].as_str()),
        ("Binding", "/api/v1/persistentvolumes")
    );
    (copy["spec"]["volumeName"], copy["status"]) = ("pvc-copy".into(), json!({"phase": "Bound"}));
    put(&mut world, &copy);
    assert_eq!(world.reason("new"), "Completed");

    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    assert_eq!((world.reason("new"), world.task("n1")), ("AlreadyRestored", None));
}

#[test]
fn shared_volume_is_backed_up_by_the_node_in_charge() {
    let mut world = World::with_repository(json!({}));
    let volume = world.volume_mut();
    volume.spec.as_mut().unwrap().node_affinity = None;
    let marks = [(SHARED, "true"), (SHARED_NODE, "n1")];
    let marks = marks.map(|(key, value)| (key.to_owned(), value.to_owned()));
    volume.annotations_mut().extend(marks);
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    world.finish("n1", saved("1", &[]));
    assert_eq!(world.phases(), [Phase::Completed]);
}

/// Returns a world in which the Restore `new` is to fill the claim `copy` below `root`.
fn restoring_below(root: &str, teardown: &str) -> World {
    let mut world = World::with_repository(json!({}));
    configure(&mut world, root, teardown);
    let source = json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}});
    let name = "shop/copy".parse().unwrap();
    world.view.claims.insert(name, typed(claim("copy", source)));
    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    world
}

fn configure(world: &mut World, root: &str, teardown: &str) {
    let paths = json!({"nodePathMap": [{"node": "n1", "paths": [root]}]}).to_string();
    let data = [("config.json".into(), paths), ("teardown".into(), teardown.into())];
    world.view.local_path_config = Some(Config::parse("kube-system", &data.into()));
    Arc::make_mut(world.view.classes.get_mut("local-path").unwrap()).reclaim_policy = Some("Delete".into());
}

#[test]
fn restore_never_goes_into_the_directory_of_another_volume() {
    let world = restoring_below("/v/pvc-data/inner", "");
    assert_eq!((world.reason("new"), world.task("n1")), ("UnsupportedClaim", None));
    assert!(world.status("new").to_string().contains("PersistentVolume pvc-data"));

    let mut world = restoring_below("/w/inner", "");
    world.volume_mut().spec.as_mut().unwrap().local.as_mut().unwrap().path = "/w".into();
    world.finish("n1", saved("1", &[]));
    assert_eq!(world.reason("new"), "UnsupportedClaim");
    assert!(!world.view.persistent_volumes.contains_key("pvc-copy"));
}

#[test]
fn restored_volume_has_the_written_directory_and_the_provisioners_policy() {
    for (teardown, policy) in [("", "Delete"), ("mv $VOL_DIR /archive", "Retain")] {
        let mut world = restoring_below("/before", teardown);
        configure(&mut world, "/after", teardown);
        world.finish("n1", saved("1", &[]));
        let spec = json!(world.view.persistent_volumes["pvc-copy"].spec);
        assert_eq!(spec["local"]["path"], "/before/pvc-copy");
        assert_eq!(spec["persistentVolumeReclaimPolicy"], policy);
        assert_eq!(
            world.log.iter().any(|reason| reason == "RestoreWarning"),
            policy == "Retain"
        );
    }
}
