//! Rules of an import that hold for every distribution.

use serde_json::{Value, json};

use super::{import, target};

pub(crate) const DEFAULTS: &str = "
-bootstrap ClusterRole view
copy ClusterRole edit annotations: {rbac.authorization.kubernetes.io/autoupdate: 'false'}
copy ClusterRole admin managedFields: [{manager: kubectl-edit}]
copy ClusterRole system:mine labels: {kubernetes.io/bootstrapping: rbac-defaults}
-bootstrap ClusterRoleBinding cluster-admin subjects: [{kind: Group, name: 'system:masters'}]
copy ClusterRoleBinding cluster-admin subjects: [{kind: Group, name: 'system:masters'}, {kind: User, name: ann}]
-bootstrap PriorityClass system-node-critical
-bootstrap APIService v1.apps
-bootstrap ServiceAccount kube-system/job-controller
copy ServiceAccount a/default imagePullSecrets: [{name: registry}]
-bootstrap ConfigMap a/kube-root-ca.crt
-bootstrap Service default/kubernetes
-derived Endpoints default/kubernetes
-derived EndpointSlice default/kubernetes
~new-token!new-token Secret a/ci type: kubernetes.io/service-account-token, data: {token: a, ca.crt: b, own: c}
copy Secret a/api data: {token: a}
unread Lease a/leader";

#[test]
fn default_objects_are_skipped_unless_the_user_changed_them() {
    assert_eq!(
        import("v1.36.1", None, DEFAULTS).1["Secret-ci"]["data"],
        json!({"own": "c"})
    );
}

pub(crate) const WORKLOADS: &str = "
unread Node old
-derived Pod a/web-0 ownerReferences: [{controller: true}]
-derived PersistentVolumeClaim a/web-0-tmp ownerReferences: [{kind: Pod, uid: Pod-web-0, controller: true}]
copy PersistentVolumeClaim a/bare-tmp ownerReferences: [{apiVersion: v1, kind: Pod, uid: Pod-bare, controller: true}]
~owner-removed ConfigMap a/lock ownerReferences: [{kind: Pod, uid: Pod-web-0}, {kind: Node}, {uid: Job-done}]
~pod-restarted Pod a/bare spec: {nodeName: old}, status: {phase: Running, podIP: 10.42.0.5, qosClass: BestEffort}
~pod-restarted Pod a/pinned spec: {nodeName: old}, managedFields: [{fieldsV1: {'f:spec': {'f:nodeName': {}}}}]
~pod-finished Pod a/done spec: {nodeName: old}, status: {phase: Succeeded}
copy Job a/done status: {startTime: t, conditions: [{type: Complete, status: 'True'}]}
~status-reset!runs-again Job a/half status: {startTime: t, active: 1, succeeded: 2}
~status-reset StatefulSet a/web status: {readyReplicas: 1, availableReplicas: 1, currentRevision: r}
~devices-released ResourceClaim a/gpu status: {allocation: {}}
copy!runtime-class DaemonSet a/cuda spec: {template: {spec: {containers: [{resources: {limits: {nvidia.com/gpu: '1'}}}]}}}
copy!host-path!local-image!runtime-class!volume-type DaemonSet a/agent spec: {template: {spec: {runtimeClassName: kata,
  containers: [{imagePullPolicy: Never}], volumes: [{hostPath: {path: /run/k3s/containerd}}, {fc: {}}]}}}";

#[test]
fn finished_work_stays_finished_and_other_pods_start_again() {
    let (_, objects) = import("v1.36.1", Some(target("_ Node new")), WORKLOADS);
    assert_eq!(
        objects["Pod-bare"]["status"],
        json!({"phase": "Pending", "qosClass": "BestEffort"})
    );
    assert_eq!(objects["Pod-bare"]["spec"]["nodeName"], Value::Null);
    assert_eq!(objects["Pod-pinned"]["spec"]["nodeName"], "new");
    assert_eq!(
        objects["Pod-pinned"]["metadata"]["annotations"]["engenho.io/import-originals"],
        r#"{"spec.nodeName":["old"]}"#
    );
    assert_eq!(objects["Pod-done"]["status"]["phase"], "Succeeded");
    assert_eq!(objects["Job-half"]["status"], json!({"succeeded": 2}));
    assert_eq!(objects["StatefulSet-web"]["status"]["currentRevision"], "r");
    assert_eq!(
        objects["ConfigMap-lock"]["metadata"]["ownerReferences"],
        json!([{"uid": "Job-done"}])
    );
}

#[test]
fn trust_bundle_of_the_sources_api_server_is_skipped() {
    let text = "
-bootstrap ClusterTrustBundle.certificates.k8s.io ca spec: {signerName: kubernetes.io/kube-apiserver-serving}
copy ClusterTrustBundle.certificates.k8s.io own spec: {signerName: example.org/own}
unread StorageVersionMigration.storagemigration.k8s.io secrets";
    let newest = super::Target {
        version: "1.37".to_owned(),
        ..target("")
    };
    import("v1.37.0", Some(newest), text);
}

