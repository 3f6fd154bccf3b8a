//! Filter plugins and their rejection messages.

use serde_json::{Value, json};

use crate::it::world::{World, full_pod, node, pod, requesting, texts};

fn labels(labels: Value) -> Value {
    json!({"metadata": {"labels": labels}})
}

#[test]
fn a_message_counts_nodes_by_reason() {
    let taints = json!({"spec": {"taints": [{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]}});
    let mut world = World::new([
        node("a", json!({})),
        node("b", taints),
        node("c", json!({"spec": {"unschedulable": true}})),
        node("d", json!({"status": {"allocatable": {"cpu": "1"}}})),
    ])
    .run(
        "a",
        pod(
            "busy",
            json!({"containers": requesting(json!({"cpu": "3", "memory": "8Gi"}))}),
        ),
    );
    let big = pod(
        "big",
        json!({"containers": requesting(json!({"cpu": "2", "memory": "1Gi"}))}),
    );
    assert_eq!(
        world.node_or_message(&big),
        "0/4 nodes are available: 1 Insufficient memory, 1 node(s) had untolerated taint {gpu: yes}, 1 node(s) were \
         unschedulable, 2 Insufficient cpu. no new claims to deallocate, preemption: 0/4 nodes are available: 1 No \
         preemption victims found for incoming pod, 3 Preemption is not helpful for scheduling."
    );
    assert_eq!(
        World::new([]).node_or_message(&big),
        "no nodes available to schedule pods"
    );
}

#[test]
fn taints_and_cordons_need_tolerations() {
    let taint = |effect: &str| json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": effect}]}});
    let mut world = World::new([
        node("execute", taint("NoExecute")),
        node("prefer", taint("PreferNoSchedule")),
        node("schedule", taint("NoSchedule")),
        node("cordoned", json!({"spec": {"unschedulable": true}})),
    ]);
    let taint = "TaintToleration: node(s) had untolerated taint {k: v}";
    let cordon = "NodeUnschedulable: node(s) were unschedulable";
    let table = [
        (json!([]), [taint, "ok", taint, cordon]),
        (json!([{"operator": "Exists"}]), ["ok", "ok", "ok", "ok"]),
        (json!([{"key": "k", "value": "v"}]), ["ok", "ok", "ok", cordon]),
        (
            json!([{"key": "k", "operator": "Exists", "effect": "NoSchedule"}]),
            [taint, "ok", "ok", cordon],
        ),
        (json!([{"key": "k", "value": "other"}]), [taint, "ok", taint, cordon]),
        (
            json!([{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}]),
            [taint, "ok", taint, "ok"],
        ),
    ];
    for (tolerations, [execute, prefer, schedule, cordoned]) in table {
        let expected = texts([
            ("execute", execute),
            ("prefer", prefer),
            ("schedule", schedule),
            ("cordoned", cordoned),
        ]);
        let pod = pod("p", json!({"tolerations": tolerations}));
        assert_eq!(world.verdicts(&pod), expected, "{tolerations}");
    }
}

#[test]
fn nodes_are_required_by_labels_and_name() {
    let mut world = World::new([node("a", labels(json!({"disk": "ssd"}))), node("b", json!({}))]);
    let no = "NodeAffinity: node(s) didn't match Pod's node affinity/selector";
    let ssd = pod("p", json!({"nodeSelector": {"disk": "ssd"}}));
    assert_eq!(world.verdicts(&ssd), texts([("a", "ok"), ("b", no)]));
    let only = |names: Value| {
        let field = json!({"key": "metadata.name", "operator": "In", "values": names});
        let terms = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
        pod(
            "p",
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}),
        )
    };
    assert_eq!(world.node_or_message(&only(json!(["b"]))), "b");
    assert_eq!(
        world.node_or_message(&only(json!(["c"]))),
        "0/2 nodes are available: 2 node(s) didn't satisfy plugin(s) [NodeAffinity]. no new claims to deallocate, \
         preemption: 0/2 nodes are available: 2 Preemption is not helpful for scheduling."
    );
    let mut world = world.with_args(
        "NodeAffinity",
        json!({"addedAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
            {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]}]}}}),
    );
    let enforced = "NodeAffinity: node(s) didn't match scheduler-enforced node affinity";
    assert_eq!(
        world.verdicts(&pod("p", json!({}))),
        texts([("a", enforced), ("b", "ok")])
    );
}

