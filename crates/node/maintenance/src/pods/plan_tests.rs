//! Tests of the pods' fates, and of their order.

use engenho_features::Features;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;

fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn owned_by(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "v1", "kind": kind, "name": name, "uid": name, "controller": true}])
}

/// Builds a ready pod. The name of its owner is the part of its own before the dash.
fn pod(name: &str, node: &str, kind: &str, more: &Value) -> Pod {
    let app = name.split('-').next().unwrap();
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let mut spec = json!({"nodeName": node, "containers": [{"name": "a", "volumeMounts": mounts}]});
    for (key, value) in more.as_object().unwrap() {
        spec[key] = value.clone();
    }
    let owners = (!kind.is_empty()).then(|| owned_by(kind, app));
    let conditions = ["Ready", "PodScheduled"].map(|name| json!({"type": name, "status": "True"}));
    typed(json!({
        "metadata": {"namespace": "ns", "name": name, "uid": name, "labels": {"app": app}, "ownerReferences": owners},
        "spec": spec,
        "status": {"phase": "Running", "conditions": conditions},
    }))
}

fn claim(name: &str) -> Value {
    json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]})
}

/// Builds two nodes, the Deployment `web`, the claim `data`, and the claim `local` on n1.
fn cluster(pods: Vec<Pod>) -> Snapshot {
    let room = json!({"pods": "110", "cpu": "1", "memory": "1Gi"});
    let node = |name| json!({"metadata": {"name": name, "labels": {"host": name}}, "status": {"allocatable": room}});
    let selector = json!({"matchLabels": {"pod-template-hash": "h"}});
    let set = json!({"uid": "web", "ownerReferences": owned_by("Deployment", "site")});
    let claim = |name| json!({"metadata": {"namespace": "ns", "name": name}, "spec": {"volumeName": name}});
    let on_n1 = json!([{"matchExpressions": [{"key": "host", "operator": "In", "values": ["n1"]}]}]);
    let affinity = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": on_n1}}});
    Snapshot {
        features: Features::V1_34,
        nodes: typed(json!([node("n1"), node("n2")])),
        pods,
        sets: typed(
            json!([{"metadata": set, "spec": {"selector": selector, "template": {"spec": {"containers": []}}}}]),
        ),
        deployments: typed(json!([{"metadata": {"uid": "site"}}])),
        budgets: Vec::new(),
        claims: typed(json!([claim("data"), claim("local")])),
        persistent_volumes: typed(json!([{"metadata": {"name": "local"}, "spec": affinity}])),
        volumes: Vec::new(),
        addresses: Vec::new(),
    }
}

fn requests(cluster: &Snapshot, ready_pods: &BTreeMap<String, usize>) -> Vec<String> {
    let moves = cluster.moves("n1", &cluster.fates("n1"), ready_pods, Patience::default());
    let text = |(pod, mode): &(&Pod, &str)| format!("{} {mode}", name(&pod.metadata));
    moves.requests.iter().map(text).collect()
}

fn set_condition(pod: &mut Pod, condition: &Value) {
    pod.status.as_mut().unwrap().conditions = Some(vec![typed(condition.clone())]);
}

#[test]
fn each_kind_of_pod_gets_its_fate() {
    let stay = |reason: &str| Fate::Stay(reason.to_owned());
    let plain = json!({});
    let pinned = json!({"nodeSelector": {"host": "n1"}});
    let host_path = json!({"volumes": [{"name": "v", "hostPath": {"path": "/a"}}]});
    let tolerant = json!({"tolerations": [{"operator": "Exists"}]});
    for (name, kind, spec, expected) in [
        ("web-a", "ReplicaSet", &plain, Fate::Surge),
        ("web-a", "ReplicaSet", &claim("data"), Fate::Evict),
        ("db-0", "StatefulSet", &plain, Fate::Evict),
        ("logs-a", "DaemonSet", &plain, Fate::Resident),
        ("static-a", "Node", &plain, Fate::Resident),
        ("bare", "", &plain, stay("no controller would replace it")),
        ("web-a", "ReplicaSet", &pinned, stay("it fits on no other node")),
        (
            "web-a",
            "ReplicaSet",
            &host_path,
            stay("it writes to a hostPath volume"),
        ),
        ("web-a", "ReplicaSet", &tolerant, stay("it tolerates the cordon")),
        (
            "db-0",
            "StatefulSet",
            &claim("local"),
            stay("the data of its claim local is only there"),
        ),
    ] {
        let cluster = cluster(vec![pod(name, "n1", kind, spec)]);
        assert_eq!(cluster.fates("n1")[0].1, expected, "{kind} {spec}");
    }
    let replicated = cluster(vec![
        pod("db-0", "n1", "StatefulSet", &claim("local")),
        pod("db-1", "n2", "StatefulSet", &plain),
    ]);
    assert_eq!(replicated.fates("n1")[0].1, Fate::Park);
}

#[test]
fn room_is_counted_once() {
    let large = json!({"containers": [{"name": "a", "resources": {"requests": {"cpu": "600m"}}}]});
    let cluster = cluster(
        ["a-0", "b-0"]
            .map(|name| pod(name, "n1", "StatefulSet", &large))
            .to_vec(),
    );
    let fates = cluster.fates("n1");
    assert!(fates[0].1 == Fate::Evict && matches!(fates[1].1, Fate::Stay(_)));
}

