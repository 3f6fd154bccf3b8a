//! A cluster of three nodes, whose data paths carry out every record at once.

use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::extension::{Admitter, Extensions};
use engenho_controller_testing::{Term, World, member};
use engenho_replication::{
    PrimaryReport, Record, ReplicaReport, ReplicaState, Report, SnapshotReport, SnapshotState, Verdict,
};
use engenho_volume_api::{DeletedClaim, KINDS, NodeStorage, PATH, Volume};
use revoada_core::Role;
use serde_json::{Value, json};

pub(crate) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub(crate) const PVS: &str = "/api/v1/persistentvolumes";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

pub(crate) struct Cluster {
    pub world: World,
    term: Option<Term>,
    incarnation: &'static str,
    /// The node whose member is down.
    pub down: &'static str,
    /// Whether that node's data path is down too.
    is_machine_down: bool,
    /// The size of images that grew after the restored cluster snapshot was taken.
    pub grown_bytes: u64,
    /// Whether every snapshot has a block without a good copy.
    pub are_snapshots_damaged: bool,
    has_snapshotter: bool,
}

fn report(record: &Record, node: &str, hears_primary: bool, are_snapshots_damaged: bool) -> Report {
    if are_snapshots_damaged && record.seed.is_some() {
        return Report {
            revision: record.revision,
            incarnation: record.incarnation.clone(),
            problem: Some("no node has a good copy".to_owned()),
            damaged: true,
            ..Report::default()
        };
    }
    let placed = record
        .replicas
        .get(node)
        .filter(|replica| replica.state != ReplicaState::Removing);
    let snapshots = record.snapshots.iter().filter(|(_, snapshot)| match snapshot.state {
        SnapshotState::Pending => placed.is_some(),
        SnapshotState::Ready => snapshot.holders.contains(node),
        SnapshotState::Deleting => false,
    });
    Report {
        revision: record.revision,
        incarnation: record.incarnation.clone(),
        hears_primary,
        fenced: record.fencing.as_ref().map(|fencing| fencing.since),
        replica: placed.map(|placed| ReplicaReport {
            instance: 1,
            size_bytes: record.size_bytes,
            complete: true,
            fence: record.epoch,
            active: record.epoch,
            write_set: record.write_set().map(|node| (node.to_owned(), 1)).collect(),
            joined: placed.since,
            progress: None,
        }),
        snapshots: snapshots
            .map(|(id, _)| SnapshotReport {
                id: id.clone(),
                cut: 1,
                size_bytes: record.size_bytes,
                finished: true,
            })
            .collect(),
        primary: record.is_primary(node).then(|| PrimaryReport {
            epoch: record.epoch,
            serving: true,
            answering: record.write_set().map(str::to_owned).collect(),
            verdict: Verdict {
                scrub: record.scrub,
                ..Verdict::default()
            },
            ..PrimaryReport::default()
        }),
        ..Report::default()
    }
}

impl Cluster {
    /// Creates a cluster whose controllers do not run yet.
    pub(crate) async fn stopped() -> Self {
        let cluster = Box::pin(Self::build(false, None)).await;
        let off = json!({"metadata": {"annotations": {DeletedClaim::PERIOD_ANNOTATION: "false"}}});
        cluster.world.send("PATCH", "/api/v1/namespaces/kube-system", off).await;
        cluster
    }

    /// Starts a new cluster, which keeps deleted claims, with the snapshot controllers.
    pub(crate) async fn keeping() -> Self {
        let mut cluster = Box::pin(Self::build(true, None)).await;
        cluster.restart().await;
        cluster
    }

    /// Like [`Self::keeping`], with a further admission plugin.
    pub(crate) async fn with_plugin(plugin: Arc<dyn Admitter>) -> Self {
        let mut cluster = Box::pin(Self::build(true, Some(plugin))).await;
        cluster.restart().await;
        cluster
    }

