//! Tests of cgroup paths and limits.

use serde_json::{Value, json};

use super::*;

fn node() -> NodeSettings {
    let amounts = |list: Value| engenho_apimachinery::quantity::amounts::read(&list);
    NodeSettings {
        capacity: amounts(json!({"cpu": "4", "memory": "8Gi"})),
        reserved: amounts(json!({"cpu": "500m", "memory": "1Gi"})),
        cgroup_root: "/engenho".to_owned(),
        pod_pids_max: Some(4096),
        huge_page_sizes: vec![2 << 20],
        ..NodeSettings::new(engenho_features::Features::V1_34)
    }
}

fn pod(spec: Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u-1"}, "spec": spec})).unwrap()
}

fn container(requests: Value, limits: Value) -> Value {
    json!({"name": "c", "resources": {"requests": requests, "limits": limits}})
}

fn written(values: &CgroupValues, version: CgroupVersion) -> Vec<String> {
    let line = |one: &Setting| format!("{}/{}={}", one.controller, one.file, one.value);
    values.settings(version).iter().map(line).collect()
}

#[test]
fn pod_cgroup_path_follows_qos_class() {
    let both = json!({"cpu": "1", "memory": "1Gi"});
    let table = [
        (container(json!({}), json!({})), "/engenho/kubepods/besteffort/podu-1"),
        (
            container(json!({"cpu": "1"}), json!({})),
            "/engenho/kubepods/burstable/podu-1",
        ),
        (container(both.clone(), both), "/engenho/kubepods/podu-1"),
    ];
    for (container, expected) in table {
        let name = pod_cgroup(&pod(json!({"containers": [container]})), &node());
        assert_eq!(name, expected);
        assert!(possible_cgroups("u-1", &node()).contains(&name));
    }
}

#[test]
fn systemd_driver_uses_slices_and_properties() {
    assert_eq!(
        group(CgroupDriver::Systemd, "", &["burstable", "podu-1"]),
        "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-podu_1.slice"
    );
    assert_eq!(
        group(CgroupDriver::Systemd, "/a-b", &[]),
        "/a_b.slice/a_b-kubepods.slice"
    );
    let values = CgroupValues {
        cpu_shares: Some(1024),
        cpu_quota_us: Some(25_000),
        pids: Some(-1),
        ..CgroupValues::default()
    };
    let wanted = [
        ("CPUWeight", 39),
        ("CPUQuotaPerSecUSec", 250_000),
        ("TasksMax", u64::MAX),
    ];
    assert_eq!(values.properties(), wanted);
}

#[test]
fn systemd_cpu_quota_is_rounded_up_to_a_whole_percent() {
    for (quota_us, expected) in [(1_500, 20_000), (10_100, 110_000), (10_000, 100_000), (-1, u64::MAX)] {
        let values = CgroupValues {
            cpu_quota_us: Some(quota_us),
            ..CgroupValues::default()
        };
        assert_eq!(values.properties(), [("CPUQuotaPerSecUSec", expected)]);
    }
}

#[test]
fn guaranteed_pod_cgroup_has_all_limits() {
    let both = json!({"cpu": "1500m", "memory": "1Gi"});
    let values = pod_values(&pod(json!({"containers": [container(both.clone(), both)]})), &node());
    assert_eq!(
        written(&values, CgroupVersion::V1),
        [
            "cpu/cpu.shares=1536",
            "cpu/cpu.cfs_period_us=100000",
            "cpu/cpu.cfs_quota_us=150000",
            "memory/memory.limit_in_bytes=1073741824",
            "pids/pids.max=4096",
        ]
    );
    assert_eq!(
        written(&values, CgroupVersion::V2),
        [
            "cpu/cpu.weight=59",
            "cpu/cpu.max=150000 100000",
            "memory/memory.max=1073741824",
            "memory/memory.min=0",
            "memory/memory.low=0",
            "memory/memory.high=max",
            "pids/pids.max=4096"
        ]
    );
}

