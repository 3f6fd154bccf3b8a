//! Tests of the desired state of a Node.

use engenho_controller_runtime::{Capacity, KubeletHealth, Machine, NodeReport, NodeTaint, NodeVersions};
use engenho_controller_testing::{assert_kept, health_with, member, samples};
use engenho_features::{KubernetesVersion, declared};
use k8s_openapi::api::core::v1::Node;
use proptest::prelude::*;
use revoada_core::health::Cause;

use super::*;

const NOW: u64 = 1_700_000_000_000;

fn member_info() -> MemberInfo {
    MemberInfo {
        name: "n1".into(),
        member_id: MemberId([7; 32]),
        role: Role::Voter,
        class: Class::Control,
        is_alive: true,
        liveness_since_unix_ms: NOW - 5_000,
        pod_cidr: None,
        report: Some(NodeReport {
            internal_addresses: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
            api: None,
            hostname: "machine".into(),
            zone: Some("z1".into()),
            labels: vec![
                ("disk".into(), "ssd".into()),
                ("kubernetes.io/hostname".into(), "no".into()),
            ],
            taints: vec![NodeTaint {
                key: "gpu".into(),
                value: "yes".into(),
                effect: "NoSchedule".into(),
            }],
            capacity: Capacity {
                cpu_milli: 2500,
                memory_bytes: 4096 * 1024,
                pods: 110,
                ephemeral_bytes: 1001,
            },
            machine: Machine {
                os: "linux".into(),
                arch: "amd64".into(),
                ..Machine::default()
            },
            versions: NodeVersions {
                kubelet: "v1.34.0+engenho".into(),
                runtime: None,
            },
            agent: None,
        }),
    }
}

/// Applies writes until the Node is up to date.
fn settled(existing: Option<Value>, member_info: &MemberInfo, now: u64) -> Value {
    settled_with(existing, member_info, &Faults::default(), now)
}

fn settled_with(existing: Option<Value>, member_info: &MemberInfo, faults: &Faults, now: u64) -> Value {
    let mut node = existing;
    for _ in 0..3 {
        node = match next_write(node.as_ref(), member_info, faults, Features::V1_34, now) {
            None => return node.unwrap(),
            Some(Write::Create(new) | Write::Replace(new) | Write::Status(new)) => Some(new),
        };
    }
    panic!("{node:?} does not settle");
}

fn taints(node: &Value) -> Vec<String> {
    let list = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
    let text = |t: &Value, f: &str| t[f].as_str().unwrap_or_default().to_owned();
    list.iter()
        .map(|t| format!("{}={}:{}", text(t, "key"), text(t, "value"), text(t, "effect")))
        .collect()
}

fn condition<'v>(node: &'v Value, name: &str) -> &'v Value {
    node["status"]["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|c| c["type"] == name)
        .unwrap()
}

const NO_RUNTIME: &str = "engenho.io/no-runtime=member-runs-no-pods:NoSchedule";

#[test]
fn new_node_is_created_in_one_write() {
    let Some(Write::Create(node)) = next_write(None, &member_info(), &Faults::default(), Features::V1_34, NOW) else {
        panic!()
    };
    let expected = json!({
        "beta.kubernetes.io/arch": "amd64",
        "beta.kubernetes.io/os": "linux",
        "disk": "ssd",
        "engenho.io/member": MemberId([7; 32]).short(),
        "engenho.io/role": "voter",
        "kubernetes.io/arch": "amd64",
        "kubernetes.io/hostname": "n1",
        "kubernetes.io/os": "linux",
        "node-role.kubernetes.io/control-plane": "",
        "topology.kubernetes.io/zone": "z1",
    });
    assert_eq!(node["metadata"]["labels"], expected);
    assert_eq!(taints(&node), [NO_RUNTIME, "gpu=yes:NoSchedule"]);
    let expected = json!([
        {"type": "InternalIP", "address": "10.0.0.1"},
        {"type": "InternalIP", "address": "fd00::1"},
        {"type": "Hostname", "address": "machine"},
    ]);
    assert_eq!(node["status"]["addresses"], expected);
    let expected = json!({"cpu": "2500m", "memory": "4Mi", "pods": "110", "ephemeral-storage": "1001"});
    assert_eq!(
        (&node["status"]["capacity"], &node["status"]["allocatable"]),
        (&expected, &expected)
    );
    assert_eq!(condition(&node, "Ready")["status"], "True");
    assert_eq!(condition(&node, "Ready")["lastTransitionTime"], "2023-11-14T22:13:15Z");
    assert_eq!(
        next_write(
            Some(&node),
            &member_info(),
            &Faults::default(),
            Features::V1_34,
            NOW + 1_000_000
        ),
        None
    );
}

