//! Benchmark of the model on a large cluster. Run `cargo bench -p engenho-survival`.
//!
//! Each run predicts the loss of every machine and lists the problems of workloads, as `engenho status` does after a
//! change. The pods are in Deployments of ten replicas, and request half of all CPU. Every tenth has an anti-affinity.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use engenho_features::Features;
use engenho_survival::{Machine, Presence, State, Traffic, predict, workloads};
use engenho_volume_api::TOPOLOGY_KEY;
use k8s_openapi::api::core::v1::{Node, Pod};
use revoada_core::Role;
use serde_json::json;

const PODS: usize = 10_000;
const RUNS: usize = 11;

fn machine(index: usize) -> Machine {
    let role = if index < 3 { Role::Voter } else { Role::Worker };
    Machine {
        name: format!("m{index}"),
        role,
        presence: Presence::Up,
        has_replica: role.is_replica(),
        is_degraded: false,
        may_vote: true,
        is_drained: false,
        is_changing_vote: false,
        relay: None,
        sole_images: Some(BTreeSet::new()),
        traffic: Traffic::default(),
    }
}

fn node(name: &str, millicores: usize) -> Node {
    let node = json!({
        "metadata": {"name": name, "labels": {TOPOLOGY_KEY: name}},
        "status": {"allocatable": {"cpu": format!("{millicores}m"), "memory": "64Gi", "pods": "5000"}},
    });
    serde_json::from_value(node).expect("a node")
}

fn pod(index: usize, node: &str) -> Pod {
    let app = format!("app{}", index / 10);
    let name = format!("pod-{index}");
    let mut pod = json!({
        "metadata": {"namespace": "shop", "name": name, "uid": name, "labels": {"app": app, "pod-template-hash": "5d"},
            "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{app}-5d"), "uid": app, "controller": true}]},
        "spec": {"nodeName": node, "containers": [{"name": "app", "resources": {"requests": {"cpu": "10m"}}}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    if (index / 10).is_multiple_of(10) {
        let term = json!({"topologyKey": TOPOLOGY_KEY, "labelSelector": {"matchLabels": {"app": app}}});
        pod["spec"]["affinity"] =
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    }
    serde_json::from_value(pod).expect("a pod")
}

fn measure(count: usize) {
    let machines = Vec::from_iter((0..count).map(machine));
    let mut state = State::new(Features::UNRECORDED, Some(Arc::default()));
    for Machine { name, .. } in &machines {
        state.set_node(name, Some(node(name, 20 * PODS / count)));
    }
    for (index, machine) in (0..PODS).zip(machines.iter().cycle()) {
        state.set_pod(&format!("shop/pod-{index}"), Some(pod(index, &machine.name)));
    }
    let mut times = Vec::from_iter((0..RUNS).map(|_| {
        let started = Instant::now();
        black_box(predict(&machines, true, Ok(&state)));
        black_box(workloads(&state, &machines, 0));
        started.elapsed()
    }));
    times.sort();
    println!(
        "{PODS} pods on {count} machines: median {:.1?}, longest {:.1?} of {RUNS} runs; {}",
        times[RUNS / 2],
        times[RUNS - 1],
        predict(&machines, true, Ok(&state)).summary
    );
}

fn main() {
    for count in [10, 30, 100] {
        measure(count);
    }
}
