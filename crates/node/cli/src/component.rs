//! The flags and files that configure components, which `up` shares with `dev` and `install`.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use engenho_apiconfig::file::read_text;
use engenho_control::FakeNodes;
use engenho_kubelet::KubeletConfig;
use foundation::failure::FailureKind;

use crate::output::CommandError;

const SIMULATION: &str = "Simulated nodes";

/// The fields of the registry and credential provider files whose text may look like a number.
pub const FREE_TEXTS: &[&str] = &[
    "configs/*/auth/*",
    "mirrors/*/rewrite/*",
    "*/rewrite/*",
    "*/credentials/basic/*",
    "*/credentials/identityToken",
    "*/credentials/registryToken",
    "providers/*/args/*",
    "providers/*/env/*/value",
];

/// A built-in component that `--disable` turns off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Component {
    /// Workload, endpoint, volume, garbage collection and CSR controllers
    Controllers,
    /// Scheduler
    Scheduler,
    /// Service proxy; replace it with kube-proxy or Cilium
    Proxy,
    /// NetworkPolicy enforcement; replace it with Calico or Cilium
    NetworkPolicy,
    /// Cluster DNS; replace it with CoreDNS
    Dns,
    /// Assignment of addresses to LoadBalancer Services; replace it with MetalLB or kube-vip
    LoadBalancer,
    /// Gateway API and Ingress, with their CRDs and classes; replace it with Traefik or Envoy Gateway
    Gateway,
    /// The local-path StorageClass and its provisioner
    LocalPath,
    /// The metrics.k8s.io API; replace it with metrics-server
    MetricsApi,
    /// Node, namespace, ServiceAccount, quota and ClusterRole aggregation controllers; only for API server tests
    #[value(hide = true)]
    CoreControllers,
    /// The StorageClasses sized and replicated, their provisioner and their snapshots
    Volumes,
    /// The Jobs that run Helm for HelmCharts; installed releases stay
    Helm,
}

impl std::fmt::Display for Component {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_possible_value()
            .map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

/// Flags of simulated nodes.
#[derive(Debug, Clone, Copy, Args)]
pub struct FakeFlags {
    /// Number of simulated nodes for scale tests (up to 20000); their pods become Ready without running [default: 0]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true, value_parser = clap::value_parser!(u32).range(0..=20_000), help_heading = SIMULATION)]
    pub fake_nodes: u32,

    /// Time until a pod on a simulated node becomes Ready, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(0..=3_600_000), help_heading = SIMULATION)]
    pub fake_ready_after_ms: u32,
}

impl From<FakeFlags> for FakeNodes {
    fn from(flags: FakeFlags) -> Self {
        Self {
            count: flags.fake_nodes,
            ready_after: Duration::from_millis(flags.fake_ready_after_ms.into()),
        }
    }
}

/// Reads the file of `--kubelet-config`.
pub fn kubelet_config(path: Option<&Path>) -> Result<Arc<KubeletConfig>, CommandError> {
    component_config(
        path,
        "--kubelet-config",
        "a KubeletConfiguration (kubelet.config.k8s.io/v1beta1)",
        KubeletConfig::read,
    )
}

/// Reads the YAML file that `flag` names, or returns the default if there is no file or the file is empty. `expected`
/// describes valid content for the error's hint.
pub fn component_config<T: Default, E: Display>(
    path: Option<&Path>,
    flag: &str,
    expected: &str,
    read: impl FnOnce(serde_json::Value) -> Result<T, E>,
) -> Result<Arc<T>, CommandError> {
    let Some(path) = path else {
        return Ok(Arc::default());
    };
    let usage = |error: anyhow::Error| CommandError::bad_file(flag, expected, error).with_kind(FailureKind::Usage);
    let refused = |reason: String| usage(anyhow::anyhow!(reason).context(path.display().to_string()));
    let text = read_text(path).map_err(usage)?;
    let value =
        engenho_yaml::config::value_with_strings(&text, FREE_TEXTS).map_err(|error| refused(error.to_string()))?;
    if value.is_null() {
        return Ok(Arc::default());
    }
    let config = read(value.clone())
        .map_err(|error| refused(engenho_yaml::config::without_values(&error.to_string(), &value)))?;
    Ok(Arc::new(config))
}
