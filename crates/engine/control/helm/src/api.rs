//! Names, storage keys, accessors and validation of HelmCharts, which stay JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apimachinery::json::{fields, text};
use engenho_apimachinery::storage_key;
use engenho_apimachinery::{duration, names};
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, object};
use engenho_controller_runtime::Key;
use serde_json::Value;

pub(crate) const GROUP: &str = "helm.cattle.io";
pub(crate) const SYSTEM: &str = "kube-system";
pub(crate) const CHARTS: &str = storage_key::HELM_CHARTS;
pub(crate) const CONFIGS: &str = storage_key::HELM_CHART_CONFIGS;
pub(crate) const NAMESPACES: &str = storage_key::NAMESPACES;
/// The CRDs that k3s's controller creates when it starts.
pub(crate) const CRDS: [&str; 2] = storage_key::HELM_CRDS;
pub(crate) const FINALIZER: &str = "helm.engenho.io/uninstall";
/// The finalizers of k3s's controller. A chart from an older k3s can have the second.
pub(crate) const K3S_FINALIZERS: [&str; 2] = [
    "wrangler.cattle.io/on-helm-chart-remove",
    "wrangler.cattle.io/helm-controller",
];
pub(crate) const ALL_FINALIZERS: [&str; 3] = [FINALIZER, K3S_FINALIZERS[0], K3S_FINALIZERS[1]];
pub(crate) const SERVICE_ACCOUNT: &str = "helm.engenho.io/service-account";
pub(crate) const APPROVE: &str = "helm.engenho.io/approve";
pub(crate) const RERUN: &str = "helm.engenho.io/rerun";
pub(crate) const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";
pub(crate) const MANAGED_BY: &str = "helmcharts.cattle.io/managed-by";
/// Labels of every derived object, with the name and the namespace of its HelmChart.
pub(crate) const NAME_LABEL: &str = "helm.engenho.io/chart";
pub(crate) const NAMESPACE_LABEL: &str = "helm.engenho.io/chart-namespace";

/// Helm's limit for the name of a release.
pub(crate) const NAME_BYTES_MAX: usize = 53;
const TIMEOUT_S_DEFAULT: u64 = 300;
const TIMEOUT_S_MAX: u64 = 86_400;
/// Linux limits one argument to 128 KiB, and escaping can double a value.
const SET_BYTES_MAX: usize = 60 << 10;

pub(crate) fn key_of(object: &Value) -> Key {
    Key::new(object::namespace(object), object::name(object))
}

pub(crate) fn non_empty(value: &Value) -> Option<&str> {
    Some(text(value).trim()).filter(|text| !text.is_empty())
}

/// Returns a HelmChartConfig, or null if only its finalizers keep it.
pub(crate) fn unless_deleted(config: &Value) -> &Value {
    if object::is_terminating(config) {
        &Value::Null
    } else {
        config
    }
}

/// Drops the empty fields of a spec, which server-side apply would refuse, and quotes the booleans in `set`.
pub(crate) fn normalize(new: &mut Value) {
    let Some(Value::Object(spec)) = new.get_mut("spec") else {
        return;
    };
    spec.retain(|_, value| !value.is_null());
    if let Some(Value::Object(set)) = spec.get_mut("set") {
        for value in set.values_mut().filter(|value| value.is_boolean()) {
            *value = value.to_string().into();
        }
    }
}

/// Returns whether k3s's controller is installed. Unlike its pod or Lease, its CRDs outlast its restarts, and no tenant
/// can create them.
pub(crate) fn has_crds(server: &Loopback) -> bool {
    CRDS.iter().any(|key| server.storage().revision_of(key).is_some())
}

/// Returns the HelmCharts with this name in all namespaces.
pub(crate) fn charts_named(server: &Loopback, name: &str) -> Result<Vec<Value>, Status> {
    let (stored, suffix) = (server.storage().list(CHARTS)?.kvs, format!("/{name}"));
    let named = stored.iter().filter(|kv| kv.key.ends_with(suffix.as_bytes()));
    named
        .filter_map(|kv| server.get(&String::from_utf8_lossy(&kv.key)).transpose())
        .collect()
}

/// A HelmChart.
#[derive(Clone, Copy)]
pub(crate) struct Chart<'a>(pub &'a Value);

