//! Benchmark of scheduling latency and of the snapshot's memory for a large cluster.
//!
//! Run `cargo bench -p engenho-scheduler` on Linux. Each line is the mean over a run in which every pod is scheduled,
//! assumed on its node, and later removed, as the scheduler's loop does. Times are CPU time, so other load on the
//! machine does not count.

use std::time::Duration;

use engenho_scheduler::{Cluster, Decision, OwnerKind, Profile, Selector, Volumes, schedule};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

const DECISIONS: usize = 10_000;
/// Number of concurrently running pods per app.
const REPLICAS: usize = 100;
const APPS: usize = 50;

fn node(at: usize) -> Node {
    let name = format!("node-{at}");
    let images: Vec<Value> = (0..20)
        .map(|image| json!({"names": [format!("registry/app-{}:v1", (at + image) % 200)], "sizeBytes": 50_000_000}))
        .collect();
    let node = json!({
        "metadata": {"name": name, "labels": {
            "kubernetes.io/hostname": name,
            "kubernetes.io/os": "linux",
            "kubernetes.io/arch": "amd64",
            "topology.kubernetes.io/region": "r",
            "topology.kubernetes.io/zone": format!("z{}", at % 3),
        }},
        "status": {
            "allocatable": {"cpu": "32", "memory": "128Gi", "ephemeral-storage": "100Gi", "pods": "110"},
            "images": images,
        },
    });
    serde_json::from_value(node).expect("a node")
}

fn pod(at: usize, owned: bool, spec: &Value) -> Pod {
    let app = format!("app-{}", at % APPS);
    let owner = json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": app, "uid": app, "controller": true}]);
    let mut pod = json!({
        "metadata": {
            "name": format!("{app}-{at}"), "namespace": "default", "uid": format!("uid-{at}"),
            "labels": {"app": app, "pod-template-hash": "5d4f8c7b9"},
            "ownerReferences": if owned { owner } else { json!([]) },
        },
        "spec": {"containers": [{"name": "main", "image": format!("registry/{app}:v1"),
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}],
            "tolerations": [
                {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
                {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
            ]},
    });
    for (key, value) in spec.as_object().into_iter().flatten() {
        pod["spec"][key] = value.clone();
    }
    serde_json::from_value(pod).expect("a pod")
}

fn cluster(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(engenho_features::Features::V1_34);
    (0..nodes).for_each(|at| cluster.upsert_node(&node(at)));
    for app in 0..APPS {
        let selector = Selector::of_labels(&[("app".to_owned(), format!("app-{app}"))].into());
        cluster
            .owners_mut()
            .upsert_workload(OwnerKind::ReplicaSet, &format!("default/app-{app}"), selector);
    }
    cluster
}

fn measure(name: &str, nodes: usize, owned: bool, spec: &Value) {
    let mut cluster = cluster(nodes);
    let profile = Profile::default();
    let pods: Vec<Pod> = (0..DECISIONS).map(|at| pod(at, owned, spec)).collect();
    let (mut placed, start) = (0, processor_time());
    for (at, pod) in pods.iter().enumerate() {
        if let Decision::Placed(placement) = schedule(&mut cluster, &profile, pod, at as u64) {
            cluster.assume(pod, &placement.node, &Volumes::default());
            placed += 1;
        }
        if let Some(old) = at.checked_sub(REPLICAS * APPS) {
            let old = &pods[old].metadata;
            cluster.remove_pod(&format!("default/{}", old.name.as_deref().unwrap_or_default()));
        }
    }
    let each = (processor_time() - start) / DECISIONS as u32;
    println!("{name:<42} {nodes:>5} nodes {each:>10.1?} a pod, {placed} of {DECISIONS} placed");
}

/// Returns the CPU time that this process has used.
fn processor_time() -> Duration {
    let times = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let running = times.split(' ').next().and_then(|running| running.parse().ok());
    Duration::from_nanos(running.unwrap_or(0))
}

/// Returns the RSS of this process in MiB.
fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = status
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse().ok())
        .unwrap_or(0);
    pages * 4096 / (1 << 20)
}

/// Measures the memory of a large snapshot. Runs first, before the allocator has freed memory to reuse.
fn measure_memory() {
    let before = resident_mib();
    let mut cluster = cluster(5_000);
    for at in 0..100_000 {
        let mut pod = pod(at, true, &json!({}));
        pod.spec.as_mut().expect("a spec").node_name = Some(format!("node-{}", at % 5_000));
        cluster.upsert_pod(&pod);
    }
    println!(
        "{} pods on 5000 nodes take {} MiB",
        cluster.pod_count(),
        resident_mib() - before
    );
}

fn main() {
    measure_memory();
    let term = |kind: &str, key: &str| {
        let selector = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["app-1", "app-2"]}]});
        json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution":
            [{"labelSelector": selector, "topologyKey": key}]}}})
    };
    let spread = json!({"topologySpreadConstraints": [{"maxSkew": 5, "topologyKey": "topology.kubernetes.io/zone",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"pod-template-hash": "5d4f8c7b9"}}}]});
    let huge = json!({"containers": [{"name": "main", "resources": {"requests": {"cpu": "31900m"}}}], "priority": 1});
    measure("plain pods", 1_000, false, &json!({}));
    measure("pods of ReplicaSets", 1_000, true, &json!({}));
    measure("pods of ReplicaSets", 5_000, true, &json!({}));
    measure("spread over zones", 1_000, false, &spread);
    measure(
        "apart from two apps on every node",
        1_000,
        false,
        &term("podAntiAffinity", "kubernetes.io/hostname"),
    );
    measure("pods that no node has room for", 100, false, &huge);
}