#[test]
fn unreachable_member_updates_status_before_taints() {
    let alive = settled(None, &member_info(), NOW);
    let dead = MemberInfo {
        is_alive: false,
        liveness_since_unix_ms: NOW + 9_000,
        ..member_info()
    };
    let Some(Write::Status(unknown)) =
        next_write(Some(&alive), &dead, &Faults::default(), Features::V1_34, NOW + 10_000)
    else {
        panic!()
    };
    for name in ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"] {
        assert_eq!(condition(&unknown, name)["status"], "Unknown");
        assert_eq!(condition(&unknown, name)["reason"], "NodeStatusUnknown");
        assert_eq!(condition(&unknown, name)["lastTransitionTime"], "2023-11-14T22:13:29Z");
    }
    assert_eq!(unknown["spec"], alive["spec"]);
    let Some(Write::Replace(tainted)) =
        next_write(Some(&unknown), &dead, &Faults::default(), Features::V1_34, NOW + 10_000)
    else {
        panic!()
    };
    let unreachable = [
        "node.kubernetes.io/unreachable=:NoSchedule",
        "node.kubernetes.io/unreachable=:NoExecute",
    ];
    assert_eq!(
        taints(&tainted),
        [NO_RUNTIME, "gpu=yes:NoSchedule", unreachable[0], unreachable[1]]
    );
    assert_eq!(tainted["spec"]["taints"][3]["timeAdded"], "2023-11-14T22:13:30Z");
    assert_eq!(
        next_write(Some(&tainted), &dead, &Faults::default(), Features::V1_34, NOW + 99_000),
        None
    );

    let back = settled(Some(tainted), &member_info(), NOW + 99_000);
    assert_eq!(back["spec"], alive["spec"]);
    assert!(is_ready(&back));
}

#[test]
fn kubelet_health_sets_conditions_and_taints() {
    let mut member_info = member_info();
    let report = member_info.report.as_mut().unwrap();
    report.versions.runtime = Some("engenho://0.1.0".into());
    report.agent = Some(KubeletHealth {
        not_ready: Some("container runtime is down".into()),
        port: 10250,
        ..KubeletHealth::default()
    });
    let down = settled(None, &member_info, NOW);
    let ready = condition(&down, "Ready");
    assert_eq!(
        (&ready["status"], &ready["reason"]),
        (&json!("False"), &json!("KubeletNotReady"))
    );
    assert_eq!(ready["message"], "container runtime is down");
    assert_eq!(down["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"], 10250);
    let not_ready = [
        "node.kubernetes.io/not-ready=:NoSchedule",
        "node.kubernetes.io/not-ready=:NoExecute",
    ];
    assert_eq!(taints(&down), [not_ready[0], not_ready[1], "gpu=yes:NoSchedule"]);

    // Without a new report the Node is unchanged.
    let unheard = MemberInfo {
        report: None,
        ..member_info.clone()
    };
    assert_eq!(
        next_write(Some(&down), &unheard, &Faults::default(), Features::V1_34, NOW + 1_000),
        None
    );

    member_info.report.as_mut().unwrap().agent = Some(KubeletHealth {
        memory_pressure: true,
        port: 10250,
        ..KubeletHealth::default()
    });
    let short = settled(Some(down), &member_info, NOW + 60_000);
    assert_eq!(condition(&short, "Ready")["reason"], "KubeletReady");
    assert_eq!(condition(&short, "Ready")["lastTransitionTime"], "2023-11-14T22:14:20Z");
    assert_eq!(condition(&short, "MemoryPressure")["status"], "True");
    let pressed = "node.kubernetes.io/memory-pressure=:NoSchedule";
    assert_eq!(taints(&short), ["gpu=yes:NoSchedule", pressed]);
}

