//! Flags of a running member, and the settings they make.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use engenho_apiconfig::authentication::AuthenticationFiles;
use engenho_apiconfig::file::read_text;
use engenho_engine::control::{FakeNodes, SchedulerConfig, Settings};
use engenho_engine::kubelet::{CredentialProvider, KubeletConfig};
use engenho_host::runtime::Runtime;
use engenho_pods::NetworkConfig;

use super::data_flags::{ContentFlags, StoreFlags};
use super::lifecycle::LifecycleFlags;
use super::otlp_flags::OtlpFlags;
use super::values::{self, AddressOrOff, Cidr, Seconds, Switch};
use crate::output::CommandError;
use crate::run::config::{LiveConfig, Mode, RunConfig, Taint};

/// Form of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One JSON object a line.
    Json,
    /// For people.
    Text,
}

/// What can be left to somebody else.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Component {
    /// Controllers of workloads, endpoints, volumes, garbage, requests for certificates.
    Controllers,
    /// The scheduler.
    Scheduler,
    /// The Service proxy, for kube-proxy or Cilium.
    Proxy,
    /// Enforcement of NetworkPolicies, for Calico or Cilium.
    NetworkPolicy,
    /// Cluster DNS, for CoreDNS.
    Dns,
    /// Node addresses for LoadBalancer Services, for MetalLB or kube-vip.
    LoadBalancer,
    /// The local-path StorageClass and its provisioner.
    LocalPath,
    /// metrics.k8s.io, for metrics-server.
    MetricsApi,
    /// Controllers of nodes, namespaces, service accounts, quotas and aggregated roles. For tests of the API alone.
    #[value(hide = true)]
    CoreControllers,
}

impl std::fmt::Display for Component {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_possible_value()
            .map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

/// What is logged and how.
#[derive(Debug, Clone, Args)]
pub struct LogFlags {
    /// Form of the log on standard error
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "text")]
    pub log: LogFormat,

    /// What is logged: a level for engenho's own messages, or a filter as `info,revoada=debug`
    /// (also taken from ENGENHO_LOG)
    #[arg(long, value_name = "FILTER", default_value = "info")]
    pub log_level: String,
}

/// Simulated nodes.
#[derive(Debug, Clone, Copy, Args)]
pub struct FakeFlags {
    /// Simulated nodes besides the members, for tests of scale: their pods become Ready without running
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true, value_parser = clap::value_parser!(u32).range(0..=20_000))]
    pub fake_nodes: u32,

    /// How long pods on simulated nodes take to become Ready, milliseconds
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(0..=3_600_000))]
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

/// Flags of `up` and `join`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Member")]
pub struct NodeFlags {
    /// Name of this member and of its Node, a DNS label [default: the host's name]
    #[arg(long, value_name = "NAME", value_parser = values::member_name)]
    pub name: Option<String>,

    /// Address of the Kubernetes API (TCP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:6443")]
    pub api: SocketAddr,

    /// Address of the mesh between members (UDP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:7443")]
    pub mesh: SocketAddr,

    /// Address or host name at which others reach this member; repeatable [default: found out]
    #[arg(long, value_name = "ADDR", value_parser = values::host, value_delimiter = ',')]
    pub advertise: Vec<String>,