impl<'a> Chart<'a> {
    pub(crate) fn spec(self) -> &'a Value {
        &self.0["spec"]
    }

    /// Returns the Job's ServiceAccount, unless the Job is cluster-admin.
    pub(crate) fn service_account(self) -> Option<&'a str> {
        object::annotation(self.0, SERVICE_ACCOUNT)
    }

    pub(crate) fn job_namespace(self) -> &'a str {
        self.service_account().map_or(SYSTEM, |_| object::namespace(self.0))
    }

    pub(crate) fn target_namespace(self) -> &'a str {
        non_empty(&self.spec()["targetNamespace"]).unwrap_or(object::namespace(self.0))
    }

    pub(crate) fn driver(self) -> &'a str {
        non_empty(&self.spec()["driver"]).unwrap_or("secret")
    }

    /// Returns whether the chart is for the cluster's default controller, which k3s calls `helm-controller`.
    pub(crate) fn is_managed(self) -> bool {
        object::annotation(self.0, UNMANAGED).is_none()
            && object::annotation(self.0, MANAGED_BY).is_none_or(|name| name == "helm-controller")
    }

    /// Returns whether the chart has our finalizer, which only one chart of a release gets.
    pub(crate) fn claims_release(self) -> bool {
        object::finalizers(self.0).any(|name| name == FINALIZER)
    }

    pub(crate) fn timeout_s(self) -> u64 {
        seconds(text(&self.spec()["timeout"])).unwrap_or(TIMEOUT_S_DEFAULT)
    }

    /// Returns the time limit of a whole run. Helm's timeout applies to each hook.
    pub(crate) fn deadline_s(self) -> u64 {
        4 * self.timeout_s() + 600
    }

    /// Decodes `chartContent`, which `base64` breaks into lines.
    pub(crate) fn archive(self) -> Option<Vec<u8>> {
        let encoded: String = non_empty(&self.spec()["chartContent"])?.split_whitespace().collect();
        STANDARD
            .decode(encoded)
            .ok()
            .filter(|bytes| bytes.starts_with(&[0x1f, 0x8b]))
    }

    /// Returns whether the chart is a file that k3s's API server serves. Only an import brings such a HelmChart.
    pub(crate) fn is_static(self) -> bool {
        non_empty(&self.spec()["chartContent"]).is_none() && text(&self.spec()["chart"]).contains("%{KUBERNETES_API}%")
    }

    /// Returns the first invalid field, and the rule that it breaks.
    pub(crate) fn invalid_field(self) -> Option<(&'static str, &'static str)> {
        let (spec, account) = (self.spec(), self.service_account());
        let has = |field: &str| non_empty(&spec[field]).is_some();
        let set_bytes: usize = fields(&spec["set"])
            .map(|(key, value)| key.len() + text(value).len())
            .sum();
        Some(if object::name(self.0).len() > NAME_BYTES_MAX {
            ("metadata.name", "a release name has at most 53 characters")
        } else if account.is_some_and(|name| !names::dns_subdomain(name).is_empty()) {
            (
                "metadata.annotations",
                "helm.engenho.io/service-account must name a ServiceAccount",
            )
        } else if !has("chart") && !has("chartContent") {
            ("spec.chart", "either chart or chartContent is required")
        } else if has("chartContent") && self.archive().is_none() {
            ("spec.chartContent", "must be a .tgz archive in base64")
        } else if !names::dns_label(self.target_namespace()).is_empty() {
            ("spec.targetNamespace", "must be the name of a namespace")
        } else if account.is_some() && self.target_namespace() != object::namespace(self.0) {
            (
                "spec.targetNamespace",
                "must be the HelmChart's namespace if helm.engenho.io/service-account is set",
            )
        } else if has("timeout") && seconds(text(&spec["timeout"])).is_none() {
            ("spec.timeout", "must be a duration from 1s to 24h, such as 10m")
        } else if has("helmVersion") && spec["helmVersion"] != "v3" {
            ("spec.helmVersion", "must be empty or v3")
        } else if set_bytes > SET_BYTES_MAX {
            ("spec.set", "has more than 60 KiB; use valuesContent")
        } else {
            return None;
        })
    }
}

fn seconds(text: &str) -> Option<u64> {
    let seconds = u64::try_from(duration::parse(text)? / 1_000_000_000).ok()?;
    (1..=TIMEOUT_S_MAX).contains(&seconds).then_some(seconds)
}
