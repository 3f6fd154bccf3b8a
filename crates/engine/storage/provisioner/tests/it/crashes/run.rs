//! One run of the crash simulation. It plays the command, the workload, the kubelet and the protection controllers.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_controller_runtime::{Client, Kind};
use engenho_volume_api::{
    DeletedClaim, PATH, SavedBinding, SwitchCommit, Volume, VolumeSpec, VolumeSwitch, persistent_volume,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::tap::{Data, Fault, Tap, data_of};
use crate::it::world::{CLAIMS, CLASSES, Cluster, PODS, PVS, size};

const SWITCHES: &str = "/apis/storage.engenho.io/v1alpha1/volumeswitches";
const DELETED: &str = "/apis/storage.engenho.io/v1alpha1/deletedclaims";
const REVERTS: &str = "/apis/storage.engenho.io/v1alpha1/namespaces/default/volumereverts";
const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots";
/// Simulated time in which an operation must end.
const DEADLINE: Duration = Duration::from_secs(150);

/// An operation on the claim `default/c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// A move from a local-path directory to the class `sized`.
    MoveDirectory,
    /// A move from the class `sized` to `replicated`.
    MoveImage,
    /// The same, but a quota refuses the new claim.
    MoveRefused,
    /// A move from one replica to two, which keeps the claim.
    MoveReplicas,
    /// The end of a restore or an adoption.
    Rebind,
    Revert,
    /// An undeletion that replaces a bound claim.
    Undelete,
}

/// An event at the time of the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disturbance {
    None,
    /// A StatefulSet is scaled up. It creates a pod, and the claim whenever that is missing.
    Workload,
    /// The user withdraws the request.
    Cancellation,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Schedule {
    pub operation: Operation,
    /// The fault, and the number of the controllers' writes before it.
    pub fault: Option<(Fault, usize)>,
    pub disturbance: Disturbance,
    /// The number of writes after which the command is killed. It makes four.
    pub command_writes: usize,
}

pub(crate) struct Outcome {
    /// The number of the controllers' writes.
    pub writes: usize,
    /// Whether the claim has the new data.
    pub is_finished: bool,
}

struct Run {
    schedule: Schedule,
    cluster: Cluster,
    tap: Arc<Tap>,
    /// The claim and its PersistentVolume at the start.
    claim: Value,
    volume: Value,
    /// The name of the new data, or its prefix.
    new: String,
    command_writes: usize,
    has_workload: bool,
    /// The data that the pod has mounted.
    mounted: Option<String>,
}

impl Operation {
    pub(crate) fn is_move(self) -> bool {
        !matches!(self, Self::Rebind | Self::Revert | Self::Undelete)
    }

    pub(crate) fn has_command(self) -> bool {
        self.is_move() || self == Self::Rebind
    }
}

fn typed<T: Kind>(object: &Value) -> T {
    T::from_json(object.to_string().as_bytes()).unwrap()
}

/// Runs a schedule. The error names the invariant that was broken.
pub(crate) async fn run(schedule: Schedule) -> Result<Outcome, String> {
    let mut run = Box::pin(Run::new(schedule)).await;
    let result = Box::pin(run.drive()).await;
    run.cluster.end_term().await;
    let state = run.tap.state.lock();
    match state.violation.clone().map_or(result, Err) {
        Ok(is_finished) => Ok(Outcome {
            writes: state.writes,
            is_finished,
        }),
        Err(violation) => Err(format!("{violation}, in {schedule:?} at {:?}", state.struck)),
    }
}

impl Run {
    async fn new(schedule: Schedule) -> Self {
        let tap = Arc::new(Tap::default());
        let mut run = Self {
            schedule,
            cluster: Box::pin(Cluster::with_plugin(tap.clone())).await,
            tap,
            claim: Value::Null,
            volume: Value::Null,
            new: "copy".to_owned(),
            command_writes: 0,
            has_workload: false,
            mounted: None,
        };
        Box::pin(run.set_up()).await;
        run.claim = run.cluster.get(CLAIMS, "c").await;
        run.volume = run.cluster.get(PVS, text(&run.claim["spec"]["volumeName"])).await;
        let mut state = run.tap.state.lock();
        state.fault = schedule.fault;
        state.refused_class = (schedule.operation == Operation::MoveRefused).then_some("replicated");
        state.data = Some(Data {
            old: data_of(&run.volume).to_owned(),
            new: run.new.clone(),
            is_old_given_up: schedule.operation.is_move(),
        });
        drop(state);
        run
    }

