//! The objects of one run of Helm: its Job, the Secret with its inputs, and its ServiceAccount and binding. Pure.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apimachinery::storage_key;
use engenho_apiserver::object;
use engenho_controller_runtime::Key;
use serde_json::{Map, Value, json};

use crate::api::{self, Chart, NAME_LABEL, NAMESPACE_LABEL, SYSTEM};
use crate::inputs::{FOLDER, Invocation};
use crate::plan::Action;

pub(crate) const SCRIPT: &str = include_str!("run.sh");
/// The cluster's settings. They are a Secret, because their writer chooses a program that runs as cluster-admin.
pub(crate) const SETTINGS: &str = storage_key::HELM_SETTINGS;
/// Only its `helm` and `sh` are used.
const DEFAULT_IMAGE: &str = "docker.io/rancher/klipper-helm:v0.13.3-build20260727";
/// Annotations of a Job. Admission may change its container's image.
pub(crate) const DIGEST: &str = "helm.engenho.io/digest";
pub(crate) const IMAGE: &str = "helm.engenho.io/image";
pub(crate) const RETRY: &str = "helm.engenho.io/retry";
pub(crate) const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
/// A Job's name has at most 63 characters.
const STEM_BYTES_MAX: usize = 50;
const HASH_BYTES: usize = 12;

fn unique_stem(chart: &Key) -> String {
    let start = String::from_iter(chart.name.chars().take(STEM_BYTES_MAX - HASH_BYTES - 1));
    let hash = blake3::hash(chart.to_string().as_bytes()).to_hex();
    format!("{}-{}", start.replace('.', "-"), &hash[..HASH_BYTES])
}

/// Returns the names of a chart's install and delete Jobs in a namespace. Where possible, they are those of k3s.
pub(crate) fn names(chart: &Key, namespace: &str) -> [String; 2] {
    let stem = match &*chart.namespace == namespace && chart.name.len() <= STEM_BYTES_MAX {
        true => chart.name.to_string(),
        false => unique_stem(chart),
    };
    ["install", "delete"].map(|verb| format!("helm-{verb}-{stem}"))
}

/// Returns the name of the ServiceAccount and its binding, which is also the prefix of the Secret's name.
pub(crate) fn account(chart: &Key) -> String {
    format!("helm-{}", unique_stem(chart))
}

pub(crate) fn metadata(chart: &Key, name: &str) -> Value {
    let labels = json!({
        NAME_LABEL: &*chart.name, NAMESPACE_LABEL: &*chart.namespace, "helmcharts.helm.cattle.io/chart": &*chart.name,
    });
    json!({"name": name, "labels": labels})
}

pub(crate) fn belongs_to(derived: &Value, chart: &Key) -> bool {
    object::label(derived, NAME_LABEL) == Some(&chart.name)
        && object::label(derived, NAMESPACE_LABEL) == Some(&chart.namespace)
}

/// Returns the chart's image, else that of the cluster's settings, else `default`.
pub(crate) fn image(chart: Chart<'_>, settings: &Value, default: Option<&str>) -> String {
    let configured = crate::inputs::decode(&settings["data"]["jobImage"]);
    let configured = String::from_utf8_lossy(&configured).into();
    let image = api::non_empty(&chart.spec()["jobImage"]).or(api::non_empty(&configured));
    image.or(default).unwrap_or(DEFAULT_IMAGE).to_owned()
}

/// Returns a pod like those of a Job, with the path of its collection.
pub(crate) fn sample_pod(chart: Chart<'_>, job: &Value) -> (String, Value) {
    let mut pod = job["spec"]["template"].clone();
    pod["metadata"]["name"] = object::name(job).into();
    (format!("/api/v1/namespaces/{}/pods", chart.job_namespace()), pod)
}

/// Returns the pod of a chart that runs as a ServiceAccount of its namespace, as far as its spec decides on privileges.
pub(crate) fn template(chart: Chart<'_>) -> Option<Value> {
    let run = Run {
        chart,
        image: DEFAULT_IMAGE,
        proxy_env: &[],
        action: Action::Uninstall,
        retry: 0,
        digest: "",
        serial: 0,
        api: None,
    };
    Some(json!({"spec": run.pod(chart.service_account()?, "inputs", &[], &[])}))
}

pub(crate) struct Run<'a> {
    pub chart: Chart<'a>,
    pub image: &'a str,
    pub proxy_env: &'a [(&'static str, String)],
    pub action: Action,
    pub retry: u32,
    pub digest: &'a str,
    /// Makes the Secret's name unique, so that no kubelet mounts an earlier one from its cache.
    pub serial: u64,
    /// A member's API server, for a bootstrap chart.
    pub api: Option<SocketAddr>,
}

/// Keeps the kubelet from expanding `$(NAME)`.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

