//! Manifests for upstream Kubernetes.

use std::collections::BTreeMap;

use engenho_import_plan::Export;
use serde_json::{Value, json};

use super::{check, parse, resource, survey};

fn export(text: &str) -> (Export, BTreeMap<String, Value>) {
    let entries = parse(text);
    let export = Export::new(survey("v1.36.3+engenho0.2.0", &entries));
    let objects = check(entries, export.resources(), &|entry, object, report| {
        export.decide(&entry.resource, object, report)
    });
    (export, objects)
}

pub(crate) const OBJECTS: &str = "
-bootstrap ServiceAccount a/default
copy ServiceAccount b/default automountServiceAccountToken: false
-built-in ClusterRole system:engenho:control
-built-in IngressClass engenho spec: {controller: engenho.io/gateway}
~class!ingress-controller Ingress a/web spec: {ingressClassName: engenho}
~provisioner!provisioner StorageClass local-path provisioner: engenho.io/local-path
-derived ReplicaSet a/web-1 ownerReferences: [{kind: Deployment, controller: true}]
~owner-removed!owner-removed Secret a/password ownerReferences: [{kind: Db, controller: true}], finalizers: [a/b]
-finished Job a/done status: {conditions: [{type: Failed, status: 'True'}]}
~job-selector Job a/open spec: {selector: {}, template: {metadata: {labels: {controller-uid: u, app: a}}}}
copy Job a/manual spec: {manualSelector: true, selector: {}}
~cluster-ip Service a/web spec: {clusterIP: 10.43.0.5, clusterIPs: [10.43.0.5], ports: [{nodePort: 30080}]}
copy Service a/headless spec: {clusterIP: None}
~rebound,retained!volume-data PersistentVolume v spec: {local: {}, claimRef: {name: db, uid: u}}
~retained PersistentVolume released spec: {claimRef: {name: db, uid: u}}, status: {phase: Released}
~rebound PersistentVolumeClaim a/db annotations: {pv.kubernetes.io/bind-completed: 'yes'}
~pre-provisioned!optional-kind VolumeSnapshot.snapshot.storage.k8s.io a/s status: {boundVolumeSnapshotContentName: c}
copy!crds-first CRD dbs.example.org
copy Db.example.org a/db status: {data: 1}";

#[test]
fn manifests_have_nothing_that_refers_to_the_old_cluster() {
    let (_, objects) = export(OBJECTS);
    assert_eq!(
        objects["Secret-password"]["metadata"],
        json!({"name": "password", "namespace": "a"})
    );
    assert_eq!(
        objects["Job-open"]["spec"],
        json!({"template": {"metadata": {"labels": {"app": "a"}}}})
    );
    assert_eq!(objects["Service-web"]["spec"], json!({"ports": [{"nodePort": 30080}]}));
    assert_eq!(objects["PersistentVolume-v"]["spec"]["claimRef"], json!({"name": "db"}));
    assert_eq!(objects["PersistentVolume-released"].get("status"), None);
    assert_eq!(objects["Db-db"]["status"]["data"], 1);
}

#[test]
fn files_sort_in_the_order_of_applying() {
    let (export, _) = export(OBJECTS);
    let kinds = "CRD Namespace ServiceAccount PriorityClass Secret Db.example.org Deployment Pod ResourceQuota \
        MutatingWebhookConfiguration HelmChart.helm.cattle.io";
    let files = Vec::from_iter(kinds.split(' ').map(|kind| export.file_name(&resource(kind))));
    assert!(files.is_sorted(), "{files:?}");
    assert_eq!(files.last().unwrap(), "optional/helmcharts.helm.cattle.io");
}

#[test]
fn bundled_gateway_crds_are_exported_only_when_used() {
    let crd = "CRD httproutes.gateway.networking.k8s.io annotations: {engenho.io/bundled: '1'}";
    export(&format!("-built-in {crd}"));
    export(&format!(
        "copy!crds-first {crd}\ncopy HTTPRoute.gateway.networking.k8s.io a/web"
    ));
}

#[test]
fn size_for_client_side_apply_counts_escapes() {
    for (expected, char) in [("copy", "a"), ("copy!server-side-apply", "<")] {
        export(&format!(
            "{expected} ConfigMap a/page data: {{html: '{}'}}",
            char.repeat(50_000)
        ));
    }
}

#[test]
fn objects_that_would_not_work_as_before_are_reported() {
    export(
        "
copy!paused Deployment a/web spec: {paused: true}
copy!rollout StatefulSet a/canary status: {currentRevision: a, updateRevision: b}
copy StatefulSet a/db status: {currentRevision: a, updateRevision: a}
copy!runs-again Job a/half status: {startTime: t}
copy!node-port Service a/web spec: {healthCheckNodePort: 8080}",
    );
}
