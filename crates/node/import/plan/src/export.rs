//! The rules of an export: manifests that upstream's API server accepts as new objects.

use engenho_apimachinery::json::{at, fields, is_empty, text};
use engenho_apimachinery::token_secret;
use engenho_catalog::Catalog;
use serde_json::Value;

use crate::decision::{Decision, Edit, Reason, Rule, reason};
use crate::facts::Resource;
use crate::generated::{self, BOOTSTRAP, Bootstrap, DERIVED, TERMINATING};
use crate::object::*;
use crate::report::Report;
use crate::resources;
use crate::survey::Survey;

/// The limit of an object's annotations. Client-side apply stores the whole object in one.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const BUNDLED: &str = "engenho.io/bundled";
/// The label of the objects that run Helm for a HelmChart.
pub(crate) const HELM_RUN: &str = "helm.engenho.io/chart";

const OURS: Reason = reason("built-in", "it belongs to a component of engenho");
pub(crate) const FINISHED: Reason = reason("finished", "it has finished, and would run again");
const UNOWNED: Reason = reason("owner-removed", "it loses its owners, whose uids will differ");
const ADDRESS: Reason = reason("cluster-ip", "the new cluster assigns its cluster IP");
const REBOUND: Reason = reason("rebound", "claim and volume bind again by name");
const RETAINED: Reason = reason("retained", "its reclaim policy becomes Retain");
const SELECTOR: Reason = reason("job-selector", "the new cluster generates its selector");
const UNSCHEDULED: Reason = reason("pod-restarted", "the pod is scheduled again");
const CLASS: Reason = reason("class", "it loses engenho's class, and gets the new cluster's default");
const PROVISIONER: Reason = reason("provisioner", "its provisioner becomes rancher.io/local-path");

/// The rules for exporting one cluster.
pub struct Export {
    survey: Survey,
    catalog: &'static Catalog,
    bootstrap: Bootstrap,
    resources: Vec<Resource>,
    report: Report,
}

impl Export {
    /// Plans the export of a surveyed cluster.
    pub fn new(survey: Survey) -> Self {
        let catalog = resources::catalog(&survey.source.version);
        let (resources, report) = resources::select(&survey, catalog);
        Self {
            survey,
            catalog,
            bootstrap: Bootstrap::new(catalog),
            resources,
            report,
        }
    }

    /// Returns a new report with the findings on the whole cluster.
    pub fn report(&self) -> Report {
        self.report.clone()
    }

    /// Returns the resources to read.
    pub fn resources(&self) -> &[Resource] {
        &self.resources
    }

    /// Returns the relative path of a resource's file, without an extension. The names sort in the order of applying.
    /// Kinds that upstream lacks are in the folder `optional`, which `kubectl apply -f` does not enter.
    pub fn file_name(&self, resource: &Resource) -> String {
        let name = resource
            .name()
            .replace(|char: char| !char.is_ascii_alphanumeric() && char != '.', "-");
        let name = &name[..name.len().min(240)];
        match self.is_optional(resource) {
            true => format!("optional/{name}"),
            false => format!("{:03}-{name}", 10 * resources::stage(self.catalog, resource)),
        }
    }

    /// Decides on one object, turns it into a manifest in place, and counts it. The removal of the status and of the
    /// server's metadata does not count as a change.
    pub fn decide(&self, resource: &Resource, object: &mut Value, report: &mut Report) -> Decision {
        self.decide_with(resource, object, report, &mut |_, _| Decision::Copy)
    }

    /// Like [`Self::decide`], with a further rule.
    pub fn decide_with(
        &self,
        resource: &Resource,
        object: &mut Value,
        report: &mut Report,
        rule: &mut Rule<'_>,
    ) -> Decision {
        let mut edit = Edit::new(resource, object, report);
        let skip = generated::skip(&self.survey, &self.bootstrap, &mut edit).or_else(|| self.skip(&mut edit));
        if skip.is_none() {
            self.adapt(&mut edit);
            self.clean(&mut edit);
            check_size(&mut edit);
        }
        edit.finish(skip, rule)
    }