    async fn build(has_snapshotter: bool, plugin: Option<Arc<dyn Admitter>>) -> Self {
        let snapshots = if has_snapshotter {
            engenho_snapshotter::KINDS
        } else {
            include_str!("snapshots.yaml")
        };
        let mut extensions = Extensions {
            kinds: vec![KINDS, snapshots],
            admitters: vec![Arc::new(engenho_provisioner::Admission)],
            ..Extensions::default()
        };
        extensions.admitters.extend(plugin);
        let world = World::with_extensions((1..=3).map(|number| member(number, Role::Voter)).collect(), extensions);
        engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
        world
            .create(
                "/api/v1/namespaces/default/serviceaccounts",
                json!({"metadata": {"name": "default"}}),
            )
            .await;
        for name in ["n1", "n2", "n3"] {
            let storage =
                json!({"capacityBytes": 10u64 << 30, "freeBytes": 10u64 << 30, "key": name, "address": "192.0.2.1:1"});
            let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name},
                "annotations": {NodeStorage::ANNOTATION: storage.to_string()}});
            world
                .create(
                    "/api/v1/nodes",
                    json!({"metadata": metadata, "status": {"allocatable": {"pods": "9"}}}),
                )
                .await;
            world
                .send(
                    "PATCH",
                    &format!("/api/v1/nodes/{name}"),
                    json!({"spec": {"taints": null}}),
                )
                .await;
        }
        Self {
            world,
            term: None,
            incarnation: "first",
            down: "",
            is_machine_down: false,
            grown_bytes: 0,
            are_snapshots_damaged: false,
            has_snapshotter,
        }
    }

    pub(crate) async fn new() -> Self {
        let mut cluster = Self::stopped().await;
        cluster.restart().await;
        cluster
    }

    pub(crate) async fn end_term(&mut self) {
        if let Some(term) = self.term.take() {
            term.stop().await;
        }
    }

    /// Starts the controllers afresh, as after an election.
    pub(crate) async fn restart(&mut self) {
        self.end_term().await;
        let (incarnation, has_snapshotter) = (self.incarnation, self.has_snapshotter);
        self.term = Some(self.world.run(1, move |manager| {
            engenho_volumes::add_binding(manager);
            if has_snapshotter {
                engenho_snapshotter::add(manager);
            }
            crate::add(manager, move || Some(incarnation.to_owned()));
        }));
        self.settle().await;
    }

    /// Continues as a cluster that was restored from the present state, and that one node has yet to rejoin.
    pub(crate) async fn restore_without(&mut self, node: &'static str) {
        self.term.take().unwrap().stop().await;
        (self.incarnation, self.down) = ("restored", node);
        self.world
            .members
            .change(|all| all.retain(|member| member.name != node));
        self.restart().await;
    }

    pub(crate) fn revision(&self) -> u64 {
        self.world.store.store.revision()
    }

    /// Writes the nodes' reports until nothing changes any more.
    pub(crate) async fn settle(&self) {
        for _ in 0..100 {
            let before = self.revision();
            tokio::time::sleep(Duration::from_millis(200)).await;
            for mut volume in self.volumes().await {
                let mut record = volume.spec.record.clone().unwrap_or_default();
                record.size_bytes = record.size_bytes.max(self.grown_bytes);
                let is_heard = !(self.is_machine_down && record.is_primary(self.down));
                for node in record.nodes.keys().filter(|node| *node != self.down) {
                    volume.status.nodes.entry(node.clone()).or_default().report =
                        Some(report(&record, node, is_heard, self.are_snapshots_damaged));
                }
                let (code, answer) = self
                    .world
                    .send("PUT", &format!("{PATH}/{}/status", volume.name()), json!(volume))
                    .await;
                assert!(matches!(code, 200 | 404 | 409), "{answer}");
            }
            if self.revision() == before {
                return;
            }
        }
        panic!("the controllers keep writing: {:?}", self.volumes().await);
    }

    pub(crate) async fn pass(&self, seconds: u64) {
        self.world
            .clock
            .0
            .fetch_add(seconds * 1000, std::sync::atomic::Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.settle().await;
    }

    /// Stops one member, and starts all others.
    pub(crate) async fn stop(&mut self, node: &'static str, is_machine_down: bool) {
        (self.down, self.is_machine_down) = (node, is_machine_down);
        self.world
            .members
            .change(|all| all.iter_mut().for_each(|member| member.is_alive = member.name != node));
        self.settle().await;
    }

    pub(crate) async fn list(&self, path: &str) -> Vec<Value> {
        self.world.get(path).await.unwrap()["items"]
            .as_array()
            .cloned()
            .unwrap_or_default()
    }

    /// Returns an object, or null.
    pub(crate) async fn get(&self, path: &str, name: &str) -> Value {
        self.world.get(&format!("{path}/{name}")).await.unwrap_or_default()
    }

    pub(crate) async fn volumes(&self) -> Vec<Volume> {
        serde_json::from_value(self.list(PATH).await.into()).unwrap()
    }

    pub(crate) async fn volume(&self, name: &str) -> Volume {
        serde_json::from_value(self.get(PATH, name).await).unwrap()
    }

    pub(crate) async fn patch(&self, path: &str, name: &str, patch: Value) {
        let (code, answer) = self.world.send("PATCH", &format!("{path}/{name}"), patch).await;
        assert_eq!(code, 200, "{answer}");
        self.settle().await;
    }

    /// Deletes an object, and removes the finalizers of upstream's protection controllers.
    pub(crate) async fn delete(&self, path: &str, name: &str) {
        self.world.send("DELETE", &format!("{path}/{name}"), Value::Null).await;
        if let Some(all) = self.get(path, name).await["metadata"]["finalizers"].as_array() {
            let own: Vec<_> = all
                .iter()
                .filter(|name| *name == engenho_volume_api::FINALIZER)
                .collect();
            self.patch(path, name, json!({"metadata": {"finalizers": own}})).await;
        }
        self.settle().await;
    }

    /// Creates a claim of 1Gi that is scheduled to n1, with further fields. Returns its volume's name, if it is bound.
    pub(crate) async fn claim(&self, name: &str, class: &str, fields: Value) -> Option<String> {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": size("1Gi")});
        spec.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        let selected = (class != "immediate").then(|| json!({"volume.kubernetes.io/selected-node": "n1"}));
        self.world
            .create(
                CLAIMS,
                json!({"metadata": {"name": name, "annotations": selected}, "spec": spec}),
            )
            .await;
        self.settle().await;
        let claim = self.get(CLAIMS, name).await;
        (claim["status"]["phase"] == "Bound").then(|| claim["spec"]["volumeName"].as_str().unwrap().to_owned())
    }

    /// Creates a pod of a StatefulSet, after `change`.
    pub(crate) async fn pod(&self, name: &str, node: &str, claims: &[&str], change: fn(&mut Value)) {
        let volumes: Vec<_> = claims
            .iter()
            .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
            .collect();
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "s", "controller": true});
        let mut pod = json!({"metadata": {"name": name, "ownerReferences": [owner]},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}], "volumes": volumes}});
        change(&mut pod);
        self.world.create(PODS, pod).await;
        if node != self.down {
            let status = json!({"status": {"conditions": [{"type": "PodScheduled", "status": "True"}]}});
            self.patch(PODS, &format!("{name}/status"), status).await;
        }
        self.settle().await;
    }

    pub(crate) async fn set_in_use(&self, volume: &str, in_use: bool) {
        self.patch(
            PATH,
            &format!("{volume}/status"),
            json!({"status": {"nodes": {"n1": {"inUse": in_use}}}}),
        )
        .await;
    }

    pub(crate) async fn assert_event(&self, about: &str, text: &str) {
        let mut events = self.list("/api/v1/events").await;
        events.retain(|event| event["involvedObject"]["name"] == about);
        let messages: Vec<_> = events.iter().filter_map(|event| event["message"].as_str()).collect();
        assert!(
            messages.iter().any(|message| message.contains(text)),
            "{text:?} in {messages:?}"
        );
    }
}

pub(crate) fn size(quantity: &str) -> Value {
    json!({"requests": {"storage": quantity}})
}