    /// InternalIP of the Node; one of each IP version [default: the address of the default route's interface]
    #[arg(long, value_name = "ADDR", value_parser = values::node_ip, value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// Additional name or address in the API's certificate; repeatable
    #[arg(long, value_name = "NAME", value_parser = values::host, value_delimiter = ',')]
    pub tls_san: Vec<String>,
    /// Mesh address of another member to try besides those remembered; repeatable
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, value_delimiter = ',')]
    pub peer: Vec<SocketAddr>,

    /// Neither send nor hear multicast beacons, by which members find each other after all addresses changed
    #[arg(long)]
    pub no_discovery: bool,

    /// Failure domain over which replicas are spread
    #[arg(long, value_name = "NAME", value_parser = values::zone, default_value = "", hide_default_value = true)]
    pub zone: String,

    /// Label of the Node; repeatable
    #[arg(long, value_name = "K=V", value_parser = values::label, value_delimiter = ',')]
    pub label: Vec<(String, String)>,

    /// Taint of the Node; repeatable
    #[arg(long, value_name = "K=V:EFFECT", value_parser = values::taint, value_delimiter = ',')]
    pub taint: Vec<Taint>,

    /// How pods run here: `embedded`, `cri:SOCKET` for containerd or another runtime, or `none`
    /// [default: embedded, which needs root; none without it]
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime)]
    pub runtime: Option<Runtime>,

    /// Folder of CNI configurations, as /etc/cni/net.d: pods are linked by the plugins that the first of its files names
    /// [default: engenho's own network of pods]
    #[arg(long, value_name = "DIR", value_parser = values::absolute_path)]
    pub cni: Option<PathBuf>,

    /// Reach pods of members on the same link by plain routes, not through the tunnel; most clouds drop such packets; give
    /// all members the same
    #[arg(long)]
    pub direct_routes: bool,

    /// Encrypt pod traffic between members with WireGuard (UDP 8473); give all members the same
    #[arg(
        long,
        value_name = "on|off",
        value_enum,
        default_value = "off",
        hide_possible_values = true
    )]
    pub pod_encryption: Switch,
    /// Bytes in a packet of a pod [default: what this machine's network carries, less what the tunnel needs]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1280..=65_000))]
    pub pod_mtu: Option<u32>,

    /// KubeletConfiguration (kubelet.config.k8s.io/v1beta1): most pods, what is reserved, eviction, logs and images of this
    /// member [default: upstream's, but disks may fill up to 95 %]
    #[arg(long, value_name = "FILE")]
    pub kubelet_config: Option<PathBuf>,

    /// CredentialProviderConfig (kubelet.config.k8s.io/v1): plugins that supply registry credentials, as for ECR
    #[arg(long, value_name = "FILE")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of those plugins
    #[arg(long, value_name = "DIR", default_value = "/usr/local/libexec/engenho")]
    pub image_credential_provider_bin_dir: PathBuf,
    /// Use /var/lib/kubelet and /var/log/{pods,containers} with any --data-dir, as CSI drivers and log shippers expect
    #[arg(long)]
    pub standard_paths: bool,
    /// Range of pod addresses, or one of each family for dual stack; only the founder's counts
    #[arg(long, value_name = "CIDR", value_parser = values::pod_cidr, value_delimiter = ',', default_value = "10.244.0.0/16")]
    pub pod_cidr: Vec<Cidr>,

    /// Range of service addresses, or one of each family; only the founder's counts
    #[arg(long, value_name = "CIDR", value_parser = values::service_cidr, value_delimiter = ',', default_value = "10.96.0.0/12")]
    pub service_cidr: Vec<Cidr>,

    /// File of static bearer tokens, one `token,user,uid,"group,..."` a line
    #[arg(long, value_name = "FILE")]
    pub token_auth_file: Option<PathBuf>,

    /// AuthenticationConfiguration (apiserver.config.k8s.io/v1): identity providers, and where the anonymous may go;
    /// give all members the same
    #[arg(long, value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,

    /// Kubeconfig of a webhook that judges bearer tokens; give all members the same
    #[arg(long, value_name = "FILE")]
    pub authentication_token_webhook_config_file: Option<PathBuf>,

    /// Version of the TokenReviews that the webhook is sent
    #[arg(long, value_name = "VERSION", value_parser = ["v1", "v1beta1"], default_value = "v1beta1")]
    pub authentication_token_webhook_version: String,

    /// AuthorizationConfiguration (apiserver.config.k8s.io/v1): which authorizers decide, in which order; read again when
    /// it changes; give all members the same [default: Node, then RBAC]
    #[arg(long, value_name = "FILE")]
    pub authorization_config: Option<PathBuf>,

    /// AdmissionConfiguration or PodSecurityConfiguration: cluster-wide Pod Security defaults and exemptions; give all
    /// members the same [default: privileged]
    #[arg(long, value_name = "FILE")]
    pub admission_control_config_file: Option<PathBuf>,

    /// Built-in component to leave to an add-on; repeatable; give all members the same
    #[arg(long, value_name = "COMPONENT", value_enum, value_delimiter = ',')]
    pub disable: Vec<Component>,

    /// How long a member may be silent before its Node is NotReady; give all members the same
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub node_monitor_grace_period: Seconds,

    /// KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1); give all members the same [default: upstream's]
    #[arg(long, value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,

    /// Authorities (PEM) of proxies that name users in `X-Remote-User`, `-Group`, `-Uid` and `-Extra-` headers
    #[arg(long, value_name = "FILE")]
    pub requestheader_client_ca_file: Option<PathBuf>,

    /// Common name of such a proxy's certificate; repeatable [default: any]
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        requires = "requestheader_client_ca_file"
    )]
    pub requestheader_allowed_names: Vec<String>,

    /// Audit policy (audit.k8s.io/v1); requests that it names are recorded in DATA_DIR/audit [default: none are]
    #[arg(long, value_name = "FILE")]
    pub audit_policy: Option<PathBuf>,

    /// Address of Prometheus metrics, or `off`
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:7445")]
    pub metrics: AddressOrOff,

    /// Lifetime of certificates; they are renewed at two thirds of it
    #[arg(long, value_name = "DURATION", value_parser = values::certificate_lifetime, default_value = "30d")]
    pub certificate_lifetime: Seconds,

    #[command(flatten)]
    pub fake: FakeFlags,

    #[command(flatten)]
    pub log: LogFlags,

    /// Stop when standard input ends: how `engenho dev` makes sure that no member outlives it
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,

    #[command(flatten)]
    pub images: ContentFlags,

    #[command(flatten)]
    pub store: StoreFlags,

    #[command(flatten)]
    pub lifecycle: LifecycleFlags,

    #[command(flatten)]
    pub otlp: OtlpFlags,
}

