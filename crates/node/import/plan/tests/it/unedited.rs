//! Objects of home clusters that must move without an edit, and the time zone of CronJobs.

use engenho_import_plan::{Inputs, Severity};
use serde_json::Value;

use super::{assert_texts, import, run, target, texts};

const K3S: &str = "v1.36.1+k3s1";

fn workload(head: &str, spec: &str) -> String {
    format!("{head} spec: {{template: {{spec: {{{spec}}}}}}}\n")
}

#[test]
fn upgrade_plans_get_one_note() {
    let text = workload(
        "_ Deployment a/controller",
        "containers: [{image: rancher/system-upgrade-controller}]",
    ) + "_ CRD plans.upgrade.cattle.io
_ Plan.upgrade.cattle.io a/server spec: {upgrade: {image: rancher/k3s-upgrade}}
_ Plan.upgrade.cattle.io a/agent spec: {version: v1.36.1+k3s1, upgrade: {image: own}}";
    let (report, _) = run(K3S, Some(target("")), Inputs::default(), &text);
    let named = Vec::from_iter(
        report
            .findings()
            .filter(|one| format!("{one:?}").contains("`engenho upgrade`")),
    );
    assert!(
        matches!(named[..], [one] if one.severity == Severity::Note && one.count == 2),
        "{named:?}"
    );
}

#[test]
fn kubelet_paths_of_every_distribution_and_proc_mounts_are_copied_without_a_finding() {
    for root in [
        "/var/lib/kubelet",
        "/var/lib/k0s/kubelet",
        "/var/snap/microk8s/common/var/lib/kubelet",
        "/var/lib/rancher/k3s/agent/kubelet",
        "/var/lib/rancher/rke2/agent/kubelet",
    ] {
        let paths = [root, &format!("{root}/plugins_registry/"), "/proc/mounts"];
        let volumes = paths.map(|path| format!("{{hostPath: {{path: {path}}}}}")).join(", ");
        import(
            K3S,
            None,
            &workload("copy DaemonSet a/csi", &format!("volumes: [{volumes}]")),
        );
    }
}

#[test]
fn iscsi_volumes_are_copied() {
    let inline = workload("copy Deployment a/db", "volumes: [{iscsi: {lun: 0}}]");
    import(
        K3S,
        None,
        &(inline + "copy!iscsi PersistentVolume v spec: {iscsi: {lun: 0}}"),
    );
}

#[test]
fn gpus_need_an_allocation_but_no_runtime_class() {
    let all = "env: [{name: NVIDIA_VISIBLE_DEVICES, value: all}]";
    let plugin = format!(
        "containers: [{{{all}, volumeMounts: [{{name: v}}]}}], volumes: [{{name: v, hostPath: {{path: /var/lib/kubelet/device-plugins}}}}]"
    );
    let text = workload("_ DaemonSet a/plugin", &plugin)
        + &workload(
            "_ Deployment a/allocated",
            &format!("containers: [{{{all}, resources: {{limits: {{nvidia.com/gpu: 1}}}}}}]"),
        )
        + &workload("_ Deployment a/sharing", &format!("containers: [{{{all}}}]"));
    let (report, _) = run(K3S, None, Inputs::default(), &text);
    assert_texts(
        &texts(&report, "gpu-unallocated runtime-class"),
        &[
            &["[Deployment a/sharing]"],
            &["but no RuntimeClass [Deployment a/allocated]"],
        ],
    );
}

#[test]
fn node_name_with_dots_is_asked_for_until_a_member_has_it() {
    let text =
        "_ Node attic.home.example\n".to_owned() + &workload("_ Deployment a/app", "nodeName: attic.home.example");
    let found = |target| {
        texts(
            &run(K3S, target, Inputs::default(), &text).0,
            "node-name no-matching-node",
        )
    };
    assert_texts(&found(None), &[&["[attic.home.example]", "`--name`"]]);
    assert_eq!(found(Some(target("_ Node attic"))).len(), 2);
    assert_texts(&found(Some(target("_ Node attic.home.example"))), &[]);
}

#[test]
fn cron_jobs_get_the_sources_time_zone_or_block() {
    let static_pod = |container: &str| {
        format!(
            "_ Pod kube-system/kube-controller-manager-n1 labels: {{tier: control-plane}}, spec: {{containers: [{{{container}}}]}}"
        )
    };
    let with_variable = static_pod("env: [{name: TZ, value: Asia/Tokyo}]");
    let with_mount = static_pod("volumeMounts: [{mountPath: /etc/localtime}]");
    // The last column has the zone of the first CronJob, or `None` for a blocker.
    for (version, flag, boot, more, expected) in [
        (K3S, None, "server", "", Some("Europe/Lisbon")),
        (K3S, None, "agent", "", None),
        (K3S, None, "laptop", "", None),
        (K3S, Some("Asia/Kolkata"), "server", "", Some("Asia/Kolkata")),
        (K3S, Some("UTC"), "laptop", "", Some("")),
        ("v1.36.1", None, "server", "", Some("")),
        ("v1.36.1", None, "laptop", &with_variable, Some("Asia/Tokyo")),
        ("v1.36.1", None, "server", &with_mount, Some("Europe/Lisbon")),
    ] {
        let text = format!(
            "_ CronJob a/nightly spec: {{schedule: '0 3 * * *'}}
_ CronJob a/often spec: {{schedule: '*/5 * * * *'}}
_ CronJob a/own spec: {{schedule: '@daily', timeZone: Africa/Lagos}}
_ Node n1 labels: {{node-role.kubernetes.io/control-plane: 'true'}}, status: {{nodeInfo: {{bootID: server}}}}
_ Node n2 status: {{nodeInfo: {{bootID: agent}}}}
{more}"
        );
        let inputs = Inputs {
            time_zone: flag.map(str::to_owned),
            host_time_zone: Some("Europe/Lisbon".to_owned()),
            boot_id: boot.to_owned(),
            is_time_zone: Some(|_| true),
            ..Inputs::default()
        };
        let (report, objects) = run(version, Some(target("")), inputs, &text);
        let zone = |object: &Value| object["spec"]["timeZone"].as_str().unwrap_or_default().to_owned();
        assert_eq!(report.is_blocked(), expected.is_none(), "{version} {boot}");
        assert_eq!(
            Vec::from_iter(objects[..3].iter().map(zone)),
            [expected.unwrap_or_default(), "", "Africa/Lagos"]
        );
    }
}
