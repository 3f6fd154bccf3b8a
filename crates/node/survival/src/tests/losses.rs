//! Tests of the prediction.

use serde_json::{Value, json};

use super::*;
use crate::{Cause, Controller, Outcome, Quorum, SoleRelay, Verdict, predict, risks};

fn cpu(amount: &str) -> Value {
    json!({"containers": [{"name": "app", "resources": {"requests": {"cpu": amount}}}]})
}

fn with_claim() -> Value {
    json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]})
}

fn apart(app: &str, key: &str) -> Value {
    let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}});
    json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

#[test]
fn quorum_counts_witnesses_and_healthy_voters_but_no_standbys() {
    let after_loss_of_a = |roles: &str, change: fn(&mut [Machine])| {
        let mut world = World::new(roles);
        change(&mut world.machines);
        world.loss("a").quorum
    };
    for (roles, expected) in [
        ("v", Quorum::Lost),
        ("vss", Quorum::Lost),
        ("svs", Quorum::Kept),
        ("vvW", Quorum::Kept),
        ("vWW", Quorum::Lost),
        ("vvv", Quorum::Kept),
    ] {
        assert_eq!(after_loss_of_a(roles, |_| {}), expected, "{roles}");
    }
    assert_eq!(
        after_loss_of_a("vvvs", |all| all[1].presence = Presence::Dead),
        Quorum::Lost
    );
    assert_eq!(
        after_loss_of_a("vvv", |all| all[1].presence = Presence::Suspect),
        Quorum::Lost
    );
    assert_eq!(after_loss_of_a("vvv", |all| all[1].has_replica = false), Quorum::Lost);
    assert_eq!(after_loss_of_a("vvv", |all| all[1].is_degraded = true), Quorum::Unknown);
    assert_eq!(
        after_loss_of_a("vvv", |all| all[1].is_changing_vote = true),
        Quorum::Unknown
    );
    assert_eq!(
        after_loss_of_a("vvvvv", |all| all[1].presence = Presence::Dead),
        Quorum::Kept
    );
    assert_eq!(
        after_loss_of_a("wvvv", |all| all[0].relay = Some(SoleRelay::EndsQuorum)),
        Quorum::Lost
    );
    assert_eq!(World::new("vvvws").loss("a").successors, ["e", "d"]);
}

#[test]
fn drained_member_is_named_as_the_cause_of_a_missing_failover() {
    let notice = |roles: &str| {
        let mut world = World::new(roles);
        let last = world.machines.last_mut().unwrap();
        last.is_drained = true;
        last.may_vote = false;
        let [notice] = world.risks().try_into().unwrap();
        notice.to_string()
    };
    assert_eq!(
        notice("vsw"),
        "the cluster cannot fail over while c is drained, so writes stop if a fails: run `engenho release c`"
    );
    // The release of one of two machines would not help.
    assert!(notice("vw").ends_with("until there are three, or two and a witness"));
}

#[test]
fn only_a_failure_makes_the_quorum_a_warning() {
    let mut world = World::new("vvv");
    assert_eq!(
        world.report().summary,
        "the cluster survives the loss of any one machine"
    );
    assert_eq!(world.risks(), []);
    world.machines[2].presence = Presence::Dead;
    assert_eq!(
        world.report().summary,
        "the cluster does not survive the loss of a or b"
    );
    let [warning] = world.risks().try_into().unwrap();
    assert!(warning.needs_person());
    let expected = "writes stop if another voter fails: repair c, or add a control member";
    assert_eq!(warning.to_string(), expected);

    let [notice] = World::new("vs").risks().try_into().unwrap();
    assert!(notice.code == "NoFailover" && !notice.needs_person());
    let mut alone = World::new("v");
    alone.add(pod("web-1", "a", json!({})));
    assert_eq!(alone.report().verdict, Verdict::No);
    assert_eq!(
        alone.effects("a"),
        ["cluster Lost OnlyReplica []", "deployment/shop/web Stops NoQuorum []"]
    );
    assert_eq!(alone.risks(), []);
}

#[test]
fn nothing_is_promised_without_the_objects_the_images_or_a_quorum() {
    let mut world = World::new("vvv");
    let blind = predict(&world.machines, true, Err("no replica"));
    assert_eq!(blind.verdict, Verdict::Unknown);
    assert_eq!(codes(&risks(&world.machines, true, &blind)), ["SurvivalUnchecked"]);
    assert_eq!(predict(&world.machines, false, Ok(&world.state)).verdict, Verdict::No);

    world.machines[0].sole_images = None;
    assert_eq!(world.report().verdict, Verdict::Yes);
    world.add(pod("web-1", "a", json!({})));
    assert_eq!(world.effects("a"), ["deployment/shop/web Unknown Unpredictable []"]);
    assert_eq!(world.report().unchecked, ["the images of a are not known"]);
}