    fn is_optional(&self, resource: &Resource) -> bool {
        !resources::is_built_in(self.catalog, resource) && !self.survey.crds.contains_key(&resource.name())
    }

    fn skip(&self, edit: &mut Edit<'_>) -> Option<Reason> {
        generated::keep_data(edit);
        let object = &*edit.object;
        if is_terminating(object) {
            return Some(TERMINATING);
        }
        let is_built_in = match edit.resource.group_kind() {
            ("", "Pod") | ("batch", "Job") if is_finished(object) => return Some(FINISHED),
            _ if is_of_controller(edit.resource, object) => return Some(DERIVED),
            ("", "ServiceAccount") if name(object) == "default" && !has_settings(object) => return Some(BOOTSTRAP),
            ("", "ConfigMap" | "Secret") => is_in(
                "kube-system/engenho-acme* kube-system/engenho-hosts.* kube-system/engenho-gateway \
                 kube-system/engenho-helm*",
                &key(object),
            ),
            CRD => !annotation(object, BUNDLED).is_empty() && !self.survey.uses_gateway_api,
            // Admission rejects a pod whose RuntimeClass is missing.
            RUNTIME_CLASS => is_in("wasi tlisp", text(&object["handler"])) && !self.survey.bare_pods_use_runtime_class,
            (NETWORKING, "IngressClass") => object["spec"]["controller"] == OUR_GATEWAY,
            (GATEWAY, "GatewayClass") => object["spec"]["controllerName"] == OUR_GATEWAY,
            (STORAGE, "StorageClass") => is_in("engenho.io/volume volume.engenho.io", text(&object["provisioner"])),
            (SNAPSHOT, _) => object["driver"] == OUR_DRIVER || object["spec"]["driver"] == OUR_DRIVER,
            _ => false,
        };
        let is_of_helm_run = !label(object, HELM_RUN).is_empty();
        (is_built_in || is_of_helm_run || self.survey.is_replaced(edit.resource, object)).then_some(OURS)
    }

    fn adapt(&self, edit: &mut Edit<'_>) {
        if self.is_optional(edit.resource) {
            edit.warn(
                "optional-kind",
                &format!(
                    "upstream Kubernetes has no API {}, so its objects are in DIR/optional",
                    edit.resource.group
                ),
                "apply those files only to a cluster that serves it",
            );
        }
        if is_in(
            "wasi tlisp",
            text(&pod_spec(edit.resource, edit.object)["runtimeClassName"]),
        ) {
            edit.warn(
                "runtime-class",
                "the runtimes wasi and tlisp are part of engenho",
                "give these pods a RuntimeClass of the new cluster",
            );
        }
        check_progress(edit);
        remove_assigned(edit);
        match edit.resource.group_kind() {
            CRD => edit.note(
                "crds-first",
                "kubectl looks up all kinds before it applies any object",
                "apply DIR/000-* first, then run `kubectl wait --for condition=Established crd --all`, then apply DIR",
            ),
            ("admissionregistration.k8s.io", kind) if kind.ends_with("WebhookConfiguration") => edit.note(
                "webhooks-last",
                "webhooks are applied last, and can then reject writes until their pods run",
                "wait for those pods before you apply DIR again, and restart the workloads that a webhook must mutate",
            ),
            ("", "Service") => service(edit),
            ("", "PersistentVolume") => volume(edit),
            ("", "PersistentVolumeClaim") => {
                let keys = "pv.kubernetes.io/* volume.kubernetes.io/selected-node *.kubernetes.io/storage-provisioner";
                edit.remove("metadata.annotations", keys, REBOUND);
            }
            (STORAGE, "StorageClass") if at(edit.object, "provisioner") == OUR_LOCAL_PATH => {
                edit.put("", "provisioner", RANCHER_LOCAL_PATH.into(), PROVISIONER);
                edit.note(
                    "provisioner",
                    "new claims of a local class need a provisioner",
                    "install Rancher's local-path-provisioner, which k3s has",
                );
            }
            (SNAPSHOT, "VolumeSnapshot" | "VolumeSnapshotContent") => snapshot(edit),
            (NETWORKING, "Ingress") => self.ingress(edit),
            (GATEWAY, "Gateway") if at(edit.object, "spec.gatewayClassName") == OUR_CLASS => edit.warn(
                "gateway-class",
                "the GatewayClass engenho is not exported",
                "install a Gateway controller with upstream's CRDs, and set `gatewayClassName`",
            ),
            _ => {}
        }
    }

