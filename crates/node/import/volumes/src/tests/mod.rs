//! Tests against two in-memory API servers, with real directories and programs.

mod copies;
mod placement;
mod takeover;
mod tree;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use clap::Parser;
use engenho_client::{Client, fake};
use engenho_import_plan::{Report, Severity};
use engenho_mounts::local_path::Inventory;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::record::ANNOTATION;
use crate::{CoreReader, Member, Outcome, Pass, PlacementFlags, Stage, TransferFlags, Visitor};

/// A cluster with at most one PersistentVolume that can be written.
#[derive(Default)]
struct Cluster {
    volume: Option<Value>,
    other_volume: Option<Value>,
    /// The PV of the previous import, which is not stored again.
    sent: Value,
    nodes: Vec<Value>,
    pods: Vec<Value>,
    switch: Option<Value>,
    refuses_creates: bool,
}

impl Cluster {
    /// Plays the leader, which accepts a VolumeSwitch at once and ends it with its commit.
    fn serve_switch(&mut self, method: &str, mut body: Value) -> Option<Value> {
        match method {
            "POST" => {
                body["status"]["phase"] = "Copying".into();
                self.switch = Some(body);
            }
            "PATCH" if self.refuses_creates => self.switch.as_mut()?["status"]["phase"] = "Undone".into(),
            "PATCH" => {
                self.volume = Some(body["spec"]["commit"]["new"]["persistentVolume"].take());
                self.switch.as_mut()?["status"]["phase"] = "Succeeded".into();
            }
            "DELETE" => return self.switch.take(),
            _ => {}
        }
        self.switch.clone()
    }

    fn serve(&mut self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let not_found = (404, json!({"status": "Failure", "code": 404, "reason": "NotFound"}));
        if path.contains("/volumeswitches") {
            return self
                .serve_switch(method, body)
                .map_or(not_found, |switch| (200, switch));
        }
        match (method, &mut self.volume) {
            ("POST", volume) => (201, volume.insert(body).clone()),
            (_, None) => not_found,
            (_, Some(volume)) => {
                if let Some(record) = body["metadata"]["annotations"].get(ANNOTATION) {
                    volume["metadata"]["annotations"][ANNOTATION] = record.clone();
                }
                (200, volume.clone())
            }
        }
    }
}

impl CoreReader for Arc<Mutex<Cluster>> {
    fn object<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Value>> {
        Box::pin(async { Ok(self.lock().volume.clone().unwrap()) })
    }

    fn each<'a>(&'a self, path: &'a str, visit: Visitor<'a>) -> BoxFuture<'a, Result<()>> {
        let cluster = self.lock();
        match path {
            "nodes" => cluster.nodes.iter().for_each(visit),
            "persistentvolumes" => cluster.volume.iter().chain(&cluster.other_volume).for_each(visit),
            _ => cluster.pods.iter().for_each(visit),
        }
        Box::pin(async { Ok(()) })
    }
}

fn client(cluster: &Arc<Mutex<Cluster>>) -> Client {
    let cluster = cluster.clone();
    fake::scripted(move |request| {
        cluster
            .lock()
            .serve(request.method.as_str(), &request.path, request.body.clone())
    })
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Flags {
    #[command(flatten)]
    placement: PlacementFlags,
    #[command(flatten)]
    transfer: TransferFlags,
}

fn node(name: &str, machine_id: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "status": {"nodeInfo": {"machineID": machine_id}}})
}

fn affinity(host: &str) -> Value {
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]}]}})
}

fn pass(stage: Stage, flags: &str) -> Pass {
    let flags = Flags::try_parse_from(flags.split_whitespace()).unwrap().transfer;
    Pass {
        stage,
        flags,
        only: Vec::new(),
        kubeconfig: None,
        context: None,
    }
}

/// A source whose node `old` has a volume, and a target with this machine `n1` and the machine `n2`.
struct World {
    source: Arc<Mutex<Cluster>>,
    target: Arc<Mutex<Cluster>>,
    member: Member,
    data: PathBuf,
    dir: TempDir,
    /// On a file system of its own, so that syncing it does not stall other tests.
    root: TempDir,
}