#[test]
fn starting_kubelet_keeps_only_a_ready_node_of_the_same_boot_ready() {
    let with_kubelet = |boot_id: &str, is_starting: bool| {
        let mut member_info = member_info();
        let report = member_info.report.as_mut().unwrap();
        report.machine.boot_id = boot_id.into();
        report.versions.runtime = Some(if is_starting { "unknown://" } else { "engenho://0.2.0" }.into());
        report.agent = Some(KubeletHealth {
            not_ready: is_starting.then(|| "the kubelet is starting".into()),
            is_starting,
            disk_pressure: !is_starting,
            ..KubeletHealth::default()
        });
        member_info
    };
    let starting = with_kubelet("a", true);
    let ready = settled(None, &with_kubelet("a", false), NOW);
    assert!(is_ready(&ready));
    assert_eq!(
        next_write(
            Some(&ready),
            &starting,
            &Faults::default(),
            Features::V1_34,
            NOW + 1_000
        ),
        None
    );

    let dead = MemberInfo {
        is_alive: false,
        ..starting.clone()
    };
    let unreachable = settled(Some(ready.clone()), &dead, NOW);
    assert_eq!(condition(&unreachable, "Ready")["status"], "Unknown");
    let mut without_kubelet = starting.clone();
    without_kubelet.report.as_mut().unwrap().agent = None;
    for (case, before, member_info) in [
        ("new", None, &starting),
        ("rebooted", Some(ready), &with_kubelet("b", true)),
        ("was unreachable", Some(unreachable), &starting),
        ("had no kubelet", Some(settled(None, &without_kubelet, NOW)), &starting),
    ] {
        let node = settled(before, member_info, NOW + 1_000);
        assert_eq!(condition(&node, "Ready")["reason"], "KubeletNotReady", "{case}");
    }
}

#[test]
fn user_fields_are_kept_and_dropped_configuration_is_removed() {
    let mut node = settled(None, &member_info(), NOW);
    node["metadata"]["labels"]["mine"] = json!("1");
    node["metadata"]["annotations"]["mine"] = json!("2");
    node["spec"]["taints"] = json!([{"key": "mine", "effect": "NoExecute"}]);
    node["spec"]["unschedulable"] = json!(true);
    node["status"]["capacity"]["example.com/gpu"] = json!("4");
    node["status"]["conditions"]
        .as_array_mut()
        .unwrap()
        .push(json!({"type": "Mine", "status": "True"}));
    let mut less = member_info();
    less.role = Role::Worker;
    let report = less.report.as_mut().unwrap();
    (report.labels, report.taints, report.zone) = (vec![], vec![], None);
    report.versions.runtime = Some("containerd://2".into());
    let node = settled(Some(node), &less, NOW);
    let labels = &node["metadata"]["labels"];
    assert_eq!(
        (&labels["mine"], &labels["engenho.io/role"]),
        (&json!("1"), &json!("worker"))
    );
    for gone in [
        "disk",
        "topology.kubernetes.io/zone",
        "node-role.kubernetes.io/control-plane",
    ] {
        assert!(labels[gone].is_null(), "{gone}");
    }
    assert_eq!(node["metadata"]["annotations"], json!({"mine": "2"}));
    assert_eq!(
        taints(&node),
        ["mine=:NoExecute", "node.kubernetes.io/unschedulable=:NoSchedule"]
    );
    assert_eq!(node["status"]["capacity"]["example.com/gpu"], "4");
    assert_eq!(condition(&node, "Mine")["status"], "True");
}