#[test]
fn host_ports_conflict_by_address_and_protocol() {
    let port = |ip: Value, protocol: &str| {
        let port = json!({"containerPort": 80, "hostPort": 80, "hostIP": ip, "protocol": protocol});
        json!({"containers": [{"name": "main", "ports": [port]}]})
    };
    let mut world = World::new([node("a", json!({}))]).run("a", pod("taken", port(json!("10.0.0.1"), "TCP")));
    let no = "NodePorts: node(s) didn't have free ports for the requested pod ports";
    let table = [
        (port(json!("10.0.0.1"), "TCP"), no),
        (port(Value::Null, "TCP"), no),
        (port(json!("10.0.0.2"), "TCP"), "ok"),
        (port(Value::Null, "UDP"), "ok"),
    ];
    for (spec, expected) in table {
        assert_eq!(
            world.verdicts(&pod("p", spec.clone())),
            texts([("a", expected)]),
            "{spec}"
        );
    }
}

#[test]
fn each_resource_request_must_fit() {
    let small = json!({"status": {"allocatable": {"pods": "1", "example.com/gpu": "2"}}});
    let mut world = World::new([node("a", small)]);
    let table = [
        (json!({"example.com/gpu": "2"}), "ok"),
        (
            json!({"example.com/gpu": "3"}),
            "NodeResourcesFit: Insufficient example.com/gpu",
        ),
        (
            json!({"cpu": "5", "memory": "9Gi", "ephemeral-storage": "11Gi"}),
            "NodeResourcesFit: Insufficient cpu, Insufficient memory, Insufficient ephemeral-storage",
        ),
    ];
    for (requests, expected) in table {
        let pod = pod("p", json!({"containers": requesting(requests.clone())}));
        assert_eq!(world.verdicts(&pod), texts([("a", expected)]), "{requests}");
    }
    let mut world = world.run("a", pod("other", json!({})));
    let full = texts([("a", "NodeResourcesFit: Too many pods")]);
    assert_eq!(world.verdicts(&pod("p", json!({}))), full);
    let args = json!({"ignoredResourceGroups": ["example.com"]});
    let mut world = World::new([node("a", json!({}))]).with_args("NodeResourcesFit", args);
    let gpu = pod("p", json!({"containers": requesting(json!({"example.com/gpu": "1"}))}));
    assert_eq!(world.node_or_message(&gpu), "a");
}

fn web(name: &str, spec: Value) -> k8s_openapi::api::core::v1::Pod {
    full_pod(name, json!({"metadata": {"labels": {"app": "web"}}, "spec": spec}))
}

fn zoned(name: &str, zone: &str) -> k8s_openapi::api::core::v1::Node {
    node(name, labels(json!({"topology.kubernetes.io/zone": zone})))
}

