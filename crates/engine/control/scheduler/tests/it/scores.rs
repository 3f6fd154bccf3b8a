//! Score plugins.

use serde_json::{Value, json};

use crate::it::world::{World, full_pod, node, numbers, pod, requesting};

fn busy(cpu: &str, memory: &str) -> k8s_openapi::api::core::v1::Pod {
    pod(
        &format!("busy-{cpu}-{memory}"),
        json!({"containers": requesting(json!({"cpu": cpu, "memory": memory}))}),
    )
}

#[test]
fn resource_score_follows_the_strategy() {
    let world = || World::new([node("a", json!({})), node("b", json!({}))]).run("a", busy("2", "4Gi"));
    let fresh = busy("1", "2Gi");
    let strategy = |strategy: Value| json!({"scoringStrategy": strategy});
    let shape =
        json!([{"utilization": 0, "score": 0}, {"utilization": 50, "score": 10}, {"utilization": 100, "score": 0}]);
    let table = [
        (json!({}), (25, 75)),
        (strategy(json!({"type": "MostAllocated"})), (75, 25)),
        (
            strategy(json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": {"shape": shape}})),
            (50, 50),
        ),
    ];
    for (args, (a, b)) in table {
        let mut world = world().with_args("NodeResourcesFit", args.clone());
        assert_eq!(
            world.scores("NodeResourcesFit", &fresh),
            numbers([("a", a), ("b", b)]),
            "{args}"
        );
    }
}

#[test]
fn balanced_allocation_scores_higher() {
    let mut world = World::new([node("a", json!({})), node("b", json!({}))])
        .run("a", busy("3", "1Gi"))
        .run("b", busy("1", "2Gi"));
    let scores = world.scores("NodeResourcesBalancedAllocation", &busy("1", "2Gi"));
    // 4 of 4 cores and 3 of 8 GiB, against 2 of 4 and 4 of 8.
    assert_eq!(scores, numbers([("a", 68), ("b", 100)]));
    assert!(
        world
            .scores("NodeResourcesBalancedAllocation", &pod("p", json!({})))
            .is_empty()
    );
}

#[test]
fn taints_and_preferred_labels_count() {
    let taint = json!({"spec": {"taints": [{"key": "k", "effect": "PreferNoSchedule"}]}});
    let mut world = World::new([
        node("a", taint),
        node("b", json!({"metadata": {"labels": {"disk": "ssd"}}})),
        node("c", json!({"metadata": {"labels": {"disk": "ssd", "new": "yes"}}})),
    ]);
    let prefer = |weight: i32, key: &str| json!({"weight": weight, "preference": {"matchExpressions": [{"key": key, "operator": "Exists"}]}});
    let terms = json!({"preferredDuringSchedulingIgnoredDuringExecution": [prefer(10, "disk"), prefer(30, "new")]});
    let pod = pod("p", json!({"affinity": {"nodeAffinity": terms}}));
    assert_eq!(
        world.scores("TaintToleration", &pod),
        numbers([("a", 0), ("b", 100), ("c", 100)])
    );
    assert_eq!(
        world.scores("NodeAffinity", &pod),
        numbers([("a", 0), ("b", 25), ("c", 100)])
    );
    assert_eq!(world.node_or_message(&pod), "c");
}

#[test]
fn nodes_with_the_image_score_higher() {
    let images = json!({"status": {"images": [{"names": ["busybox:latest"], "sizeBytes": 1_048_576_000}]}});
    let mut world = World::new([node("a", images), node("b", json!({}))]);
    // Half of the nodes have the image, so half of its size counts: 500 MiB on the scale from 23 to 1000.
    assert_eq!(
        world.scores("ImageLocality", &pod("p", json!({}))),
        numbers([("a", 48), ("b", 0)])
    );
    world
        .cluster
        .announce_images(["a", "b", "gone"].map(|node| (node, "docker.io/library/busybox:latest", 1000 << 20)));
    assert_eq!(
        world.scores("ImageLocality", &pod("p", json!({}))),
        numbers([("a", 100), ("b", 100)])
    );
}

#[test]
fn replicas_spread_by_default() {
    use engenho_scheduler::{OwnerKind, Selector};
    let web = |name: &str| {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "1", "controller": true});
        full_pod(
            name,
            json!({"metadata": {"labels": {"app": "web"}, "ownerReferences": [owner]}}),
        )
    };
    let zoned = |name: &str, zone: &str| {
        node(
            name,
            json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}}),
        )
    };
    let mut world = World::new([zoned("a", "1"), zoned("b", "1"), zoned("c", "2")]).run("a", web("one"));
    assert!(
        world.scores("PodTopologySpread", &web("p")).is_empty(),
        "nothing says that they belong together"
    );
    let selector = Selector::parse("app=web").unwrap();
    world
        .cluster
        .owners_mut()
        .upsert_workload(OwnerKind::ReplicaSet, "default/web", selector);
    let scores = world.scores("PodTopologySpread", &web("p"));
    assert!(scores["c"] > scores["b"] && scores["b"] > scores["a"], "{scores:?}");
    assert_eq!(scores["c"], 100);
}

