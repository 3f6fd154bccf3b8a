//! Flags of `up`, `join` and `install`, and their conversion to a [`RunConfig`].

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use engenho_apiconfig::authentication::AuthenticationFiles;
use engenho_cli::component::{Component, FakeFlags, component_config, kubelet_config};
use engenho_cli::logging::{LOGGING, LogFlags};
use engenho_cli::output::CommandError;
use engenho_cli::values::{self, AddressOrOff, Seconds, Switch, Taint, hostname_label};
use engenho_content::{InvalidReference, Reference};
use engenho_control::{SchedulerConfig, Settings};
use engenho_host::runtime::Runtime;
use engenho_kubelet::{CredentialProvider, KubeletConfig};
use engenho_notify::{InvalidUrl, Receiver, SecretUrl};
use engenho_pods::{EncryptionSetting, NetworkConfig};
use ipnet::IpNet;

use super::data::{ImageFlags, StoreFlags};
use super::lifecycle::LifecycleFlags;
use super::otlp::OtlpFlags;
use super::traffic::TrafficFlags;
use crate::config::{LiveConfig, Mode, RunConfig};

// Sections of `--help`.
const PODS: &str = "Pods";
const NETWORK: &str = "Pod network";
const SECURITY: &str = "Authentication, authorization and audit";
const CONTROL_PLANE: &str = "Control plane";

/// The value of `--profile`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Tenants stay in their namespaces, and administrators are not limited
    Default,
    /// Restricted pods, an audit log, and the other settings that `engenho compliance scan` asks for
    Hardened,
}

/// `podPidsLimit` under the hardened profile.
const HARDENED_POD_PIDS_MAX: i64 = 4096;

/// Flags of a member, shared by `up`, `join`, `install` and `config show`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Member")]
pub struct NodeFlags {
    /// Name of this member and its Node; a DNS name of at most 63 characters [default: the hostname up to its first dot]
    #[arg(long, value_name = "NAME", value_parser = values::member_name)]
    pub name: Option<String>,

    /// Listen address of the Kubernetes API (TCP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:6443")]
    pub api: SocketAddr,