#[test]
fn pods_spread_over_zones() {
    let spread = |more: Value| {
        let mut constraint = json!({
            "maxSkew": 1,
            "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}},
        });
        crate::it::world::over(&mut constraint, &more);
        web("p", json!({"topologySpreadConstraints": [constraint]}))
    };
    let gone = json!({"metadata": {"labels": {"app": "web"}, "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let leaving = full_pod("leaving", gone);
    let mut world = World::new([
        zoned("a", "1"),
        zoned("b", "1"),
        zoned("c", "2"),
        node("none", json!({})),
    ])
    .run("a", web("one", json!({})))
    .run("b", leaving);
    let full = "PodTopologySpread: node(s) didn't match pod topology spread constraints";
    let missing = "PodTopologySpread: node(s) didn't match pod topology spread constraints (missing required label)";
    let table = [
        (json!({}), [full, full, "ok", missing]),
        (json!({"maxSkew": 2}), ["ok", "ok", "ok", missing]),
        (json!({"maxSkew": 1, "minDomains": 3}), [full, full, "ok", missing]),
        (
            json!({"labelSelector": {"matchLabels": {"app": "db"}}}),
            ["ok", "ok", "ok", missing],
        ),
        (
            json!({"labelSelector": {}, "matchLabelKeys": ["app"]}),
            [full, full, "ok", missing],
        ),
    ];
    for (more, [a, b, c, none]) in table {
        let expected = texts([("a", a), ("b", b), ("c", c), ("none", none)]);
        assert_eq!(world.verdicts(&spread(more.clone())), expected, "{more}");
    }
}

#[test]
fn skew_is_measured_against_the_emptiest_zone() {
    let constraint = json!({"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}});
    let next = web("p", json!({"topologySpreadConstraints": [constraint]}));
    let mut world = World::new([zoned("a", "1"), zoned("b", "2")])
        .run("a", web("one", json!({})))
        .run("b", web("two", json!({})));
    assert_eq!(world.verdicts(&next), texts([("a", "ok"), ("b", "ok")]));
    world.cluster.remove_pod("default/two");
    let full = "PodTopologySpread: node(s) didn't match pod topology spread constraints";
    assert_eq!(world.verdicts(&next), texts([("a", full), ("b", "ok")]));
}

#[test]
fn required_pod_affinity_and_anti_affinity_filter_nodes() {
    let term = |app: &str, topology: &str| {
        json!({"requiredDuringSchedulingIgnoredDuringExecution":
            [{"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": topology}]})
    };
    let (zone, host) = ("topology.kubernetes.io/zone", "kubernetes.io/hostname");
    let lonely = json!({"affinity": {"podAntiAffinity": term("db", host)}});
    let mut world = World::new([zoned("a", "1"), zoned("b", "1"), zoned("c", "2")]).run("a", web("web", lonely));
    let near = "InterPodAffinity: node(s) didn't match pod affinity rules";
    let far = "InterPodAffinity: node(s) didn't match pod anti-affinity rules";
    let kept_off = "InterPodAffinity: node(s) didn't satisfy existing pods anti-affinity rules";
    let with = |app: &str, kind: &str, term: Value| {
        full_pod(
            "p",
            json!({"metadata": {"labels": {"app": app}}, "spec": {"affinity": {kind: term}}}),
        )
    };
    let table = [
        (with("x", "podAffinity", term("web", zone)), ["ok", "ok", near]),
        (with("x", "podAffinity", term("web", host)), ["ok", near, near]),
        (with("x", "podAntiAffinity", term("web", zone)), [far, far, "ok"]),
        (
            with("db", "podAntiAffinity", term("none", zone)),
            [kept_off, "ok", "ok"],
        ),
        // The first pod with affinity to itself fits anywhere. A pod with affinity to absent pods fits nowhere.
        (with("new", "podAffinity", term("new", zone)), ["ok", "ok", "ok"]),
        (with("new", "podAffinity", term("other", zone)), [near, near, near]),
    ];
    for (pod, [a, b, c]) in table {
        let expected = texts([("a", a), ("b", b), ("c", c)]);
        assert_eq!(world.verdicts(&pod), expected, "{:?}", pod.spec.unwrap().affinity);
    }
}

#[test]
fn affinity_reaches_other_namespaces_by_selector() {
    let term = |more: Value| {
        let mut term =
            json!({"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": "kubernetes.io/hostname"});
        crate::it::world::over(&mut term, &more);
        let near = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        pod("p", json!({"affinity": {"podAffinity": near}}))
    };
    let other = full_pod(
        "web",
        json!({"metadata": {"namespace": "shop", "labels": {"app": "web"}}}),
    );
    let mut world = World::new([node("a", json!({})), node("b", json!({}))]).run("b", other);
    world
        .cluster
        .upsert_namespace("shop", [("team".to_owned(), "one".to_owned())].into());
    assert!(world.node_or_message(&term(json!({}))).starts_with("0/2"));
    assert_eq!(world.node_or_message(&term(json!({"namespaces": ["shop"]}))), "b");
    assert_eq!(
        world.node_or_message(&term(json!({"namespaceSelector": {"matchLabels": {"team": "one"}}}))),
        "b"
    );
    assert!(
        world
            .node_or_message(&term(json!({"namespaceSelector": {"matchLabels": {"team": "two"}}})))
            .starts_with("0/2")
    );
}

#[test]
fn pod_with_a_missing_resource_claim_is_refused() {
    let mut world = World::new([node("a", json!({}))]);
    let pod = pod(
        "p",
        json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}),
    );
    assert_eq!(
        world.node_or_message(&pod),
        "0/1 nodes are available: could not find ResourceClaim \"default/gpu\". no new claims to \
         deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling."
    );
}

#[test]
fn node_name_rejects_other_nodes() {
    let node_or_message = World::new([node("a", json!({}))]).node_or_message(&pod("p", json!({"nodeName": "b"})));
    assert!(
        node_or_message.contains("1 node(s) didn't match the requested node name"),
        "{node_or_message}"
    );
}

#[test]
fn excluded_node_pools_count_as_evaluated_and_keep_their_own_taints() {
    // More pools than the snapshot shares taints for, with two nodes each.
    let tainted = (0..100).map(|number| {
        let taint = json!({"key": "pool", "value": (number / 2).to_string(), "effect": "NoSchedule"});
        node(&format!("n{number:02}"), json!({"spec": {"taints": [taint]}}))
    });
    let pod = pod("p", json!({"tolerations": [{"key": "pool", "value": "21"}]}));
    let engenho_scheduler::Decision::Placed(placed) = World::new(tainted).decide(&pod) else {
        panic!("the pod was not placed");
    };
    assert_eq!((placed.evaluated, placed.feasible), (100, 2));
    assert!(["n42", "n43"].contains(&placed.node.as_str()), "{}", placed.node);
}