#[test]
fn preferred_pod_affinity_raises_and_anti_affinity_lowers_scores() {
    let labelled = |name: &str, app: &str, spec: Value| {
        full_pod(name, json!({"metadata": {"labels": {"app": app}}, "spec": spec}))
    };
    let prefers = |kind: &str, app: &str| {
        let term = json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"});
        json!({"affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution":
            [{"weight": 10, "podAffinityTerm": term}]}}})
    };
    let world = || World::new([node("a", json!({})), node("b", json!({})), node("c", json!({}))]);
    let mut own = world().run("a", labelled("cache", "cache", json!({})));
    let near = labelled("p", "web", prefers("podAffinity", "cache"));
    assert_eq!(
        own.scores("InterPodAffinity", &near),
        numbers([("a", 100), ("b", 0), ("c", 0)])
    );
    let far = labelled("p", "web", prefers("podAntiAffinity", "cache"));
    assert_eq!(
        own.scores("InterPodAffinity", &far),
        numbers([("a", 0), ("b", 100), ("c", 100)])
    );
    let mut theirs = world().run("b", labelled("cache", "cache", prefers("podAffinity", "web")));
    let plain = labelled("p", "web", json!({}));
    assert_eq!(
        theirs.scores("InterPodAffinity", &plain),
        numbers([("a", 0), ("b", 100), ("c", 0)])
    );
}

#[test]
fn replica_goes_to_a_node_without_one_unless_the_pod_or_the_profile_prefers_otherwise() {
    let web = |name: &str, mut spec: Value| {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "u", "controller": true});
        spec["containers"] = requesting(json!({"cpu": "100m", "memory": "64Mi"}));
        full_pod(
            name,
            json!({"metadata": {"labels": {"app": "web"}, "ownerReferences": [owner]}, "spec": spec}),
        )
    };
    // The first replica's node has the image and far more room.
    let world = || {
        let images = json!({"status": {"images": [{"names": ["busybox:latest"], "sizeBytes": 4_000_000_000_u64}]}});
        let nodes = [node("a", images), node("b", json!({}))];
        let mut world = World::new(nodes)
            .run("a", web("one", json!({})))
            .run("b", busy("3", "6Gi"));
        let selector = engenho_scheduler::Selector::parse("app=web").unwrap();
        let owners = world.cluster.owners_mut();
        owners.upsert_workload(engenho_scheduler::OwnerKind::ReplicaSet, "default/web", selector);
        world
    };
    let plain = web("two", json!({}));
    assert_eq!(world().node_or_message(&plain), "b");
    assert_eq!(world().scores("ReplicaSpread", &plain), numbers([("a", 0), ("b", 100)]));

    let on_a = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
    let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": on_a}]});
    let attracted = web("two", json!({"affinity": {"nodeAffinity": preferred}}));
    assert_eq!(world().node_or_message(&attracted), "a");

    let mut packing = world().with_args(
        "NodeResourcesFit",
        json!({"scoringStrategy": {"type": "MostAllocated"}}),
    );
    assert!(packing.scores("ReplicaSpread", &plain).is_empty());
    let mut unspread = world().with_args("PodTopologySpread", json!({"defaultingType": "List"}));
    assert_eq!(unspread.node_or_message(&plain), "a");
}