    /// Listen address of the mesh, which carries Raft and gossip between members (QUIC over UDP)
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "0.0.0.0:7443")]
    pub mesh: SocketAddr,

    /// IP address or hostname to advertise to other members; repeatable [default: auto-detected]
    #[arg(long, value_name = "ADDR", value_parser = values::host, value_delimiter = ',')]
    pub advertise: Vec<String>,

    /// InternalIP of the Node; at most one per IP family [default: the address of the default route's interface]
    #[arg(long, value_name = "ADDR", value_parser = values::node_ip, value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// Additional hostname or IP address (SAN) for the API server certificate; repeatable
    #[arg(long, value_name = "NAME", value_parser = values::host, value_delimiter = ',')]
    pub tls_san: Vec<String>,
    /// Mesh address of another member, tried in addition to the ticket's and the saved addresses; repeatable
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, value_delimiter = ',')]
    pub peer: Vec<SocketAddr>,

    /// Disable multicast discovery, with which members find each other after all their addresses change
    #[arg(long)]
    pub no_discovery: bool,

    /// Zone (failure domain) of this member, used to spread replicas
    #[arg(long, value_name = "NAME", value_parser = values::zone, default_value = "", hide_default_value = true)]
    pub zone: String,

    /// Node label; repeatable
    #[arg(long, value_name = "K=V", value_parser = values::label, value_delimiter = ',')]
    pub label: Vec<(String, String)>,

    /// Node taint; repeatable. It is added once, and stays away if you or a controller remove it
    #[arg(long, value_name = "K=V:EFFECT", value_parser = values::taint, value_delimiter = ',')]
    pub taint: Vec<Taint>,

    /// Container runtime: `embedded`, `cri:SOCKET` for containerd or another CRI runtime, or `none` [default: embedded
    /// if run as root, otherwise none]
    #[arg(long, value_name = "RUNTIME", value_parser = values::runtime, help_heading = PODS)]
    pub runtime: Option<Runtime>,

    /// CNI configuration directory, such as /etc/cni/net.d; its first file is used. `chained` keeps the built-in pod
    /// network, and lets plugins such as Multus extend it [default: the built-in pod network]
    #[arg(long, value_name = "DIR|chained", value_parser = values::cni, help_heading = NETWORK)]
    pub cni: Option<PathBuf>,

    /// With --pod-encryption off, route pod traffic directly to members on the same link instead of through the VXLAN
    /// overlay; most clouds drop such packets [must match on all members]
    #[arg(long, help_heading = NETWORK)]
    pub direct_routes: bool,

    /// Encrypt pod traffic between members with WireGuard (UDP 8473) [default: on, from format level 7 and without
    /// --cni DIR] [must match on all members]
    #[arg(long, value_name = "on|off", value_enum, hide_possible_values = true, help_heading = NETWORK)]
    pub pod_encryption: Option<Switch>,

    /// MTU of pod interfaces, in bytes [default: the host's MTU minus the overlay's overhead]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1280..=65_000), help_heading = NETWORK)]
    pub pod_mtu: Option<u32>,

    /// KubeletConfiguration file (kubelet.config.k8s.io/v1beta1): maxPods, reserved resources, eviction, log rotation,
    /// image GC [default: upstream's defaults, except that disks can fill up to 95%]
    #[arg(long, value_name = "FILE", help_heading = PODS)]
    pub kubelet_config: Option<PathBuf>,

    /// CredentialProviderConfig file (kubelet.config.k8s.io/v1) for registry credential plugins, such as ECR's
    #[arg(long, value_name = "FILE", help_heading = PODS)]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugin binaries
    #[arg(long, value_name = "DIR", default_value = "/usr/local/libexec/engenho", help_heading = PODS)]
    pub image_credential_provider_bin_dir: PathBuf,
    /// Use /var/lib/kubelet and /var/log/{pods,containers} even with a custom --data-dir, as CSI drivers and log
    /// shippers expect
    #[arg(long, help_heading = PODS)]
    pub standard_paths: bool,
    /// Pod CIDR; for dual-stack, IPv4 and then IPv6; used only when the cluster is created
    #[arg(long, value_name = "CIDR", value_parser = values::pod_cidr, value_delimiter = ',', default_value = "10.244.0.0/16", help_heading = NETWORK)]
    pub pod_cidr: Vec<IpNet>,

    /// Service CIDR; for dual-stack, IPv4 and then IPv6; used only when the cluster is created
    #[arg(long, value_name = "CIDR", value_parser = values::service_cidr, value_delimiter = ',', default_value = "10.96.0.0/12", help_heading = NETWORK)]
    pub service_cidr: Vec<IpNet>,

    /// Range of Services' node ports; existing Services keep ports outside it [must match on all members]
    #[arg(long, value_name = "FIRST-LAST", value_parser = values::port_range, default_value = "30000-32767", help_heading = NETWORK)]
    pub service_node_port_range: RangeInclusive<u16>,

    /// Security defaults; `hardened` passes the automated controls of the CIS benchmark [must match on all members]
    #[arg(long, value_name = "PROFILE", value_enum, default_value = "default", help_heading = SECURITY)]
    pub profile: Profile,

    /// CSV file of static bearer tokens, with one `token,user,uid,"group,..."` per line
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub token_auth_file: Option<PathBuf>,

    /// AuthenticationConfiguration file (apiserver.config.k8s.io/v1): OIDC/JWT issuers and anonymous access
    /// [must match on all members]
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub authentication_config: Option<PathBuf>,

    /// Kubeconfig of a TokenReview webhook that authenticates bearer tokens [must match on all members]
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub authentication_token_webhook_config_file: Option<PathBuf>,

    /// API version of the TokenReviews sent to the authentication webhook
    #[arg(long, value_name = "VERSION", value_parser = ["v1", "v1beta1"], default_value = "v1beta1", help_heading = SECURITY)]
    pub authentication_token_webhook_version: String,

    /// AuthorizationConfiguration file (apiserver.config.k8s.io/v1): the authorizer chain, reloaded when the file
    /// changes [must match on all members] [default: Node, then RBAC]
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub authorization_config: Option<PathBuf>,

    /// AdmissionConfiguration or PodSecurityConfiguration file: cluster-wide Pod Security defaults and exemptions
    /// [must match on all members] [default: privileged]
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub admission_control_config_file: Option<PathBuf>,

    /// Time without a heartbeat after which a member's Node becomes NotReady [must match on all members]
    #[arg(long, value_name = "DURATION", default_value = "10s", help_heading = CONTROL_PLANE)]
    pub node_monitor_grace_period: Seconds,

    /// Time after its last change at which an Event is deleted [must match on all members]
    #[arg(long, value_name = "DURATION", default_value = "1h", help_heading = CONTROL_PLANE)]
    pub event_ttl: Seconds,

    /// Number of terminated pods above which the oldest are deleted; 0 keeps all [must match on all members]
    #[arg(long, value_name = "COUNT", default_value = "12500", help_heading = CONTROL_PLANE)]
    pub terminated_pod_gc_threshold: usize,

    /// KubeSchedulerConfiguration file (kubescheduler.config.k8s.io/v1) [must match on all members] [default: upstream's
    /// defaults]
    #[arg(long, value_name = "FILE", help_heading = CONTROL_PLANE)]
    pub scheduler_config: Option<PathBuf>,

    /// Built-in component to disable, so that an add-on can replace it; repeatable [must match on all members]
    #[arg(long, value_name = "COMPONENT", value_enum, value_delimiter = ',', help_heading = CONTROL_PLANE)]
    pub disable: Vec<Component>,

    /// CA bundle (PEM) that verifies front proxies, which pass the user in `X-Remote-User`, `-Group`, `-Uid` and
    /// `-Extra-` headers
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub requestheader_client_ca_file: Option<PathBuf>,

    /// Allowed common name of a front proxy's client certificate; repeatable; write a comma in a name as `\,`
    /// [default: any]
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        requires = "requestheader_client_ca_file", help_heading = SECURITY)]
    pub requestheader_allowed_names: Vec<String>,

    /// Audit policy file (audit.k8s.io/v1); the audit log is written to DATA_DIR/audit [default: no audit log]
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub audit_policy: Option<PathBuf>,

    /// Listen address of the Prometheus metrics endpoint, or `off`
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:7445", help_heading = LOGGING)]
    pub metrics: AddressOrOff,

    /// URL that gets each finding that needs a person, and its end: a webhook, Alertmanager, ntfy or Slack [default: off]
    #[arg(long, value_name = "URL", help_heading = LOGGING)]
    pub notify: Option<String>,

    /// URL that the cluster calls every 30 s while no finding needs a person [default: off]
    #[arg(long, value_name = "URL", help_heading = LOGGING)]
    pub heartbeat: Option<String>,

    /// Lifetime of issued certificates; they are renewed after two thirds of it
    #[arg(long, value_name = "DURATION", value_parser = values::certificate_lifetime, default_value = "30d", help_heading = SECURITY)]
    pub certificate_lifetime: Seconds,

    #[command(flatten)]
    pub fake: FakeFlags,

    #[command(flatten)]
    pub log: LogFlags,

    /// Stop when standard input closes; used by `engenho dev` so that no member outlives it
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,

    #[command(flatten)]
    pub traffic: TrafficFlags,

    #[command(flatten)]
    pub images: ImageFlags,

    #[command(flatten)]
    pub store: StoreFlags,

    #[command(flatten)]
    pub lifecycle: LifecycleFlags,

    /// Default image of the Jobs that run Helm for HelmCharts [must match on all members] [default: k3s's klipper-helm]
    #[arg(long, value_name = "REF", value_parser = image, help_heading = CONTROL_PLANE)]
    pub helm_job_image: Option<String>,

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
                is_hardened: self.profile == Profile::Hardened,
                front_proxy_ca: self.requestheader_client_ca_file.clone(),
                front_proxy_names: values::join_escaped(&self.requestheader_allowed_names),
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
            "--image-credential-provider-config",
            "a CredentialProviderConfig whose plugins exist in --image-credential-provider-bin-dir",
            |value| CredentialProvider::read_all(value, &self.image_credential_provider_bin_dir),
        )?;
        Arc::make_mut(&mut config).tuning.credential_providers = Arc::unwrap_or_clone(providers);
        if self.profile == Profile::Hardened {
            let config = Arc::make_mut(&mut config);
            config.seccomp_default = true;
            config.pod_pids_max.get_or_insert(HARDENED_POD_PIDS_MAX);
        }
        Ok(config)
    }

    /// Validates combinations of flags, reads the component configuration files, and returns the member's
    /// configuration.
    pub fn into_config(self, mode: Mode, data_dir: &Path) -> Result<RunConfig, CommandError> {
        check_ranges(&self.pod_cidr, &self.service_cidr)?;
        self.lifecycle.cluster.check()?;
        check_secret_url::<Receiver>("notify", self.notify.as_deref())?;
        check_secret_url::<SecretUrl>("heartbeat", self.heartbeat.as_deref())?;
        let clash = match self.metrics.0 {
            Some(metrics) if metrics.port() != 0 => metrics.port() == self.api.port() && overlap(metrics, self.api),
            _ => false,
        };
        if clash {
            return Err(CommandError::usage(
                format!("--metrics and --api both use port {}", self.api.port()),
                "use different ports, or disable the metrics endpoint with --metrics off",
            ));
        }
        if !matches!(
            self.node_ip[..],
            [] | [_] | [IpAddr::V4(_), IpAddr::V6(_)] | [IpAddr::V6(_), IpAddr::V4(_)]
        ) {
            let message = "--node-ip has more than one address of the same IP family";
            return Err(CommandError::usage(
                message,
                "pass one address, or one IPv4 and one IPv6 address",
            ));
        }
        if self.pod_encryption == Some(Switch::On) && self.cni.as_deref().is_some_and(Path::is_absolute) {
            return Err(CommandError::usage(
                "--pod-encryption on requires the built-in pod network, but --cni replaces it",
                "remove one of the two flags; the CNI plugin may offer its own encryption",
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
            None => (Runtime::None, Some("running pods requires root")),
        };
        let without_gateway = [Component::Gateway, Component::Controllers]
            .iter()
            .any(|part| self.disable.contains(part));
        let cluster_ranges = [&self.pod_cidr[..], &self.service_cidr].concat();
        let mut traffic = self
            .traffic
            .into_config(&cluster_ranges, self.api.ip(), without_gateway)?;
        traffic.contracts = (runtime != Runtime::None).then(|| engenho_member::announce::ContractReport {
            policies: !self.disable.contains(&Component::NetworkPolicy),
            encrypted: self.pod_encryption == Some(Switch::On),
            error: self
                .disable
                .contains(&Component::Proxy)
                .then(|| "it runs with `--disable proxy`".to_owned()),
        });
        Ok(RunConfig {
            traffic,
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
                encryption: match self.pod_encryption {
                    None => EncryptionSetting::Unset,
                    Some(Switch::On) => EncryptionSetting::On,
                    Some(Switch::Off) => EncryptionSetting::Off,
                },
                mtu: self.pod_mtu,
                without_proxy: self.disable.contains(&Component::Proxy),
                without_policies: self.disable.contains(&Component::NetworkPolicy),
                without_dns: self.disable.contains(&Component::Dns),
            },
            kubelet,
            standard_paths: self.standard_paths,
            pod_cidr: listed(&self.pod_cidr),
            service_cidr: listed(&self.service_cidr),
            node_ports: self.service_node_port_range,
            content: self.images.into_config()?,
            etcd: self.store.etcd()?,
            store_quota: self.store.store_quota,
            history: self.store.history(),
            key_protection: self.store.key_provider.clone().unwrap_or_default(),
            encrypted_resources: self.store.encrypt_resources.clone(),
            format_level: self.lifecycle.format_level,
            no_self_upgrade: self.lifecycle.no_self_upgrade,
            without_volumes: self.disable.contains(&Component::Volumes),
            volume_backups: self.lifecycle.volume_backups()?,
            snapshots: self.lifecycle.snapshots(data_dir)?,
            timing: revoada::Timing {
                lease_reads: self.store.lease_reads,
                ..revoada::Timing::with_election_timeout(self.store.election_timeout_ms)
            },
            control: Settings {
                node_monitor_grace_period: Duration::from_secs(self.node_monitor_grace_period.0),
                retention: Some(self.store.retention()),
                event_ttl: Some(Duration::from_secs(self.event_ttl.0)),
                terminated_pod_gc_threshold: Some(self.terminated_pod_gc_threshold),
                scheduler: scheduler_config(self.scheduler_config.as_deref())?,
                fake_nodes: self.fake.into(),
                without_controllers: self.disable.contains(&Component::Controllers),
                without_core_controllers: self.disable.contains(&Component::CoreControllers),
                without_scheduler: self.disable.contains(&Component::Scheduler),
                without_load_balancer: self.disable.contains(&Component::LoadBalancer),
                without_dns: self.disable.contains(&Component::Dns),
                without_local_path: self.disable.contains(&Component::LocalPath),
                ..Settings::default()
            },
            helm: engenho_helm::Options {
                is_disabled: self.disable.contains(&Component::Helm),
                job_image: self.helm_job_image,
            },
            without_metrics_api: self.disable.contains(&Component::MetricsApi),
            is_hardened: self.profile == Profile::Hardened,
            live,
            metrics: self.metrics.0,
            certificate_lifetime_s: self.certificate_lifetime.0,
        })
    }
}