impl Run<'_> {
    /// Returns the objects to create in order, each with the path of its collection. The Job is the last.
    pub(crate) fn objects(&self, mut invocation: Invocation) -> Vec<(String, Value)> {
        let (key, namespace) = (api::key_of(self.chart.0), self.chart.job_namespace());
        let (account, mut objects, mut env) = (account(&key), Vec::new(), Vec::new());
        let secret = format!("{account}-{}", self.serial);
        if self.chart.service_account().is_none() {
            let binding = json!({
                "metadata": metadata(&key, &account),
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
                "subjects": [{"kind": "ServiceAccount", "namespace": SYSTEM, "name": account}],
            });
            objects.push((
                format!("/api/v1/namespaces/{SYSTEM}/serviceaccounts"),
                json!({"metadata": metadata(&key, &account)}),
            ));
            objects.push((BINDINGS.to_owned(), binding));
            // A proxy's URL may have a password, so tenants do not get it.
            for (name, value) in self.proxy_env {
                invocation.files.insert((*name).to_owned(), value.clone().into());
                env.push(json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": name}}}));
            }
        }
        invocation.env.extend([
            ("ACTION", self.action.name().to_owned()),
            ("RELEASE", key.name.to_string()),
            ("TIMEOUT", format!("{}s", self.chart.timeout_s())),
            ("HELM_NAMESPACE", self.chart.target_namespace().to_owned()),
            ("HELM_DRIVER", self.chart.driver().to_owned()),
            ("HOME", "/tmp".to_owned()),
        ]);
        if let Some(api) = self.api.filter(|_| self.chart.spec()["bootstrap"] == true) {
            invocation.env.insert("KUBERNETES_SERVICE_HOST", api.ip().to_string());
            invocation.env.insert("KUBERNETES_SERVICE_PORT", api.port().to_string());
        }
        env.extend(
            invocation
                .env
                .iter()
                .map(|(name, value)| json!({"name": name, "value": literal(value)})),
        );
        let pod = self.pod(
            self.chart.service_account().unwrap_or(&account),
            &secret,
            &invocation.args,
            &env,
        );
        let data = Map::from_iter(
            invocation
                .files
                .into_iter()
                .map(|(name, bytes)| (name, STANDARD.encode(bytes).into())),
        );
        let inputs = json!({"metadata": metadata(&key, &secret), "immutable": true, "data": data});
        objects.push((format!("/api/v1/namespaces/{namespace}/secrets"), inputs));
        let mut metadata = metadata(
            &key,
            &names(&key, namespace)[usize::from(self.action == Action::Uninstall)],
        );
        metadata["annotations"] = json!({DIGEST: self.digest, IMAGE: self.image, RETRY: self.retry.to_string()});
        // The controller retries, because the next action depends on the state of the release.
        let spec = json!({
            "backoffLimit": 0, "activeDeadlineSeconds": self.chart.deadline_s(),
            "template": {"metadata": {"labels": metadata["labels"]}, "spec": pod},
        });
        objects.push((
            format!("/apis/batch/v1/namespaces/{namespace}/jobs"),
            json!({"metadata": metadata, "spec": spec}),
        ));
        objects
    }

    fn pod(&self, account: &str, secret: &str, args: &[String], env: &[Value]) -> Value {
        let spec = self.chart.spec();
        let of_pod = json!({"runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}});
        let of_container = json!({"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}});
        let container = json!({
            "name": "helm", "image": self.image, "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", literal(SCRIPT), "sh"],
            "args": Vec::from_iter(args.iter().map(|arg| literal(arg))),
            "env": env,
            "securityContext": spec.get("securityContext").unwrap_or(&of_container),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [{"name": "inputs", "mountPath": FOLDER}, {"name": "tmp", "mountPath": "/tmp"}],
        });
        let mut pod = json!({
            "restartPolicy": "Never", "serviceAccountName": account, "automountServiceAccountToken": true,
            "enableServiceLinks": false,
            "securityContext": spec.get("podSecurityContext").unwrap_or(&of_pod),
            "containers": [container],
            "volumes": [{"name": "inputs", "secret": {"secretName": secret}}, {"name": "tmp", "emptyDir": {"sizeLimit": "1Gi"}}],
        });
        if spec["bootstrap"] == true {
            let taints = [
                "node.kubernetes.io/not-ready",
                "node.kubernetes.io/network-unavailable",
                "node.cloudprovider.kubernetes.io/uninitialized",
                "node-role.kubernetes.io/control-plane",
                "CriticalAddonsOnly",
            ];
            pod["hostNetwork"] = true.into();
            pod["tolerations"] = taints
                .iter()
                .map(|key| json!({"key": key, "operator": "Exists"}))
                .collect();
        }
        pod
    }
}