#[test]
fn joining_member_is_not_ready_until_it_reports_so() {
    let unheard = MemberInfo {
        report: None,
        ..member_info()
    };
    let admitted = settled(None, &unheard, NOW);
    assert_eq!(condition(&admitted, "Ready")["status"], "False");
    assert!(taints(&admitted).contains(&"node.kubernetes.io/not-ready=:NoSchedule".to_owned()));

    let without_runtime = settled(Some(admitted.clone()), &member_info(), NOW);
    assert!(is_ready(&without_runtime));
    assert_eq!(taints(&without_runtime), taints(&settled(None, &member_info(), NOW)));

    let kubelet = |is_starting: bool| {
        let mut member_info = member_info();
        member_info.report.as_mut().unwrap().agent = Some(KubeletHealth {
            not_ready: is_starting.then(|| "starting".to_owned()),
            is_starting,
            ..KubeletHealth::default()
        });
        member_info
    };
    let mut node = settled(Some(admitted), &kubelet(true), NOW);
    assert!(!is_ready(&node));
    // The kubelet becomes ready, and then the member restarts.
    for member_info in [kubelet(false), unheard, kubelet(true)] {
        node = settled(Some(node), &member_info, NOW);
        assert!(is_ready(&node));
    }
}

#[test]
fn member_without_report_keeps_node_fields() {
    let node = settled(None, &member_info(), NOW);
    let silent = MemberInfo {
        is_alive: false,
        report: None,
        ..member_info()
    };
    let dead = settled(Some(node.clone()), &silent, NOW);
    assert_eq!(dead["metadata"], node["metadata"]);
    assert_eq!(dead["status"]["nodeInfo"], node["status"]["nodeInfo"]);
    assert!(taints(&dead).contains(&NO_RUNTIME.to_owned()));
    assert_eq!(settled(Some(dead), &member_info(), NOW)["spec"], node["spec"]);
    settled(None, &silent, NOW);
}

#[test]
fn only_nodes_of_removed_members_are_deleted() {
    let member = settled(None, &member_info(), NOW);
    let foreign = json!({"metadata": {"name": "foreign"}});
    let existing = [member.clone(), foreign];
    assert!(departed(&existing, &[member_info()]).is_empty());
    assert!(departed(&existing, &[]).is_empty());
    let other = MemberInfo {
        name: "n2".into(),
        ..member_info()
    };
    assert_eq!(departed(&existing, std::slice::from_ref(&other)), [&member]);
    let witness = MemberInfo {
        role: Role::Worker,
        class: Class::Witness,
        ..member_info()
    };
    assert_eq!(departed(&existing, &[witness.clone(), other.clone()]), [&member]);

    let duplicate = MemberInfo {
        member_id: MemberId([1; 32]),
        is_alive: false,
        ..member_info()
    };
    let members = [duplicate.clone(), witness, member_info(), other.clone()];
    assert_eq!(wanted(&members), (vec![&member_info(), &other], vec![&duplicate]));
}

proptest! {
    /// From any history the Node converges to the same state as a fresh one, and keeps the fields that users set.
    #[test]
    fn node_converges_after_any_history(
        steps in proptest::collection::vec((any::<bool>(), 0..3_usize, any::<bool>(), any::<bool>(), any::<bool>()), 1..8),
        keys in proptest::collection::btree_set("[a-c]", 0..3),
    ) {
        let (mut node, mut has_reported) = (None, false);
        for (step, (is_alive, role, runs, heard, cordoned)) in steps.into_iter().enumerate() {
            let mut member_info = member_info();
            member_info.is_alive = is_alive;
            member_info.role = [Role::Voter, Role::Standby, Role::Worker][role];
            let report = member_info.report.as_mut().unwrap();
            report.versions.runtime = runs.then(|| "r://1".to_owned());
            report.labels = keys.iter().skip(step).map(|k| (k.clone(), "x".to_owned())).collect();
            if !heard {
                member_info.report = None;
            }
            if let Some(node) = &mut node {
                let node: &mut Value = node;
                node["spec"]["unschedulable"] = cordoned.into();
                node["metadata"]["labels"]["mine"] = "1".into();
            }
            let had = node.is_some();
            let after = settled(node, &member_info, NOW + step as u64 * 1000);
            has_reported |= heard;
            prop_assert_eq!(is_ready(&after), is_alive && has_reported);
            prop_assert_eq!(!after["metadata"]["labels"]["node-role.kubernetes.io/control-plane"].is_null(), role < 2);
            prop_assert!(!had || after["metadata"]["labels"]["mine"] == "1");
            let unreachable = taints(&after).iter().filter(|t| t.contains("unreachable")).count();
            prop_assert_eq!(unreachable, if is_alive { 0 } else { 2 });
            node = Some(after);
        }
    }
}