    fn ingress(&self, edit: &mut Edit<'_>) {
        let class = at(edit.object, "spec.ingressClassName").as_str();
        let class = class.unwrap_or(annotation(edit.object, INGRESS_CLASS));
        if self.survey.ingress_classes.get(class) == Some(&false) {
            return;
        }
        if class == OUR_CLASS {
            edit.remove("spec", "ingressClassName", CLASS);
            edit.remove("metadata.annotations", INGRESS_CLASS, CLASS);
        }
        edit.warn(
            "ingress-controller",
            "Ingresses need a controller, which may ignore their annotations for logins, allowlists and certificates",
            "check those annotations against the new cluster's controller before you send traffic to it",
        );
    }

    /// Removes everything that the server or a controller sets.
    fn clean(&self, edit: &mut Edit<'_>) {
        if edit.remove("metadata", "ownerReferences", UNOWNED) {
            edit.note(
                UNOWNED.code,
                "objects lose their owners, and not every operator adopts them again",
                "follow the operator's guide to restoring from a backup",
            );
        }
        remove(
            edit.object,
            "metadata",
            "uid creationTimestamp generation managedFields finalizers",
        );
        for keys in [
            LAST_APPLIED,
            BUNDLED,
            "engenho.io/import-pending",
            token_secret::ACCOUNT_UID,
            "deployment.kubernetes.io/revision deprecated.daemonset.template.generation",
            "engenho.io/first-storage-class storage.engenho.io/initial-classes engenho.io/imported",
        ] {
            remove(edit.object, "metadata.annotations", keys);
        }
        if is_empty(at(edit.object, "metadata.annotations")) {
            remove(edit.object, "metadata", "annotations");
        }
        // Without the subresource, a status is ordinary data.
        if self
            .survey
            .crds
            .get(&edit.resource.name())
            .is_none_or(|crd| crd.has_status)
        {
            remove(edit.object, "", "status");
        }
    }
}

/// Returns whether an object is a revision or a run of its controller, or the claim of a pod.
pub(crate) fn is_of_controller(resource: &Resource, object: &Value) -> bool {
    let owner = controller(object).map_or("", |owner| text(&owner["kind"]));
    match resource.group_kind() {
        ("apps", "ReplicaSet" | "ControllerRevision") | ("batch", "Job") => !owner.is_empty(),
        ("", "PersistentVolumeClaim") | ("resource.k8s.io", "ResourceClaim") => owner == "Pod",
        _ => false,
    }
}

/// Removes the values that the cluster has assigned, and that a new object must not have.
pub(crate) fn remove_assigned(edit: &mut Edit<'_>) {
    match edit.resource.group_kind() {
        ("", "Secret") => generated::clear_token(edit),
        ("", "Pod") => {
            let fields = if is_pinned(edit.object) {
                "ephemeralContainers"
            } else {
                "ephemeralContainers nodeName"
            };
            edit.remove("spec", fields, UNSCHEDULED);
            // Admission computes these, and rejects other values.
            remove(edit.object, "spec", "priority preemptionPolicy overhead");
        }
        ("batch", "Job") if *at(edit.object, "spec.manualSelector") != true => {
            edit.remove("spec", "selector", SELECTOR);
            for path in ["metadata.labels", "spec.template.metadata.labels"] {
                edit.remove(path, "controller-uid batch.kubernetes.io/controller-uid", SELECTOR);
            }
        }
        (RBAC, "ClusterRole") if at(edit.object, "aggregationRule").is_object() => {
            remove(edit.object, "", "rules");
        }
        _ => {}
    }
}

fn has_settings(account: &Value) -> bool {
    ["imagePullSecrets", "secrets", "metadata.labels", "metadata.annotations"]
        .iter()
        .any(|path| !is_empty(at(account, path)))
        || account["automountServiceAccountToken"].is_boolean()
}