impl NodeFlags {
    /// Returns the settings that can change while the member runs.
    pub fn live(&self) -> LiveConfig {
        LiveConfig {
            log_level: self.log.log_level.clone(),
            tls_san: self.tls_san.clone(),
            registries: self.images.registries.clone(),
            authentication: AuthenticationFiles {
                tokens: self.token_auth_file.clone(),
                config: self.authentication_config.clone(),
                webhook: self.authentication_token_webhook_config_file.clone(),
                webhook_version: self.authentication_token_webhook_version.clone(),
                front_proxy_ca: self.requestheader_client_ca_file.clone(),
                front_proxy_names: self.requestheader_allowed_names.clone(),
            },
            audit_policy: self.audit_policy.clone(),
            authorization: self.authorization_config.clone(),
            admission: self.admission_control_config_file.clone(),
        }
    }

    /// Returns the kubelet's settings, with its credential providers.
    fn kubelet(&self) -> Result<Arc<KubeletConfig>, CommandError> {
        let mut config = kubelet_config(self.kubelet_config.as_deref())?;
        let providers = component_config(
            self.image_credential_provider_config.as_deref(),
            "image credential provider",
            "give a CredentialProviderConfig whose plugins are in --image-credential-provider-bin-dir",
            |value| CredentialProvider::read_all(value, &self.image_credential_provider_bin_dir),
        )?;
        Arc::make_mut(&mut config).tuning.credential_providers = Arc::unwrap_or_clone(providers);
        Ok(config)
    }

    /// The settings, once what spans several flags is checked too.
    pub fn into_config(self, mode: Mode, data_dir: &Path) -> Result<RunConfig, CommandError> {
        check_ranges(&self.pod_cidr, &self.service_cidr)?;
        let clash = match self.metrics.0 {
            Some(metrics) if metrics.port() != 0 => metrics.port() == self.api.port() && overlap(metrics, self.api),
            _ => false,
        };
        if clash {
            return Err(CommandError::usage(
                format!("--metrics and --api both want port {}", self.api.port()),
                "give them different ports, or turn metrics off with --metrics off",
            ));
        }
        if !matches!(
            self.node_ip[..],
            [] | [_] | [IpAddr::V4(_), IpAddr::V6(_)] | [IpAddr::V6(_), IpAddr::V4(_)]
        ) {
            let message = "--node-ip has several addresses of one IP version";
            return Err(CommandError::usage(
                message,
                "give one address, or one of IPv4 and one of IPv6",
            ));
        }
        if self.pod_encryption == Switch::On && self.cni.is_some() {
            return Err(CommandError::usage(
                "--pod-encryption on needs engenho's own pod network, and --cni replaces it",
                "leave out one of them; the CNI plugin may have encryption of its own",
            ));
        }
        let (live, kubelet) = (self.live(), self.kubelet()?);
        let (name, name_is_explicit) = match self.name {
            Some(name) => (name, true),
            None => (hostname_label(), false),
        };
        let (runtime, no_pods) = match self.runtime {
            Some(runtime) => (runtime, None),
            None if rustix::process::geteuid().is_root() => (Runtime::Embedded, None),
            None => (Runtime::None, Some("pods need root")),
        };
        Ok(RunConfig {
            mode,
            data_dir: data_dir.to_path_buf(),
            name,
            name_is_explicit,
            api: self.api,
            mesh: self.mesh,
            advertise: self.advertise,
            node_ips: self.node_ip,
            peers: self.peer,
            discovery: !self.no_discovery,
            zone: self.zone,
            labels: self.label,
            taints: self.taint,
            runtime,
            no_pods,
            network: NetworkConfig {
                cni: self.cni,
                direct_routes: self.direct_routes,
                is_encrypted: self.pod_encryption == Switch::On,
                mtu: self.pod_mtu,
                without_proxy: self.disable.contains(&Component::Proxy),
                without_policies: self.disable.contains(&Component::NetworkPolicy),
                without_dns: self.disable.contains(&Component::Dns),
            },
            kubelet,
            standard_paths: self.standard_paths,
            pod_cidr: listed(&self.pod_cidr),
            service_cidr: listed(&self.service_cidr),
            content: self.images.into_config()?,
            etcd: self.store.etcd()?,
            store_quota: self.store.store_quota,
            key_protection: self.store.key_provider.clone().unwrap_or_default(),
            encrypted_resources: self.store.encrypt_resources.clone(),
            no_self_upgrade: self.lifecycle.no_self_upgrade,
            snapshots: self.lifecycle.snapshots(data_dir)?,
            timing: revoada::Timing {
                lease_reads: self.store.lease_reads,
                ..revoada::Timing::with_election_timeout(self.store.election_timeout_ms)
            },
            control: Settings {
                node_monitor_grace_period: Duration::from_secs(self.node_monitor_grace_period.0),
                retention: Some(self.store.retention()),
                scheduler: scheduler_config(self.scheduler_config.as_deref())?,
                fake_nodes: self.fake.into(),
                without_controllers: self.disable.contains(&Component::Controllers),
                without_core_controllers: self.disable.contains(&Component::CoreControllers),
                without_scheduler: self.disable.contains(&Component::Scheduler),
                without_load_balancer: self.disable.contains(&Component::LoadBalancer),
                without_dns: self.disable.contains(&Component::Dns),
                without_local_path: self.disable.contains(&Component::LocalPath),
            },
            without_metrics_api: self.disable.contains(&Component::MetricsApi),
            live,
            metrics: self.metrics.0,
            certificate_lifetime_s: self.certificate_lifetime.0,
        })
    }
}