#[test]
fn deletions_go_on_except_those_of_data() {
    let text = "
-terminating Namespace gone deletionTimestamp: t
-terminating Secret gone/left
-terminating Service a/lb deletionTimestamp: t, finalizers: [service.kubernetes.io/load-balancer-cleanup]
copy!terminating Secret a/held deletionTimestamp: t, finalizers: [example.org/operator]
~deletion-cancelled!deletion-cancelled PersistentVolumeClaim a/db deletionTimestamp: t";
    import("v1.36.1", None, text);
}

pub(crate) const NETWORK: &str = "
unread Node n1 spec: {podCIDRs: [10.42.0.0/24]}
copy!node-port Service a/web spec: {selector: {app: web}, ports: [{nodePort: 8080}, {nodePort: 30080}]}
-derived Endpoints a/web
copy!endpoints-without-service Endpoints a/alone
copy Service a/nas
copy Endpoints a/nas subsets: [{addresses: [{ip: 192.0.2.1}]}]
-derived EndpointSlice a/nas-1
  labels: {endpointslice.kubernetes.io/managed-by: endpointslicemirroring-controller.k8s.io}
copy!pod-address EndpointSlice a/own endpoints: [{addresses: [10.42.0.7]}]
copy!policy-range NetworkPolicy a/out spec: {egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.42.0.0/16]}}]}]}";

#[test]
fn endpoints_are_kept_only_if_a_user_wrote_them() {
    import("v1.36.1", Some(target("")), NETWORK);
}

#[test]
fn load_balancer_address_is_kept_only_for_metallb() {
    let service = "Service a/lb status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}";
    import(
        "v1.36.1",
        None,
        &format!("~address-reset!address-lost!load-balancer {service}\ncopy Namespace kube-system"),
    );
    let metallb = "
~own-load-balancer Namespace kube-system
copy Deployment m/controller spec: {template: {spec: {containers: [{image: 'quay.io/metallb/controller@sha256:0'}]}}}";
    import("v1.36.1", None, &format!("copy {service}{metallb}"));
}

#[test]
fn pending_load_balancer_takes_no_port_from_the_gateway_or_another_service() {
    let text = "
copy IngressClass ours spec: {controller: engenho.io/gateway}
~load-balancer-pending!load-balancer-pending Service a/web PORT 443}]}
~load-balancer-pending!load-balancer-pending Service a/loser PORT 1883}]}
~address-reset!address-lost!load-balancer Service a/mqtt PORT 1883}]}, SERVED
copy!load-balancer-exposed Service a/udp PORT 1883, protocol: UDP}]}
copy Service a/classed PORT 443}], loadBalancerClass: other}
~address-reset!address-lost!load-balancer-port!load-balancer Service a/one PORT 5432}]}, SERVED
~address-reset!address-lost!load-balancer-port!load-balancer Service a/two PORT 5432}]}, SERVED"
        .replace("PORT", "spec: {type: LoadBalancer, ports: [{port:")
        .replace("SERVED", "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}");
    let (_, objects) = import("v1.36.1", None, &text);
    assert_eq!(
        objects["Service-web"]["metadata"]["annotations"],
        json!({"engenho.io/node-load-balancer": "false"})
    );
}

#[test]
fn unfinished_pod_of_an_operator_is_reported() {
    let text = "
-derived!work-interrupted Pod a/step ONCE tekton.dev/v1}]
-derived Pod a/done ONCE tekton.dev/v1}], status: {phase: Succeeded}
-derived Pod a/job ONCE batch/v1}]";
    let once = "spec: {restartPolicy: Never}, ownerReferences: [{controller: true, apiVersion:";
    import("v1.36.1", None, &text.replace("ONCE", once));
}

#[test]
fn host_paths_of_the_source_are_reported_with_their_remedy() {
    for (path, argument, remedy) in [
        ("/var/run/k3s/containerd/containerd.sock", "", Some("cri.sock")),
        (
            "/run",
            "--cri=unix:///host/run/containerd/containerd.sock",
            Some("cri.sock"),
        ),
        ("/srv/kubelet/plugins_registry", "", Some("/var/lib/kubelet")),
        ("/var/lib/rancher/k3s/agent/etc/cni/net.d", "", Some("--cni")),
        ("/opt/cni/bin", "", Some("--cni")),
        ("/etc/rancher/k3s/k3s.yaml", "", Some("ServiceAccount")),
        ("/var/snap/microk8s/common/mine", "", Some("elsewhere")),
        ("/var/lib/kubelet/plugins_registry", "", None),
        ("/var/run/dbus", "", None),
    ] {
        let spec = json!({"containers": [{"args": [argument]}], "volumes": [{"hostPath": {"path": path}}]});
        let mut entries = super::parse(&format!("_ DaemonSet a/agent spec: {{template: {{spec: {spec}}}}}"));
        let plan = super::Plan::new(super::survey("v1.36.1", &entries), None, super::check_annotations);
        let (entry, mut report) = (&mut entries[0], super::Report::default());
        plan.decide(&entry.resource, &mut entry.object, &mut report);
        let found = Vec::from_iter(report.findings().map(|finding| finding.remedy.as_str()));
        assert_eq!(found.len(), usize::from(remedy.is_some()), "{path}");
        assert!(remedy.is_none_or(|remedy| found[0].contains(remedy)), "{path}");
    }
}
