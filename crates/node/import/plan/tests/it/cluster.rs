//! Versions, ranges, the domain and Nodes.

use std::net::Ipv4Addr;

use engenho_import_plan::{Plan, Severity, Source, Survey, Target};
use proptest::prelude::*;
use serde_json::json;

use super::{check_annotations, finding, import, parse, survey, target};

#[test]
fn resources_are_read_once_in_a_version_that_needs_no_conversion() {
    let text = "
unread Db.example.org/v2 a/db
copy Db.example.org/v1 a/db
unread HorizontalPodAutoscaler/v1 a/web
copy HorizontalPodAutoscaler/v2 a/web
copy CRD dbs.example.org spec: {versions: [{name: v2}, {name: v1, storage: true}]}
copy APIService v1.remote.org spec: {group: remote.org, service: {}}
unread Thing.remote.org a/thing
-api-not-served!api-not-served Future.apps a/future
~fields-removed!fields-removed Deployment a/web spec: {replicas: 1, future: true}";
    let (plan, objects) = import("v1.40.0", None, text);
    assert_eq!(plan.resources()[0].plural, "customresourcedefinitions");
    assert_eq!(objects["Deployment-web"]["spec"], json!({"replicas": 1}));
    assert!(finding(&plan, "newer-version").is_some());
}

#[test]
fn failed_discovery_blocks_unless_it_is_of_metrics() {
    for (api, is_blocked) in [("apps/v1", true), ("metrics.k8s.io/v1beta1", false)] {
        let source = Source {
            unavailable: vec![api.to_owned()],
            ..Source::default()
        };
        assert_eq!(
            Plan::new(Survey::new(source), None, check_annotations)
                .report()
                .is_blocked(),
            is_blocked
        );
    }
}

#[test]
fn cluster_ip_outside_the_range_blocks_with_the_flag_to_use() {
    let text = "
-bootstrap ServiceCIDR kubernetes spec: {cidrs: ['fd00:43::/112', 10.43.0.0/16]}
copy ServiceCIDR more spec: {cidrs: [10.50.0.0/24]}
-bootstrap Service kube-system/kube-dns spec: {clusterIPs: [10.43.0.10]}
copy Service a/more spec: {clusterIPs: [10.50.0.10]}
copy Service a/web spec: {clusterIPs: ['fd00:43::77', 10.43.1.1]}";
    let (plan, _) = import("v1.36.1", Some(target("")), text);
    let found = finding(&plan, "service-range").unwrap();
    assert!(plan.report().is_blocked());
    assert_eq!(found.examples, ["fd00:43::77"]);
    assert!(found.remedy.contains("--service-cidr 10.43.0.0/16,fd00:43::/112`"));
    assert_eq!(finding(&plan, "service-address"), None);
    assert!(!import("v1.36.1", None, text).0.report().is_blocked());
    let at_dns = "copy Service a/web spec: {clusterIPs: [10.43.0.10]}";
    assert!(import("v1.36.1", Some(target("")), at_dns).0.report().is_blocked());
}

#[test]
fn users_labels_and_taints_move_to_the_successor() {
    let text = "
unread Node n1 labels: {disk: ssd, zone: a, node.kubernetes.io/instance-type: k3s}, spec: {taints:
  [{key: db}, {key: node.kubernetes.io/unschedulable}, {key: node-role.kubernetes.io/control-plane}]}
unread Node n2 labels: {gpu: big}
copy Deployment a/db spec: {template: {spec: {nodeSelector: {disk: ssd}}}}
copy DaemonSet a/nowhere spec: {template: {spec: {nodeSelector: {disk: tape}}}}
copy!no-matching-node Deployment a/pinned spec: {template: {spec: {nodeName: n2}}}
copy!no-matching-node Deployment a/ml spec: {template: {spec: {affinity: {nodeAffinity:
  {requiredDuringSchedulingIgnoredDuringExecution:
  {nodeSelectorTerms: [{matchExpressions: [{key: gpu, operator: Exists}]}]}}}}}}";
    let target = target("_ Node n1 labels: {zone: b}, spec: {taints: [{key: own}]}");
    let (plan, _) = import("v1.36.1", Some(target), text);
    let taints = json!([{"key": "own"}, {"key": "db"}, {"key": "node-role.kubernetes.io/control-plane"}]);
    let patch = json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": {"taints": taints}});
    assert_eq!(plan.patches(), [("/api/v1/nodes/n1".to_owned(), patch)]);
    assert_eq!(finding(&plan, "node-missing").unwrap().examples, ["n2"]);
}