fn listed(ranges: &[Cidr]) -> String {
    ranges.iter().map(Cidr::to_string).collect::<Vec<_>>().join(",")
}

fn check_ranges(pods: &[Cidr], services: &[Cidr]) -> Result<(), CommandError> {
    let both = format!("--pod-cidr {} and --service-cidr {}", listed(pods), listed(services));
    let families = |ranges: &[Cidr]| ranges.iter().map(|range| range.first.is_ipv4()).collect::<Vec<_>>();
    if families(pods) != families(services) || !matches!(families(pods)[..], [_] | [true, false]) {
        return Err(CommandError::usage(
            format!("{both} do not go together"),
            "give both one range of the same family, or both one of IPv4 and then one of IPv6",
        ));
    }
    if pods.iter().zip(services).any(|(one, other)| one.overlaps(other)) {
        return Err(CommandError::usage(
            format!("{both} overlap"),
            "give two ranges that share no address",
        ));
    }
    Ok(())
}

/// The scheduler's settings out of a file.
fn scheduler_config(path: Option<&Path>) -> Result<Arc<SchedulerConfig>, CommandError> {
    component_config(
        path,
        "scheduler",
        "give a KubeSchedulerConfiguration of kubescheduler.config.k8s.io/v1 with --scheduler-config, or leave it out",
        |value| SchedulerConfig::read(&value),
    )
}

/// The node agent's settings out of a file.
fn kubelet_config(path: Option<&Path>) -> Result<Arc<KubeletConfig>, CommandError> {
    component_config(
        path,
        "kubelet",
        "give a KubeletConfiguration of kubelet.config.k8s.io/v1beta1 with --kubelet-config, or leave it out",
        KubeletConfig::read,
    )
}

/// Settings out of a file in upstream's form; without one, the default.
pub(super) fn component_config<T: Default, E: Display>(
    path: Option<&Path>,
    component: &str,
    help: &'static str,
    read: impl FnOnce(serde_json::Value) -> Result<T, E>,
) -> Result<Arc<T>, CommandError> {
    let Some(path) = path else {
        return Ok(Arc::default());
    };
    let refused = |reason: String| {
        CommandError::usage(
            format!(
                "the {component} configuration {} cannot be used: {reason}",
                path.display()
            ),
            help,
        )
    };
    let text = read_text(path).map_err(|error| refused(format!("{error:#}")))?;
    let value: serde_json::Value = serde_yaml_ng::from_str(&text).map_err(|error| refused(error.to_string()))?;
    if value.is_null() {
        return Ok(Arc::default());
    }
    let config = read(value).map_err(|error| refused(error.to_string()))?;
    Ok(Arc::new(config))
}

/// Whether two listeners with the same port get in each other's way.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified()
}

/// This host's name as a member name.
pub fn hostname_label() -> String {
    let name = hostname::get().unwrap_or_default();
    values::name_of_host(&name.to_string_lossy())
}