#[test]
fn pods_of_one_claim_stop_together_despite_their_budget() {
    let mut cluster = cluster(
        ["web-a", "web-b"]
            .map(|name| pod(name, "n1", "ReplicaSet", &claim("data")))
            .to_vec(),
    );
    cluster.budgets = typed(json!([{
        "metadata": {"namespace": "ns", "name": "web"}, "spec": {"selector": {"matchLabels": {"app": "web"}}},
    }]));
    assert_eq!(requests(&cluster, &BTreeMap::new()), ["web-a delete", "web-b delete"]);

    // The budget also covers a pod that is still starting.
    cluster.pods.push(pod("web-c", "n2", "ReplicaSet", &json!({})));
    set_condition(&mut cluster.pods[2], &json!({"type": "Ready", "status": "False"}));
    assert!(requests(&cluster, &BTreeMap::new()).is_empty());

    cluster.pods[2] = pod("bare", "n1", "", &claim("data"));
    assert!(cluster.fates("n1").iter().all(|it| matches!(it.1, Fate::Stay(_))));
}

#[test]
fn workload_without_a_surge_loses_one_pod_at_a_time() {
    let mut cluster = cluster(
        ["db-0", "db-1"]
            .map(|name| pod(name, "n1", "StatefulSet", &json!({})))
            .to_vec(),
    );
    let ready_pods = cluster.ready_pods("n1");
    assert_eq!(requests(&cluster, &ready_pods), ["db-0 evict"]);
    cluster.pods[0] = pod("db-0", "n2", "StatefulSet", &json!({}));
    assert_eq!(requests(&cluster, &ready_pods), ["db-1 evict"]);
    set_condition(&mut cluster.pods[0], &json!({"type": "Ready", "status": "False"}));
    assert!(requests(&cluster, &ready_pods).is_empty());
    assert_eq!(cluster.unready(&ready_pods, false), ["pod ns/db-0 to be ready"]);
}

#[test]
fn last_ready_pod_outlasts_a_replacement_without_room() {
    let mut cluster = cluster(vec![
        pod("web-a", "n1", "ReplicaSet", &json!({})),
        pod("web-b", "", "ReplicaSet", &json!({})),
    ]);
    cluster.pods[0].metadata.annotations = Some([(REPLACE.to_owned(), SURGE.to_owned())].into());
    let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    set_condition(&mut cluster.pods[1], &unschedulable);
    assert!(requests(&cluster, &BTreeMap::new()).is_empty());
    cluster.pods.push(pod("web-c", "n2", "ReplicaSet", &json!({})));
    assert_eq!(requests(&cluster, &BTreeMap::new()), ["web-a evict"]);
}

#[test]
fn forced_drain_gives_up_on_an_overdue_replacement() {
    let mut cluster = cluster(vec![pod("web-a", "n1", "ReplicaSet", &json!({}))]);
    cluster.pods[0].metadata.annotations = Some([(REPLACE.to_owned(), SURGE.to_owned())].into());
    for (force, is_overdue, expected) in [(true, false, None), (false, true, None), (true, true, Some(DELETE))] {
        let patience = Patience { force, is_overdue };
        let moves = cluster.moves("n1", &cluster.fates("n1"), &cluster.ready_pods("n1"), patience);
        assert_eq!(moves.requests.first().map(|it| it.1), expected);
    }
}

#[test]
fn pod_whose_data_devices_or_image_cannot_follow_stays() {
    let never = json!({"containers": [{"name": "a", "image": "app:1", "imagePullPolicy": "Never"}]});
    let moves = |spec: &Value, change: fn(&mut Snapshot)| {
        let mut cluster = cluster(vec![pod("db-0", "n1", "StatefulSet", spec)]);
        change(&mut cluster);
        cluster.fates("n1")[0].1 == Fate::Evict
    };
    assert!(!moves(&json!({"resourceClaims": [{"name": "gpu"}]}), |_| {}));
    assert!(!moves(&never, |_| {}));
    assert!(moves(&never, |cluster| {
        cluster.nodes[1].status.as_mut().unwrap().images = typed(json!([{"names": ["docker.io/library/app:1"]}]));
    }));
    assert!(!moves(&claim("local"), |cluster| {
        cluster.persistent_volumes[0].spec = typed(json!({"hostPath": {"path": "/srv"}}));
    }));
}

#[test]
fn stopping_pod_is_awaited_and_only_force_shortens_its_grace_period() {
    let stopping = |name, grace_s| {
        let mut pod = pod(name, "n1", "StatefulSet", &json!({}));
        pod.metadata.deletion_timestamp = typed(json!("2030-01-01T00:00:00Z"));
        pod.metadata.deletion_grace_period_seconds = Some(grace_s);
        pod
    };
    let cluster = cluster(vec![stopping("slow-0", 9999), stopping("quick-0", FORCED_GRACE_S)]);
    let fates = cluster.fates("n1");
    assert!(fates.is_empty());
    let expected = ["pod ns/slow-0 to stop", "pod ns/quick-0 to stop"];
    assert_eq!(cluster.lingering("n1", &fates), expected);
    for (force, expected) in [(false, &[][..]), (true, &["slow-0"])] {
        let patience = Patience {
            force,
            is_overdue: false,
        };
        let hurried = cluster.moves("n1", &fates, &BTreeMap::new(), patience).hurried;
        assert_eq!(Vec::from_iter(hurried.iter().map(|pod| name(&pod.metadata))), expected);
    }
}