#[test]
fn writes_keep_fields_of_every_known_version() {
    for (mut node, _) in samples::<Node>() {
        node["metadata"]["deletionTimestamp"] = Value::Null;
        let written = settled(Some(node.clone()), &member_info(), NOW);
        assert!(is_ready(&written));
        let owned = [
            "status.addresses",
            "status.nodeInfo.architecture",
            "status.nodeInfo.containerRuntimeVersion",
            "status.nodeInfo.kubeletVersion",
            "status.nodeInfo.operatingSystem",
        ];
        assert_kept(&node, &written, &owned);
    }
}

#[test]
fn node_declares_features_once_the_version_is_raised() {
    let Some(Write::Create(old)) = next_write(None, &member_info(), &Faults::default(), Features::V1_34, NOW) else {
        panic!("expected a create");
    };
    assert!(old["status"].get("declaredFeatures").is_none());
    let raised = Features::for_version(KubernetesVersion::V1_36);
    let Some(Write::Status(new)) = next_write(Some(&old), &member_info(), &Faults::default(), raised, NOW) else {
        panic!("expected a status update");
    };
    assert_eq!(new["status"]["declaredFeatures"], json!(declared::of_node(raised)));
    assert_eq!(
        next_write(Some(&new), &member_info(), &Faults::default(), raised, NOW),
        None
    );
}

/// Three members with kubelets, and their Nodes.
struct Three(Vec<MemberInfo>, Vec<Value>);

impl Three {
    fn new() -> Self {
        let mut members = Vec::from_iter((1..=3).map(|number| member(number, Role::Voter)));
        for report in members.iter_mut().filter_map(|member| member.report.as_mut()) {
            (report.agent, report.versions.runtime) = (Some(KubeletHealth::default()), Some("r".into()));
        }
        let nodes = members.iter().map(|member| settled(None, member, NOW)).collect();
        Self(members, nodes)
    }

    /// Settles all Nodes, and returns the first.
    fn with(&mut self, faults: &[(&str, Cause)]) -> Value {
        let (health, wanted) = (health_with(&self.0, faults), wanted(&self.0).0);
        for (at, member) in self.0.iter().enumerate() {
            let faults = Faults::of(member, &wanted, &self.1, &health);
            self.1[at] = settled_with(Some(self.1[at].clone()), member, &faults, NOW);
        }
        self.1[0].clone()
    }
}

const NETWORK_TAINT: &str = "node.kubernetes.io/network-unavailable=:NoSchedule";

#[test]
fn disk_fault_makes_a_node_not_ready_and_evicts_nothing() {
    let mut three = Three::new();
    let healthy = three.with(&[]);
    let sick = three.with(&[("n1", Cause::DiskStalled)]);
    let ready = condition(&sick, "Ready");
    assert_eq!([&ready["status"], &ready["reason"]], ["False", "DiskStalled"]);
    assert_eq!(ready["message"], "the member has a disk that does not finish writes");
    assert_eq!(taints(&sick), ["node.kubernetes.io/not-ready=:NoSchedule"]);
    assert_eq!(three.with(&[]), healthy);

    // A kubelet that fails as well has its usual effect.
    let kubelet = three.0[0].report.as_mut().unwrap().agent.as_mut().unwrap();
    kubelet.not_ready = Some("container runtime is down".into());
    let both = three.with(&[("n1", Cause::DiskFailed)]);
    assert!(taints(&both).contains(&"node.kubernetes.io/not-ready=:NoExecute".to_owned()));
}

#[test]
fn runtime_fault_of_a_ready_kubelet_only_keeps_new_pods_away() {
    let (mut three, cause) = (Three::new(), Cause::RuntimeFailed);
    let sick = three.with(&[("n1", cause)]);
    assert_eq!(condition(&sick, "Ready")["reason"], "RuntimeFailed");
    assert_eq!(taints(&sick), ["node.kubernetes.io/not-ready=:NoSchedule"]);
    assert!(is_ready(&three.with(&[("n1", cause), ("n2", cause), ("n3", cause)])));

    let kubelet = three.0[0].report.as_mut().unwrap().agent.as_mut().unwrap();
    kubelet.not_ready = Some("container runtime is down".into());
    assert_eq!(
        condition(&three.with(&[("n1", cause)]), "Ready")["reason"],
        "KubeletNotReady"
    );
}