    async fn set_up(&mut self) {
        let operation = self.schedule.operation;
        if operation.is_move() {
            // Nothing then makes up for an early release of the old volume.
            let off = json!({"metadata": {"annotations": {DeletedClaim::PERIOD_ANNOTATION: "false"}}});
            self.send("PATCH", "/api/v1/namespaces/kube-system", off).await;
        }
        if operation == Operation::MoveDirectory {
            let term =
                json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]});
            let volume = json!({
                "metadata": {"name": "pvc-1", "annotations": {"pv.kubernetes.io/provisioned-by": "engenho.io/local-path"}},
                "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": "/v/pvc-1"},
                    "storageClassName": "local-path", "persistentVolumeReclaimPolicy": "Delete",
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
            });
            self.cluster.world.create(PVS, volume).await;
            let bound = self.cluster.claim("c", "local-path", json!({"volumeName": "pvc-1"}));
            bound.await.unwrap();
            return;
        }
        let first = self.cluster.claim("c", "sized", json!({})).await.unwrap();
        if operation == Operation::Revert {
            self.new = "reverted-".to_owned();
            let snapshot = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
                "metadata": {"name": "monday"}, "spec": {"source": {"persistentVolumeClaimName": "c"}}});
            self.cluster.world.create(SNAPSHOTS, snapshot).await;
            self.rest().await;
        } else if operation == Operation::Undelete {
            self.new = first;
            self.send("DELETE", &format!("{CLAIMS}/c"), Value::Null).await;
            self.rest().await;
            self.cluster.claim("c", "sized", json!({})).await.unwrap();
        }
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> bool {
        self.cluster.world.send(method, path, body).await.0 < 300
    }

    /// Takes the command's next step, if it is alive and the leader is ready for that.
    async fn play_command(&mut self) {
        let operation = self.schedule.operation;
        if !operation.has_command() || self.command_writes >= self.schedule.command_writes.min(4) {
            return;
        }
        let name = text(&self.volume["metadata"]["name"]);
        let path = format!("{SWITCHES}/{name}");
        if self.command_writes > 0 && self.cluster.get(SWITCHES, name).await["status"]["phase"] != "Copying" {
            return;
        }
        let (copy, commit) = self.copy().await;
        match self.command_writes {
            0 => {
                let claim = json!({"namespace": "default", "name": "c", "uid": self.claim["metadata"]["uid"]});
                let spec = json!({"operation": if operation.is_move() { "Move" } else { "Rebind" }, "claim": claim,
                    "replaces": self.volume["metadata"]["uid"], "node": "n1"});
                let switch = json!({"apiVersion": "storage.engenho.io/v1alpha1", "kind": "VolumeSwitch",
                    "metadata": {"name": name}, "spec": spec});
                self.cluster.world.create(SWITCHES, switch).await;
            }
            1 => {
                let declared = json!({"spec": {"copy": commit.new.persistent_volume}});
                assert!(self.send("PATCH", &path, declared).await);
            }
            2 => drop(self.cluster.world.create(PATH, json!(copy)).await),
            _ if !self.cluster.volume("copy").await.is_populated() => return,
            _ => assert!(self.send("PATCH", &path, json!({"spec": {"commit": commit}})).await),
        }
        self.command_writes += 1;
    }

    /// Returns the Volume that the command creates, and its commit.
    async fn copy(&self) -> (Volume, SwitchCommit) {
        let (class, replicas, keeps_claim) = match self.schedule.operation {
            Operation::MoveDirectory => ("sized", 1, false),
            Operation::MoveReplicas => ("sized", 2, true),
            Operation::Rebind => ("sized", 1, true),
            _ => ("replicated", 2, false),
        };
        let old: PersistentVolume = typed(&self.volume);
        let name = if keeps_claim {
            text(&self.volume["metadata"]["name"])
        } else {
            "pvc-new"
        };
        let uid = if keeps_claim {
            text(&self.claim["metadata"]["uid"])
        } else {
            ""
        };
        let spec = json!({"sizeBytes": 1 << 30, "replicas": replicas, "fsType": "ext4", "firstNode": "n1",
            "persistentVolume": name, "claim": {"namespace": "default", "name": "c", "uid": uid}});
        let mut copy = Volume::new("copy", serde_json::from_value::<VolumeSpec>(spec).unwrap());
        let stored: StorageClass = typed(&self.cluster.get(CLASSES, class).await);
        let new = persistent_volume(&copy, &stored, &["ReadWriteOnce".to_owned()]);
        copy.spec.claim = None;
        let claim = |class: &str| (!keeps_claim).then(|| typed::<PersistentVolumeClaim>(&new_claim(class)));
        let commit = SwitchCommit {
            new: SavedBinding::new(&new, claim(class).as_ref()),
            former: Some(SavedBinding::new(
                &old,
                claim(text(&self.claim["spec"]["storageClassName"])).as_ref(),
            )),
        };
        (copy, commit)
    }

    /// Plays the StatefulSet, and the kubelet of its pod.
    async fn play_workload(&mut self) {
        let claim = self.cluster.get(CLAIMS, "c").await;
        if claim.is_null() {
            let mut namesake = new_claim("sized");
            namesake["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
            // The API server may refuse it.
            self.send("POST", CLAIMS, namesake).await;
        }
        if claim["status"]["phase"] != "Bound" || self.mounted.is_some() {
            return;
        }
        let Some(volume) = self
            .cluster
            .world
            .get(&format!("{PVS}/{}", text(&claim["spec"]["volumeName"])))
            .await
        else {
            return;
        };
        let data = data_of(&volume);
        let can_mount = match volume["spec"]["csi"].is_null() {
            true => !VolumeSwitch::holds(&typed(&volume)),
            // As on a node of an earlier release, which does not know the hold.
            false => self.cluster.get(PATH, data).await["spec"]["attachedNode"] == "n1",
        };
        self.mounted = can_mount.then(|| data.to_owned());
    }

    /// Plays the protection controllers, and the nodes that have kept data.
    async fn play_cluster(&self) {
        for path in [CLAIMS, PVS] {
            for mut object in self.cluster.list(path).await {
                let is_used = match path {
                    CLAIMS => self.has_workload,
                    _ => object["status"]["phase"] == "Bound",
                };
                if !is_used && !object["metadata"]["deletionTimestamp"].is_null() {
                    let finalizers = object["metadata"]["finalizers"].as_array_mut().unwrap();
                    finalizers.retain(|name| !text(name).starts_with("kubernetes.io/"));
                    let path = format!("{path}/{}", text(&object["metadata"]["name"]));
                    self.send("PUT", &path, object).await;
                }
            }
        }
        for deleted in self.cluster.list(DELETED).await {
            if deleted["status"]["nodes"]["n1"].is_null() {
                let path = format!("{DELETED}/{}/status", text(&deleted["metadata"]["name"]));
                let report = json!({"status": {"nodes": {"n1": {"isPresent": true}}}});
                let _ = Client::control(self.cluster.world.api.clone(), 1, "test")
                    .merge(&path, &report)
                    .await;
            }
        }
    }

    /// Lets everyone act once. Returns whether anything was written.
    async fn tick(&mut self) -> bool {
        let before = self.cluster.revision();
        if self.has_workload {
            self.play_workload().await;
        }
        if !self.claim.is_null() {
            Box::pin(self.play_command()).await;
        }
        self.play_cluster().await;
        tokio::time::sleep(Duration::from_millis(900)).await;
        self.cluster.settle().await;
        self.cluster.revision() != before
    }

    async fn rest(&mut self) {
        for _ in 0..20 {
            if !self.tick().await {
                return;
            }
        }
    }

    /// Sends the request of an operation that has no command of several writes.
    async fn request(&self) {
        if self.schedule.operation == Operation::Revert {
            let request = json!({"apiVersion": "storage.engenho.io/v1alpha1", "kind": "VolumeRevert",
                "metadata": {"name": "back"}, "spec": {"claimName": "c", "snapshotName": "monday"}});
            self.cluster.world.create(REVERTS, request).await;
        } else if self.schedule.operation == Operation::Undelete {
            let restore = json!({"namespace": "default", "name": "c", "replaces": self.claim["metadata"]["uid"]});
            let path = format!("{DELETED}/{}", self.new);
            assert!(self.send("PATCH", &path, json!({"spec": {"restore": restore}})).await);
        }
    }

    async fn disturb(&mut self) {
        match (self.schedule.disturbance, self.schedule.operation) {
            (Disturbance::None, _) => {}
            (Disturbance::Workload, _) => {
                let volumes = json!([{"name": "c", "persistentVolumeClaim": {"claimName": "c"}}]);
                let spec = json!({"nodeName": "n1", "containers": [{"name": "c", "image": "i"}], "volumes": volumes});
                let pod = json!({"metadata": {"name": "p"}, "spec": spec});
                self.cluster.world.create(PODS, pod).await;
                self.has_workload = true;
            }
            (Disturbance::Cancellation, Operation::Revert) => {
                self.send("DELETE", &format!("{REVERTS}/back"), Value::Null).await;
            }
            (Disturbance::Cancellation, Operation::Undelete) => {
                let path = format!("{DELETED}/{}", self.new);
                self.send("PATCH", &path, json!({"spec": {"restore": null}})).await;
            }
            (Disturbance::Cancellation, _) => {
                let path = format!("{SWITCHES}/{}", text(&self.volume["metadata"]["name"]));
                self.send("DELETE", &path, Value::Null).await;
                self.command_writes = usize::MAX;
            }
        }
    }

    async fn has_ended(&self) -> bool {
        let has_ended = |one: &Value| ["Succeeded", "Undone", "Failed"].contains(&text(&one["status"]["phase"]));
        let requests = [self.cluster.list(SWITCHES).await, self.cluster.list(REVERTS).await].concat();
        let deleted = self.cluster.list(DELETED).await;
        requests.iter().all(has_ended) && deleted.iter().all(|one| one["spec"]["restore"].is_null())
    }

    /// Returns whether the claim has the new data at the end.
    async fn drive(&mut self) -> Result<bool, String> {
        let deadline = Instant::now() + DEADLINE;
        self.request().await;
        loop {
            let is_busy = self.tick().await;
            if self.tap.state.lock().struck.is_some() && !*self.tap.is_over.borrow() {
                self.disturb().await;
                for _ in 0..2 {
                    self.tick().await;
                }
                if matches!(self.schedule.fault, Some((Fault::Crash, _))) {
                    self.cluster.end_term().await;
                    self.tap.is_over.send_replace(true);
                    self.cluster.restart().await;
                }
                self.tap.is_over.send_replace(true);
            } else if is_busy {
                // The next tick continues.
            } else if self.has_ended().await {
                return self.judge().await;
            } else if self.schedule.operation == Operation::Undelete && self.has_workload {
                // It waits for the pods of the claim that it replaces.
                self.send("DELETE", &format!("{PODS}/p?gracePeriodSeconds=0"), Value::Null)
                    .await;
                self.has_workload = false;
                self.mounted = None;
            } else {
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
            if Instant::now() > deadline {
                return Err(format!("it does not end: {}", json!(self.cluster.list(SWITCHES).await)));
            }
        }
    }

    /// Checks the final state.
    async fn judge(&self) -> Result<bool, String> {
        let require = |holds: bool, violation: &str| if holds { Ok(()) } else { Err(violation.to_owned()) };
        let operation = self.schedule.operation;
        let claim = self.cluster.get(CLAIMS, "c").await;
        let old = data_of(&self.volume);
        let volumes = self.cluster.list(PVS).await;
        let is_withdrawn = operation == Operation::Undelete && self.schedule.disturbance == Disturbance::Cancellation;
        if claim.is_null() && is_withdrawn {
            // The user had asked for the deletion of the claim. Either data can still be undeleted.
            return require(self.cluster.list(DELETED).await.len() == 2, "data is not kept").map(|()| false);
        }
        require(claim["status"]["phase"] == "Bound", "the claim is not bound")?;
        let bound = self.cluster.get(PVS, text(&claim["spec"]["volumeName"])).await;
        let is_finished = data_of(&bound).starts_with(&self.new);
        require(is_finished || data_of(&bound) == old, "the claim has other data")?;
        require(
            volumes.len() == 1 || operation == Operation::MoveDirectory,
            "a PersistentVolume is left",
        )?;
        for volume in &volumes {
            require(!VolumeSwitch::holds(&typed(volume)), "a hold is left")?;
            let policy = &volume["spec"]["persistentVolumeReclaimPolicy"];
            require(policy == "Delete", "a reclaim policy is not restored")?;
        }
        let is_overtaken = is_finished && self.mounted.as_deref() == Some(old);
        require(
            !is_overtaken || operation == Operation::Rebind,
            "a pod writes to the old data",
        )?;
        if operation.is_move() {
            let mut live = self.cluster.volumes().await;
            live.retain(|volume| volume.metadata.deletion_timestamp.is_none() && volume.name() != data_of(&bound));
            // A command that is alive deletes a copy that it has created too late.
            let is_late = !is_finished && self.command_writes == 3 && self.schedule.command_writes > 3;
            require(live.is_empty() || is_late, "a Volume is left")?;
        }
        Ok(is_finished)
    }
}

fn new_claim(class: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": size("1Gi")});
    json!({"metadata": {"namespace": "default", "name": "c"}, "spec": spec})
}