#[test]
fn workload_continues_only_with_a_ready_pod_on_a_survivor() {
    let mut world = World::new("vvv");
    world.add(pod("web-1", "a", json!({})));
    world.add(pod("web-2", "a", json!({})));
    assert_eq!(world.effects("a"), ["deployment/shop/web Returns SameMachine [b c]"]);
    assert_eq!(codes(&world.risks()), ["ReplicasOnOneMachine"]);
    let mut starting = pod("web-2", "b", json!({}));
    starting["status"]["conditions"] = json!([]);
    world.add(starting);
    assert_eq!(world.effects("a"), ["deployment/shop/web Returns [b c]"]);
    world.add(pod("web-2", "b", json!({})));
    assert_eq!(world.effects("a"), ["deployment/shop/web Continues [b c]"]);
    assert_eq!(world.effects("c"), [""; 0]);
    assert_eq!(world.report().verdict, Verdict::Yes);
}

#[test]
fn replacements_take_room_from_each_other_and_give_it_back_for_the_next_machine() {
    let mut world = World::new("vvv");
    world.add(pod("big-1", "c", cpu("4")));
    world.add(pod("one-1", "a", cpu("2")));
    world.add(pod("two-1", "a", cpu("2")));
    world.add(pod("small-1", "b", cpu("1")));
    let expected = ["deployment/shop/two Stops NoRoom []", "deployment/shop/one Returns [b]"];
    assert_eq!(world.effects("a"), expected);
    assert_eq!(world.loss("a").effects[0].reason, "2 Insufficient cpu");
    assert!(
        world
            .risks()
            .iter()
            .all(|it| it.code == "NoRoomForFailover" && it.needs_person())
    );

    world.state.set_pod("shop/small-1", None);
    assert_eq!(world.effects("c"), ["deployment/shop/big Returns [b]"]);
    assert_eq!(world.report().verdict, Verdict::Yes);
}

#[test]
fn placement_rules_see_the_dead_node_and_its_terminating_pods() {
    let spread = json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": TOPOLOGY_KEY,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}}]});
    for (spec, nodes, expected) in [
        (
            json!({"nodeSelector": {TOPOLOGY_KEY: "a"}}),
            "a",
            "Stops PlacementRules []",
        ),
        (apart("web", TOPOLOGY_KEY), "ab", "Continues [c]"),
        (apart("web", TOPOLOGY_KEY), "abc", "Reduced PlacementRules []"),
        (apart("web", "zone"), "a", "Stops PlacementRules []"),
        (spread.clone(), "ab", "Continues [c]"),
        (spread, "abc", "Reduced PlacementRules []"),
    ] {
        let mut world = World::new("vvv");
        for node in nodes.chars() {
            world.add(pod(&format!("web-{node}"), &node.to_string(), spec.clone()));
        }
        assert_eq!(
            world.effects("a"),
            [format!("deployment/shop/web {expected}")],
            "{spec}"
        );
    }
}

#[test]
fn pod_comes_back_only_if_something_replaces_it() {
    let host_path = json!({"volumes": [{"name": "v", "hostPath": {"path": "/srv"}}],
        "containers": [{"name": "app", "volumeMounts": [{"name": "v", "mountPath": "/srv"}]}]});
    let plain = || pod("web-1", "a", json!({}));
    for (pod, expected) in [
        (owned_by("", plain()), Some(Outcome::Stops)),
        (owned_by("StatefulSet", plain()), Some(Outcome::Stops)),
        (owned_by("DaemonSet", plain()), Some(Outcome::Stops)),
        (owned_by("Job", plain()), None),
        (owned_by("Postgres", plain()), Some(Outcome::Unknown)),
        (
            pod("web-1", "a", json!({"tolerations": [{"operator": "Exists"}]})),
            Some(Outcome::Stops),
        ),
        (
            pod("web-1", "a", json!({"schedulerName": "other"})),
            Some(Outcome::Unknown),
        ),
        (pod("web-1", "a", host_path), Some(Outcome::Unknown)),
    ] {
        let mut world = World::new("vvv");
        world.add(pod.clone());
        assert_eq!(world.loss("a").effects.first().map(|it| it.outcome), expected, "{pod}");
        assert!(!world.risks().iter().any(Finding::needs_person), "{pod}");
    }
    let mut world = World::new("vvv");
    world.add(plain());
    let pinned = json!({"spec": {"template": {"spec": {"nodeName": "a"}}}});
    world
        .state
        .set_controller(Controller::ReplicaSet, "shop/web-5d", Some(pinned));
    assert_eq!(world.effects("a"), ["deployment/shop/web Stops PlacementRules []"]);
}