#[test]
fn burstable_pod_is_limited_only_if_every_container_is() {
    let one = container(json!({"cpu": "100m"}), json!({"cpu": "1", "memory": "1Gi"}));
    let other = container(json!({}), json!({"memory": "1Gi"}));
    let values = |spec: Value| {
        let values = pod_values(&pod(spec), &node());
        (values.cpu_quota_us, values.memory_bytes)
    };
    assert_eq!(values(json!({"containers": [one, other]})), (None, Some(2 << 30)));
    let init = json!({"name": "i"});
    assert_eq!(
        values(json!({"containers": [one], "initContainers": [init]})),
        (None, None)
    );
    let mut sidecar = one.clone();
    sidecar["restartPolicy"] = "Always".into();
    let beside = json!({"containers": [one], "initContainers": [sidecar, init]});
    assert_eq!(values(beside), (Some(200_000), Some(2 << 30)));
    let of_pod = json!({"containers": [one, other], "resources": {"limits": {"cpu": "3"}}});
    assert_eq!(values(of_pod), (Some(300_000), Some(2 << 30)));
}

#[test]
fn qos_cgroups_get_shares_of_active_pods() {
    let pods = [
        pod(json!({"containers": [container(json!({"cpu": "500m"}), json!({}))]})),
        pod(json!({"containers": [container(json!({"cpu": "1"}), json!({}))]})),
        pod(json!({"containers": [container(json!({}), json!({}))]})),
    ];
    let tiers = tiers(&pods, &node());
    let lines: Vec<String> = tiers
        .iter()
        .map(|(name, values)| format!("{name} {}", written(values, CgroupVersion::V1).join(" ")))
        .collect();
    let pages = "hugetlb/hugetlb.2MB.limit_in_bytes=4611686018427387904";
    assert_eq!(
        lines,
        [
            format!("/engenho/kubepods cpu/cpu.shares=3584 memory/memory.limit_in_bytes=7516192768 {pages}"),
            format!("/engenho/kubepods/burstable cpu/cpu.shares=1536 {pages}"),
            format!("/engenho/kubepods/besteffort cpu/cpu.shares=2 {pages}"),
        ]
    );
}

#[test]
fn shares_convert_to_v2_weights() {
    assert_eq!([2, 1024, 262_144].map(weight), [1, 39, 10_000]);
}

#[test]
fn cpu_quota_follows_a_custom_period() {
    let node = NodeSettings {
        cpu_period_us: Some(10_000),
        ..node()
    };
    let pod = pod(json!({"containers": [container(json!({"cpu": "100m"}), json!({"cpu": "500m"}))]}));
    let values = pod_values(&pod, &node);
    assert!(
        values
            .settings(CgroupVersion::V2)
            .iter()
            .any(|one| one.value == "5000 10000")
    );
    assert!(values.properties().contains(&("CPUQuotaPerSecUSec", 500_000)));
    let own = crate::linux::container_resources(&pod, &pods::spec(&pod).containers[0], &node);
    assert_eq!((own.cpu_quota, own.cpu_period), (5_000, 10_000));
}

#[test]
fn limits_of_any_container_require_their_controllers() {
    let required = |limits: Value, node: &NodeSettings| {
        let containers = [container(json!({"cpu": "1"}), json!({})), container(json!({}), limits)];
        required_controllers(&pod(json!({"containers": containers})), node).join(" ")
    };
    let mut node = node();
    assert_eq!(required(json!({"cpu": "0", "cpu.example/x": "1"}), &node), "");
    assert_eq!(required(json!({"cpu": "1"}), &node), "cpu");
    node.requires_pids_max = true;
    let limits = json!({"memory": "1Gi", "hugepages-2Mi": "2Mi"});
    assert_eq!(required(limits, &node), "memory hugetlb pids");
}