#[test]
fn node_that_is_not_ready_is_no_alternative() {
    let (mut three, faults) = (Three::new(), [("n1", Cause::RuntimeFailed)]);
    assert!(!is_ready(&three.with(&faults)));
    for member in &mut three.0[1..] {
        let kubelet = member.report.as_mut().unwrap().agent.as_mut().unwrap();
        kubelet.not_ready = Some("container runtime is down".into());
    }
    // The first pass taints the other Nodes.
    three.with(&faults);
    assert!(is_ready(&three.with(&faults)));
}

#[test]
fn silent_member_keeps_its_faults() {
    let mut three = Three::new();
    let sick = three.with(&[("n1", Cause::DiskFailed), ("n1", Cause::NetworkLossy)]);
    let mut health = health_with(&three.0, &[]);
    health.silent.insert(three.0[0].member_id);
    let faults = Faults::of(&three.0[0], &wanted(&three.0).0, &three.1, &health);
    assert_eq!(
        next_write(Some(&sick), &three.0[0], &faults, Features::V1_34, NOW),
        None
    );
}

#[test]
fn network_fault_sets_and_clears_the_condition_and_the_taint() {
    let mut three = Three::new();
    let healthy = three.with(&[]);
    let sick = three.with(&[("n1", Cause::NetworkLossy)]);
    let network = condition(&sick, "NetworkUnavailable");
    assert_eq!([&network["status"], &network["reason"]], ["True", "NetworkLossy"]);
    assert!(is_ready(&sick));
    assert_eq!(taints(&sick), [NETWORK_TAINT]);
    // A leader of an older release removes the taints in this annotation.
    let owned = metadata::owned(&sick, metadata::OWNED_TAINTS);
    assert_eq!(owned, ["node.kubernetes.io/network-unavailable:NoSchedule"]);
    assert_eq!(three.with(&[]), healthy);
}

#[test]
fn network_condition_and_taint_of_another_writer_are_kept() {
    let mut three = Three::new();
    let calico = json!({"type": "NetworkUnavailable", "status": "False", "reason": "CalicoIsUp"});
    three.1[0]["status"]["conditions"]
        .as_array_mut()
        .unwrap()
        .push(calico.clone());
    let sick = three.with(&[("n1", Cause::NetworkBlocked)]);
    assert_eq!(condition(&sick, "NetworkUnavailable").clone(), calico);
    assert_eq!(taints(&sick), [NETWORK_TAINT]);
    assert_eq!(condition(&three.with(&[]), "NetworkUnavailable").clone(), calico);

    three.1[0]["spec"]["taints"] = json!([{"key": "node.kubernetes.io/network-unavailable", "effect": "NoSchedule"}]);
    three.with(&[("n1", Cause::NetworkBlocked)]);
    assert_eq!(taints(&three.with(&[])), [NETWORK_TAINT]);
}

#[test]
fn network_taint_is_left_out_if_no_other_node_takes_pods() {
    let (mut three, cause) = (Three::new(), Cause::NetworkBlocked);
    assert_eq!(taints(&three.with(&[("n1", cause), ("n2", cause)])), [NETWORK_TAINT]);
    three.with(&[("n1", cause), ("n2", cause), ("n3", cause)]);
    for node in &three.1 {
        assert!(taints(node).is_empty() && !node["status"].to_string().contains("NetworkUnavailable"));
    }

    three.1[2]["spec"]["unschedulable"] = true.into();
    three.with(&[]);
    assert!(taints(&three.with(&[("n1", cause), ("n2", cause)])).is_empty());
}

