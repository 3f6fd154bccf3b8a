//! A cluster for the tests of the model.

mod guards;
mod losses;
mod problems;

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_features::Features;
use engenho_volume_api::{DRIVER, NodeStorage, TOPOLOGY_KEY, Volume};
use foundation::finding::Finding;
use revoada_core::Role;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{Effect, Loss, Machine, Presence, Report, State, Traffic};

fn decode<T: DeserializeOwned>(object: Value) -> Option<T> {
    Some(serde_json::from_value(object).unwrap())
}

fn machine(name: &str, role: Role) -> Machine {
    Machine {
        name: name.to_owned(),
        role,
        presence: Presence::Up,
        has_replica: role.is_replica(),
        is_degraded: false,
        may_vote: role != Role::Witness,
        is_drained: false,
        is_changing_vote: false,
        relay: None,
        sole_images: Some(BTreeSet::new()),
        traffic: Traffic::default(),
    }
}

/// Returns the machines `a`, `b` and so on. Each letter of `roles` is a role's first, and `W` is a witness.
fn machines(roles: &str) -> Vec<Machine> {
    let role = |letter| match letter {
        'v' => Role::Voter,
        's' => Role::Standby,
        'W' => Role::Witness,
        _ => Role::Worker,
    };
    let named = ('a'..).zip(roles.chars());
    named
        .map(|(name, letter)| machine(&name.to_string(), role(letter)))
        .collect()
}

/// Returns the volume of the claim `shop/db`, whose replicas on `a` and `b` have these states.
fn volume(states: &[&str]) -> Volume {
    let mut volume = json!({"metadata": {"name": "v"}, "spec": {
        "replicas": states.len(), "claim": {"namespace": "shop", "name": "db"},
        "record": {"phase": "Active", "epoch": 7, "readyBytes": 1},
    }});
    for (node, state) in ["a", "b"].into_iter().zip(states) {
        volume["spec"]["record"]["replicas"][node] = json!({"state": state});
        volume["spec"]["record"]["nodes"][node] = json!({});
        volume["status"]["nodes"][node]["report"] =
            json!({"revision": 7, "replica": {"complete": *state != "Syncing"}});
    }
    serde_json::from_value(volume).unwrap()
}

/// Returns a ready pod `shop/NAME` of the Deployment that the name begins with. `spec` has further fields.
fn pod(name: &str, node: &str, spec: Value) -> Value {
    let app = name.split('-').next().unwrap();
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{app}-5d"), "uid": app, "controller": true});
    let mut pod = json!({
        "metadata": {"namespace": "shop", "name": name, "uid": name, "ownerReferences": [owner],
            "labels": {"app": app, "pod-template-hash": "5d"}},
        "spec": {"nodeName": node, "containers": [{"name": "app", "image": format!("{app}:1")}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    for (key, value) in spec.as_object().unwrap() {
        pod["spec"][key] = value.clone();
    }
    pod
}

fn owned_by(kind: &str, mut pod: Value) -> Value {
    let owner = &mut pod["metadata"]["ownerReferences"][0];
    owner["name"] = owner["uid"].clone();
    owner["kind"] = kind.into();
    owner["apiVersion"] = if kind == "Job" { "batch/v1" } else { "apps/v1" }.into();
    if kind.is_empty() {
        pod["metadata"]["ownerReferences"] = json!([]);
    }
    pod
}

struct World {
    machines: Vec<Machine>,
    state: State,
}

impl World {
    fn new(roles: &str) -> Self {
        Self::of(machines(roles), "4")
    }

    /// Gives each machine but a witness a Node with this much CPU.
    fn of(machines: Vec<Machine>, cpu: &str) -> Self {
        let mut state = State::new(Features::UNRECORDED, Some(Arc::default()));
        for Machine { name, .. } in machines.iter().filter(|it| it.role != Role::Witness) {
            let metadata = json!({"name": name, "labels": {TOPOLOGY_KEY: name, "zone": "one"},
                "annotations": {NodeStorage::ANNOTATION: "{}"}});
            let status = json!({"allocatable": {"cpu": cpu, "memory": "64Gi", "pods": "5000"}});
            state.set_node(name, decode(json!({"metadata": metadata, "status": status})));
        }
        Self { machines, state }
    }

    fn add(&mut self, pod: Value) {
        let key = format!("shop/{}", pod["metadata"]["name"].as_str().unwrap());
        self.state.set_pod(&key, decode(pod));
    }

    /// Binds the claim `shop/db` to a PersistentVolume with these further fields.
    fn bind(&mut self, mut spec: Value) {
        let metadata =
            json!({"namespace": "shop", "name": "db", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
        let claim = json!({"metadata": metadata, "spec": {"volumeName": "pv"}});
        self.state.set_claim("shop/db", decode(claim));
        spec["claimRef"] = json!({"namespace": "shop", "name": "db"});
        let volume = json!({"metadata": {"name": "pv"}, "spec": spec});
        self.state.set_persistent_volume("pv", decode(volume));
    }

    fn replicate(&mut self, volume: Volume) {
        self.bind(json!({"csi": {"driver": DRIVER, "volumeHandle": "v"}, "accessModes": ["ReadWriteOnce"]}));
        self.state.set_volume("v", Some(volume));
    }

    fn report(&self) -> Report {
        crate::predict(&self.machines, true, Ok(&self.state))
    }

    fn loss(&self, name: &str) -> Loss {
        self.report()
            .machines
            .into_iter()
            .find(|loss| loss.name == name)
            .unwrap()
    }

    /// Returns the effects of a loss, each as `SUBJECT OUTCOME CAUSE [DESTINATIONS]`.
    fn effects(&self, name: &str) -> Vec<String> {
        let describe = |effect: &Effect| {
            let cause = effect.cause.map(|cause| format!(" {cause:?}")).unwrap_or_default();
            format!(
                "{} {:?}{cause} [{}]",
                effect.subject,
                effect.outcome,
                effect.to.join(" ")
            )
        };
        self.loss(name).effects.iter().map(describe).collect()
    }

    fn risks(&self) -> Vec<Finding> {
        let findings = crate::risks(&self.machines, true, &self.report());
        assert!(findings.iter().all(crate::is_own), "{findings:?}");
        findings
    }
}

fn codes(findings: &[Finding]) -> Vec<&str> {
    findings.iter().map(|finding| &*finding.code).collect()
}