#[test]
fn sole_image_is_lost_and_stops_its_workload() {
    let mut world = World::new("vvv");
    world.add(pod("wiki-1", "a", json!({})));
    assert_eq!(Vec::from_iter(world.state.images()), ["wiki:1"]);
    world.machines[0].sole_images = Some(world.state.images());
    let expected = [
        "image/wiki:1 Lost SoleImage []",
        "deployment/shop/wiki Stops NeedsLostData []",
    ];
    assert_eq!(world.effects("a"), expected);
    assert_eq!(codes(&world.risks()), ["SoleImage"]);

    let mut report = world.report();
    report.restrict(|namespace| namespace == "other");
    let shown = serde_json::to_string(&(risks(&world.machines, true, &report), &report)).unwrap();
    assert!(!shown.contains("wiki") && !shown.contains("shop"), "{shown}");
    assert_eq!(report.verdict, Verdict::No);
}

#[test]
fn local_volume_is_lost_and_stops_its_workload() {
    let mut world = World::new("vvv");
    let term = json!({"matchExpressions": [{"key": TOPOLOGY_KEY, "operator": "In", "values": ["a"]}]});
    world.bind(json!({"local": {"path": "/v"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}));
    world.add(pod("db-1", "a", with_claim()));
    let expected = [
        "claim/shop/db Lost SingleCopy []",
        "deployment/shop/db Stops NeedsLostData []",
    ];
    assert_eq!(world.effects("a"), expected);
    assert_eq!(
        world.report().summary,
        "not all workloads and data survive the loss of a"
    );
    assert_eq!(codes(&world.risks()), ["SingleCopy"]);
}

#[test]
fn replicated_volume_fails_over_only_to_a_copy_that_can_serve() {
    let mut world = World::new("vvv");
    world.add(owned_by("StatefulSet", pod("db-0", "a", with_claim())));
    world.replicate(volume(&["InSync", "InSync"]));
    assert_eq!(
        world.effects("a"),
        ["statefulset/shop/db Returns [b c]", "claim/shop/db Continues [b]"]
    );
    assert_eq!(world.effects("b"), ["claim/shop/db Continues [a]"]);

    let mut rebooted = json!(volume(&["InSync", "InSync"]));
    rebooted["spec"]["record"]["primary"] = "a".into();
    rebooted["status"]["nodes"]["a"]["report"]["primary"] = json!({"rebooted": ["b"]});
    world.replicate(decode(rebooted).unwrap());
    let stopped = "statefulset/shop/db Stops NeedsLostData []";
    assert_eq!(world.effects("a"), ["claim/shop/db Stops LastCopy []", stopped]);

    world.replicate(volume(&["Syncing", "InSync"]));
    assert_eq!(world.effects("b"), ["claim/shop/db Lost LastCopy []", stopped]);

    world.replicate(volume(&["InSync", "InSync"]));
    world.add(owned_by("", pod("debug", "a", with_claim())));
    assert!(
        world
            .effects("a")
            .contains(&"statefulset/shop/db Stops NotReplaced []".to_owned())
    );
}

#[test]
fn nothing_fails_over_unless_the_quorum_is_sure_to_stay() {
    let mut world = World::new("vvv");
    world.replicate(volume(&["InSync", "InSync"]));
    world.add(pod("web-1", "a", json!({})));
    world.machines[2].is_degraded = true;
    assert_eq!(world.effects("a")[0], "deployment/shop/web Unknown NoQuorum [b c]");
    world.machines[2].presence = Presence::Dead;
    let expected = [
        "deployment/shop/web Stops NoQuorum []",
        "claim/shop/db Stops NoQuorum []",
    ];
    assert_eq!(world.effects("a"), expected);
}

#[test]
fn undecodable_object_or_pods_that_wait_for_a_replacement_leave_the_verdict_unknown() {
    let mut world = World::new("vvvw");
    world.state.undecodable = vec!["pods"];
    assert_eq!(world.report().verdict, Verdict::Unknown);
    world.state.undecodable.clear();
    world.machines[3].presence = Presence::Dead;
    world.add(pod("web-1", "a", json!({})));
    assert_eq!(
        world.report().summary,
        "the cluster survives the loss of one more machine"
    );
    world.add(pod("old-1", "d", json!({})));
    assert_eq!(world.effects("a"), ["deployment/shop/web Unknown Unpredictable []"]);
}

#[test]
fn shared_claim_follows_its_pod_unless_it_is_a_directory_of_the_host() {
    for (source, expected) in [("nfs", Outcome::Returns), ("hostPath", Outcome::Unknown)] {
        let mut world = World::new("vvv");
        world.bind(json!({source: {"path": "/srv", "server": "nas"}, "accessModes": ["ReadWriteMany"]}));
        world.add(pod("web-1", "a", with_claim()));
        assert_eq!(world.loss("a").effects[0].outcome, expected);
    }
}

#[test]
fn snapshot_with_one_holder_is_lost() {
    let mut pair = json!(volume(&["InSync", "InSync"]));
    pair["spec"]["snapshots"] = json!({"s": {}});
    pair["spec"]["record"]["snapshots"] = json!({"s": {"state": "Ready", "holders": ["a"]}});
    let mut world = World::new("vvv");
    world.replicate(decode(pair).unwrap());
    assert_eq!(world.effects("a")[0], "snapshots/shop/db Lost SoleSnapshot []");
    assert_eq!(world.loss("b").verdict, Verdict::Yes);
}

#[test]
fn virtual_ip_moves_only_to_a_member_on_its_link_that_serves_it() {
    let mut world = World::new("vvv");
    for (machine, network) in world
        .machines
        .iter_mut()
        .zip(["192.0.2.0/24", "192.0.2.0/24", "198.51.100.0/24"])
    {
        machine.traffic.networks = vec![network.parse().unwrap()];
        machine.traffic.serves_services = true;
    }
    let mut effect_for = |owner: &str, policy: &str| {
        let annotations = json!({"engenho.io/address": "192.0.2.50", "engenho.io/owner": owner});
        let lease = json!({"metadata": {"annotations": annotations}, "spec": {"holderIdentity": "a"}});
        world.state.set_address("lease", decode(lease));
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": policy, "selector": {"app": "web"}});
        world.state.set_service("shop/web", decode(json!({"spec": spec})));
        world.effects("a").concat()
    };
    assert_eq!(
        effect_for("Service/shop/web", "Cluster"),
        "address/192.0.2.50 Returns [b]"
    );
    assert_eq!(
        effect_for("Service/shop/web", "Local"),
        "address/192.0.2.50 Unknown Unpredictable []"
    );
    assert_eq!(effect_for("API", "Cluster"), "address/192.0.2.50 Stops NoHolder []");
}

/// Returns 10,000 pods in Deployments of ten replicas, which request half of all CPU. Every tenth has an anti-affinity.
fn large(count: usize) -> World {
    let role = |index| if index < 3 { Role::Voter } else { Role::Worker };
    let machines = Vec::from_iter((0..count).map(|index| machine(&format!("m{index}"), role(index))));
    let mut world = World::of(machines, &format!("{}m", 200_000 / count));
    for index in 0..10_000 {
        let app = format!("app{}", index / 10);
        let mut spec = if index / 10 % 10 == 0 {
            apart(&app, TOPOLOGY_KEY)
        } else {
            json!({})
        };
        spec["containers"] = cpu("10m")["containers"].take();
        world.add(pod(&format!("{app}-{index}"), &format!("m{}", index % count), spec));
    }
    world
}

#[test]
fn large_cluster_gets_a_bounded_report_that_keeps_its_exceptions() {
    let mut world = large(100);
    world.add(pod("big-1", "m7", cpu("1500m")));
    world.add(pod("single-1", "m8", apart("single", TOPOLOGY_KEY)));
    let report = world.report();
    assert!(serde_json::to_vec(&report).unwrap().len() < 200_000);
    assert_eq!(report.summary, "not all workloads and data survive the loss of m7");
    let first = |name: &str| {
        let loss = report.machines.iter().find(|loss| loss.name == name).unwrap();
        (
            loss.effects[0].outcome,
            loss.effects[0].cause,
            loss.effects.len() + loss.omitted,
        )
    };
    assert_eq!(first("m7"), (Outcome::Stops, Some(Cause::NoRoom), 101));
    assert_eq!(first("m8"), (Outcome::Returns, None, 101));
    let (workloads, _) = crate::workloads(&world.state, &world.machines, 0);
    let shop = &workloads.namespaces[0];
    assert_eq!((shop.workloads, shop.ready_pods), (1_002, 10_002));
    assert_eq!(workloads.problems, []);
}