#[test]
fn selectors_for_the_sources_roles_still_match() {
    let labels = json!({"node-role.kubernetes.io/control-plane": "true", "node-role.kubernetes.io/master": "true"});
    let text = format!("unread Node n1 labels: {labels}\n~pod-restarted Pod a/dns spec: {{nodeSelector: {labels}}}");
    import("v1.36.1", None, &text);
    let voter = target("_ Node n1 labels: {node-role.kubernetes.io/control-plane: ''}");
    assert_eq!(
        import("v1.36.1", Some(voter), &text).0.patches()[0].1["metadata"]["labels"],
        labels
    );
    import("v1.36.1", Some(target("_ Node n1")), &text);
}

#[test]
fn workers_stay_workers_and_a_tainted_control_plane_is_reported() {
    let text = "
unread Node n1 labels: {ROLE: ''}, spec: {taints: [{key: ROLE, effect: NoSchedule}]}
unread Node n2
copy Deployment a/vip spec: {template: {spec: {nodeSelector: {ROLE: ''}, tolerations: [{operator: Exists}]}}}
EXPECTED Deployment a/web spec: {template: {spec: {affinity: {nodeAffinity:
  {requiredDuringSchedulingIgnoredDuringExecution:
  {nodeSelectorTerms: [{matchExpressions: [{key: ROLE, operator: DoesNotExist}]}]}}}}}}
EXPECTED Deployment a/any spec: {template: {spec: {containers: []}}}";
    let role = "node-role.kubernetes.io/control-plane";
    let text = text.replace("ROLE", role);
    let both = target(&format!("_ Node n1\n_ Node n2 labels: {{{role}: ''}}"));
    let (plan, _) = import("v1.36.1", Some(both), &text.replace("EXPECTED", "copy"));
    let manual = json!({"engenho.io/manual-control-plane-label": "true"});
    assert_eq!(
        plan.patches()[1].1,
        json!({"metadata": {"annotations": manual, "labels": {role: null}}})
    );
    import(
        "v1.36.1",
        Some(target("_ Node n1")),
        &text.replace("EXPECTED", "copy!no-matching-node"),
    );
}

#[test]
fn member_that_waits_without_a_runtime_admits_workloads() {
    let waiting = target("_ Node n1 spec: {taints: [{key: engenho.io/no-runtime, effect: NoSchedule}]}");
    let text = "unread Node n1\ncopy Deployment a/web spec: {template: {spec: {containers: []}}}";
    import("v1.36.1", Some(waiting), text);
}

#[test]
fn data_of_a_csi_driver_needs_no_copy_on_the_same_machines() {
    let text = "
_ Node n1 status: {nodeInfo: {bootID: a}}
_ PersistentVolume v spec: {csi: {driver: driver.longhorn.io}}";
    for (node, boot, severity) in [
        ("n1", "a", Severity::Note),
        ("n1", "b", Severity::Warning),
        ("n2", "a", Severity::Warning),
    ] {
        let mut entries = parse(text);
        let ours = target(&format!("_ Node {node} status: {{nodeInfo: {{bootID: {boot}}}}}"));
        let plan = Plan::new(survey("v1.36.1", &entries), Some(ours), check_annotations);
        let (mut volume, mut report) = (entries.pop().unwrap(), plan.report());
        plan.decide(&volume.resource, &mut volume.object, &mut report);
        let found = report.findings().find(|found| found.code == "volume-data");
        assert_eq!(found.unwrap().severity, severity, "{node} {boot}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn suggested_range_holds_every_service(ips in prop::collection::vec(0xac10_0000..0xac20_0000u32, 1..6)) {
        let service = |ip: &u32| format!("copy Service a/s spec: {{clusterIPs: [{}]}}\n", Ipv4Addr::from(*ip));
        let text = String::from_iter(ips.iter().map(service));
        let remedy = finding(&import("v1.30.0", None, &text).0, "service-range").unwrap().remedy;
        let range = remedy.trim_end_matches('`').rsplit(' ').next().unwrap();
        let target = Target { service_cidrs: vec![range.to_owned()], ..target("") };
        prop_assert_eq!(finding(&import("v1.30.0", Some(target), &text).0, "service-range"), None);
    }

    #[test]
    fn domain_is_read_from_the_corefile(domain in "[a-z]{1,6}\\.home\\.arpa", dot in "\\.?", noise in "[ -~]{0,30}") {
        let corefile = format!(". {{\n# kubernetes old {noise}\n\tkubernetes ip6.arpa {domain}{dot} {{\n}}\n");
        let corefile = json!(corefile + "forward . /etc/resolv.conf\n}");
        let text = format!("-replaced ConfigMap kube-system/coredns data: {{Corefile: {corefile}}}");
        let remedy = finding(&import(&noise, None, &text).0, "cluster-domain").unwrap().remedy;
        let flag = format!("--cluster-domain {domain}`");
        prop_assert!(remedy.ends_with(&flag));
    }
}