#[test]
fn network_condition_of_a_plugin_sets_and_clears_the_taint() {
    let mut three = Three::new();
    let mut report = |at: usize, status: &str| {
        let conditions = three.1[at]["status"]["conditions"].as_array_mut().unwrap();
        conditions.retain(|it| it["type"] != "NetworkUnavailable");
        conditions.push(json!({"type": "NetworkUnavailable", "status": status, "reason": "Calico"}));
        taints(&three.with(&[]))
    };
    assert_eq!(report(0, "True"), [NETWORK_TAINT]);
    assert!(report(0, "False").is_empty());

    // Nodes whose plugin is down cannot take the pods of a faulty one.
    report(1, "True");
    report(2, "True");
    assert!(taints(&three.with(&[("n1", Cause::NetworkLossy)])).is_empty());
}

#[test]
fn removed_startup_taint_stays_away_until_it_is_configured_anew() {
    const GPU: &str = "gpu=yes:NoSchedule";
    let changed = |change: fn(&mut MemberInfo)| {
        let mut member_info = member_info();
        change(&mut member_info);
        member_info
    };
    let mut node = settled(None, &member_info(), NOW);
    node["spec"]["taints"].as_array_mut().unwrap().pop();
    // The member restarts, is unreachable for a while, and a new leader has no report yet.
    for member_info in [
        member_info(),
        changed(|it| it.is_alive = false),
        changed(|it| it.report = None),
        member_info(),
    ] {
        node = settled(Some(node), &member_info, NOW);
        assert!(!taints(&node).contains(&GPU.to_owned()));
    }

    let successor = changed(|it| it.member_id = MemberId([8; 32]));
    assert_eq!(taints(&settled(Some(node.clone()), &successor, NOW)), [NO_RUNTIME, GPU]);
    let unheard = MemberInfo {
        report: None,
        ..successor.clone()
    };
    let admitted = settled(Some(node.clone()), &unheard, NOW);
    assert_eq!(taints(&settled(Some(admitted), &successor, NOW)), [NO_RUNTIME, GPU]);

    let without = changed(|it| it.report.as_mut().unwrap().taints.clear());
    let node = settled(Some(settled(Some(node), &without, NOW)), &member_info(), NOW);
    assert_eq!(taints(&node), [NO_RUNTIME, GPU]);
    let other_value = changed(|it| it.report.as_mut().unwrap().taints[0].value = "no".into());
    let node = settled(Some(node), &other_value, NOW);
    assert_eq!(taints(&node), [NO_RUNTIME, "gpu=no:NoSchedule"]);
    assert_eq!(taints(&settled(Some(node), &without, NOW)), [NO_RUNTIME]);
}

#[test]
fn addresses_of_other_writers_are_kept() {
    let address = |kind: &str, address: &str| json!({"type": kind, "address": address});
    let (external, dns) = (address("ExternalIP", "198.51.100.1"), address("InternalDNS", "n1.lan"));
    let (hostname, v6) = (address("Hostname", "machine"), address("InternalIP", "fd00::1"));
    let mut node = settled(None, &member_info(), NOW);
    node["status"]["addresses"] = json!([hostname, external, address("InternalIP", "10.0.0.1"), dns, v6]);
    assert_eq!(settled(Some(node.clone()), &member_info(), NOW), node);

    let mut moved = member_info();
    moved.report.as_mut().unwrap().internal_addresses = vec!["10.0.0.2".parse().unwrap()];
    assert_eq!(
        settled(Some(node), &moved, NOW)["status"]["addresses"],
        json!([address("InternalIP", "10.0.0.2"), hostname, external, dns])
    );
}

#[test]
fn node_that_a_finalizer_keeps_still_shows_its_health() {
    let mut node = settled(None, &member_info(), NOW);
    node["metadata"]["deletionTimestamp"] = "2023-11-14T22:13:20Z".into();
    let dead = MemberInfo {
        is_alive: false,
        ..member_info()
    };
    let unreachable = settled(Some(node.clone()), &dead, NOW);
    assert_eq!(condition(&unreachable, "Ready")["status"], "Unknown");

    for _ in 0..2 {
        let Some(Write::Status(new) | Write::Replace(new)) = next_write_to_departed(&node, Features::V1_34, NOW) else {
            panic!("expected an update");
        };
        node = new;
    }
    assert_eq!(next_write_to_departed(&node, Features::V1_34, NOW), None);
    assert_eq!(condition(&node, "Ready")["status"], "Unknown");
    assert_eq!(taints(&node), taints(&unreachable));
}