/// Checks an image reference. The text is kept, because policies and imported images match on it.
fn image(text: &str) -> Result<String, InvalidReference> {
    text.parse::<Reference>().map(|_| text.to_owned())
}

fn listed(ranges: &[IpNet]) -> String {
    ranges.iter().map(IpNet::to_string).collect::<Vec<_>>().join(",")
}

/// This is no value parser, because clap's errors quote the value.
fn check_secret_url<T: std::str::FromStr<Err = InvalidUrl>>(key: &str, text: Option<&str>) -> Result<(), CommandError> {
    match text.map(str::parse::<T>) {
        Some(Err(error)) => Err(CommandError::usage(
            format!("invalid {key}: {error}"),
            "pass the whole URL",
        )),
        _ => Ok(()),
    }
}

fn check_ranges(pods: &[IpNet], services: &[IpNet]) -> Result<(), CommandError> {
    let both = format!("--pod-cidr {} and --service-cidr {}", listed(pods), listed(services));
    let families = |ranges: &[IpNet]| ranges.iter().map(|range| range.addr().is_ipv4()).collect::<Vec<_>>();
    if families(pods) != families(services) || !matches!(families(pods)[..], [_] | [true, false]) {
        return Err(CommandError::usage(
            format!("{both} have mismatched IP families"),
            "set both to one CIDR of the same family, or both to an IPv4 CIDR followed by an IPv6 CIDR",
        ));
    }
    if pods
        .iter()
        .zip(services)
        .any(|(one, other)| values::overlaps(one, other))
    {
        return Err(CommandError::usage(
            format!("{both} overlap"),
            "choose CIDRs that do not overlap",
        ));
    }
    Ok(())
}

/// Reads the file of `--scheduler-config`.
fn scheduler_config(path: Option<&Path>) -> Result<Arc<SchedulerConfig>, CommandError> {
    component_config(
        path,
        "--scheduler-config",
        "a KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1)",
        |value| SchedulerConfig::read(&value),
    )
}

/// Returns whether two listeners on the same port would conflict.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified()
}