impl World {
    fn new(machine_id: &str) -> Self {
        Self::below(machine_id, "volumes")
    }

    /// k3s provisions in the `folder` `storage`.
    fn below(machine_id: &str, folder: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join(format!("it's [a] $disk/{folder}/pvc-1_shop_db"));
        std::fs::create_dir_all(&data).unwrap();
        std::fs::write(data.join("rows"), "one").unwrap();
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1", "uid": "u"}, "spec": {
            "hostPath": {"path": data, "type": "DirectoryOrCreate"}, "nodeAffinity": affinity("old"),
            "claimRef": {"namespace": "shop", "name": "db"}, "persistentVolumeReclaimPolicy": "Delete",
        }});
        let cluster = |volume, nodes| {
            Arc::new(Mutex::new(Cluster {
                volume,
                nodes,
                ..Cluster::default()
            }))
        };
        let source = cluster(Some(volume), vec![node("old", machine_id)]);
        let target = cluster(None, vec![node("n1", "m1"), node("n2", "m2")]);
        let inventory = Inventory::new(&dir.path().join("kubelet"), &dir.path().join("saved"));
        let member = Member {
            client: client(&target),
            reader: Box::new(target.clone()),
            node: Some("n1".into()),
            inventory,
            has_finished: Box::new(|| Box::pin(async { Ok(false) })),
        };
        Self {
            source,
            target,
            member,
            data,
            dir,
            root: tempfile::tempdir_in("/dev/shm").unwrap(),
        }
    }

    fn destination(&self) -> PathBuf {
        self.root.path().join("pvc-1")
    }

    fn spec(&self) -> Value {
        self.target.lock().volume.as_ref().unwrap()["spec"].clone()
    }

    fn has_path(&self, path: &Path) -> bool {
        let kind = if path == self.data {
            "DirectoryOrCreate"
        } else {
            "Directory"
        };
        self.spec()["hostPath"] == json!({"path": path, "type": kind})
    }

    async fn import(&self, flags: &str) -> Result<Report> {
        let mut flags = Flags::try_parse_from(flags.split_whitespace())?.placement;
        flags.volume_root.get_or_insert(self.root.path().into());
        self.import_with(flags).await
    }

    async fn import_with(&self, flags: crate::PlacementFlags) -> Result<Report> {
        let volumes = crate::survey(&self.source, "source.invalid", Some(&self.member), &flags).await?;
        let mut report = Report::default();
        let mut volume = self.source.lock().volume.clone().unwrap();
        volumes.decide(&mut volume, &mut report);
        let mut target = self.target.lock();
        if target.volume.is_none() || target.sent != volume {
            (target.sent, target.volume) = (volume.clone(), Some(volume));
        }
        Ok(report)
    }

    async fn transfer(&self, stage: Stage, flags: &str) -> Outcome {
        crate::transfer(&self.member, &pass(stage, flags), &|_| {})
            .await
            .unwrap()
            .remove(0)
    }

    async fn move_out(&self, stage: Stage) -> Result<Outcome> {
        let pass = Pass {
            only: vec!["pvc-1".into()],
            ..pass(stage, "")
        };
        Ok(crate::move_adopted(&self.member, &pass, &|_| {}).await?.remove(0))
    }

    async fn reports(&self, code: &str) -> bool {
        crate::check(&self.member)
            .await
            .unwrap()
            .iter()
            .any(|finding| finding.code == code)
    }

    async fn may_finish(&self) -> bool {
        crate::check(&self.member)
            .await
            .unwrap()
            .iter()
            .all(|finding| finding.severity != Severity::Blocker)
    }
}

fn pod_on(node: &str) -> Value {
    json!({"metadata": {"namespace": "shop", "name": "db-0"}, "spec": {"nodeName": node, "volumes": [{"persistentVolumeClaim": {"claimName": "db"}}]}})
}