/// Reports a workload that depends on its status or its earlier revisions, which are not exported.
fn check_progress(edit: &mut Edit<'_>) {
    let (spec, status) = (at(edit.object, "spec"), at(edit.object, "status"));
    match edit.resource.group_kind() {
        ("apps", "Deployment") if spec["paused"] == true => edit.warn(
            "paused",
            "a paused Deployment starts no pod in the new cluster",
            "check its template, and run `kubectl rollout resume` there",
        ),
        ("apps", "StatefulSet") if status["currentRevision"] != status["updateRevision"] => edit.warn(
            "rollout",
            "a StatefulSet's rollout is not complete, and all its pods get the newest template in the new cluster",
            "check that template, or undo the rollout and export again",
        ),
        ("batch", "Job") if status["startTime"].is_string() => edit.warn(
            "runs-again",
            "a Job that has not finished starts again from its beginning",
            "let it finish and export again, or remove it from the files",
        ),
        _ => {}
    }
}

fn service(edit: &mut Edit<'_>) {
    if has_node_port_outside(edit.object, &NODE_PORTS) {
        edit.warn(
            "node-port",
            "upstream Kubernetes rejects a node port outside 30000-32767 by default",
            "set `--service-node-port-range` on the new cluster's API server",
        );
    }
    if at(edit.object, "spec.clusterIP") != "None" {
        edit.remove("spec", "clusterIP clusterIPs", ADDRESS);
    }
    remove(edit.object, "spec", "ipFamilies");
    if is_ours(text(at(edit.object, "spec.loadBalancerClass"))) {
        edit.remove("spec", "loadBalancerClass", CLASS);
    }
}

fn volume(edit: &mut Edit<'_>) {
    // A released volume keeps the old uid, so that no new claim of that name gets its data.
    if at(edit.object, "status.phase") != "Released" {
        edit.remove("spec.claimRef", "uid resourceVersion", REBOUND);
    }
    edit.remove("metadata.annotations", "pv.kubernetes.io/bound-by-controller", REBOUND);
    edit.put("spec", "persistentVolumeReclaimPolicy", "Retain".into(), RETAINED);
    let spec = at(edit.object, "spec");
    if spec["csi"]["driver"] == OUR_DRIVER {
        edit.warn(
            "volume-data",
            "only engenho can mount sized and replicated volumes, so their pods wait",
            "run `engenho volume backup`; there, create the claim again with another class, and restore with restic",
        );
    } else if spec["local"].is_object() || spec["hostPath"].is_object() {
        edit.warn(
            "volume-data",
            "the data of local volumes stays in its directories",
            "use the same machines and node names, or copy the directories and edit the volumes' node affinity",
        );
    }
}

/// Turns a snapshot into a pre-provisioned one. Otherwise the new cluster would take it again, from today's data.
fn snapshot(edit: &mut Edit<'_>) {
    let reason = reason(
        "pre-provisioned",
        "it refers to the existing snapshot, which is retained",
    );
    for (from, to) in [
        ("boundVolumeSnapshotContentName", "volumeSnapshotContentName"),
        ("snapshotHandle", "snapshotHandle"),
    ] {
        if let Some(value) = at(edit.object, "status")[from].as_str() {
            edit.put("spec", "source", serde_json::json!({to: value}), reason);
        }
    }
    if edit.remove("spec.volumeSnapshotRef", "uid resourceVersion", reason) {
        edit.put("spec", "deletionPolicy", "Retain".into(), reason);
    }
}

fn check_size(edit: &mut Edit<'_>) {
    let json = edit.object.to_string();
    // Go writes these characters as six bytes, and kubectl adds an empty map and a line break.
    let added = 5 * json.bytes().filter(|byte| matches!(byte, b'<' | b'>' | b'&')).count() + 20;
    let others: usize = fields(at(edit.object, "metadata.annotations"))
        .map(|(key, value)| key.len() + text(value).len())
        .sum();
    if LAST_APPLIED.len() + json.len() + added + others > ANNOTATIONS_BYTES_MAX {
        edit.warn(
            "server-side-apply",
            "objects are too large for a client-side apply",
            "use `kubectl apply --server-side`",
        );
    }
}
