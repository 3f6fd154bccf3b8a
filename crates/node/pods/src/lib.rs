//! Pods on this member: their runtime and network, the node agent, and what the cluster hears of them.
//!
//! Everything here may fail and be tried again while the member goes on: a machine that cannot run pods can still vote and
//! serve. What keeps pods from running is told in the Node's condition `Ready`.

mod client;
mod condition;
mod config;
mod dialer;
pub mod dns;
mod encryption;
mod external;
mod metrics;
mod network;
mod node_settings;
mod node_shutdown;
mod node_status;
mod reset;
mod slot;
mod tokens;

use std::fs::Permissions;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use engenho_engine::cri::v1::CgroupDriver;
use engenho_engine::cri::{Client as CriClient, Runtime as PodRuntime};
use engenho_engine::dns::{Dns, StandIn};
use engenho_engine::kubelet::{Agent, AgentHandle, AgentOptions, KubeletConfig, Server, ServerOptions};
use engenho_engine::network::{Encryption, Network};
use engenho_engine::proxy::{NodePorts, Proxy, ProxyOptions};
use engenho_engine::runtime::{Embedded, EmbeddedOptions};
use engenho_engine::volumes;
use engenho_host::announcer::Announcer;
use engenho_host::paths::Paths;
use engenho_host::runtime::{KUBELET_PORT, Runtime};
use engenho_host::warnings::Warnings;
use engenho_images::ImageService;
use engenho_member::announce::AgentReport;
use engenho_member::api::Gate;
use engenho_member::certificates::Certificates;
use engenho_member::material::Info;
use engenho_member::revocation::ChainRevocations;
use engenho_member::tls;
use futures_util::future::BoxFuture;
use revoada::Member;
use rustls::server::ResolvesServerCert;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::config::NetworkConfig;
pub use self::dialer::EgressDialer;
pub use self::encryption::pod_key;
use self::external::ExternalComponents;
pub use self::node_settings::huge_pages;
pub use self::node_shutdown::graceful_node_shutdown;
pub use self::reset::reset;
pub use self::slot::{KubeletHandles, KubeletSlot};

/// Domain of the names of Services.
const CLUSTER_DOMAIN: &str = "cluster.local";
/// How long the API is waited for at the start, and how often it is looked for.
const API_PATIENCE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);
/// How long is waited after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// The same for a runtime that is not there yet.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);
/// How long what ran may take to end.
const END_DEADLINE: Duration = Duration::from_secs(5);

/// What the node agent needs of the member.
#[derive(Clone)]
pub struct KubeletDeps {
    /// The member.
    pub member: Member,
    /// Where its API requests go.
    pub router: Arc<Gate>,
    /// Name of its Node.
    pub name: String,
    /// Holds the machine's addresses and resources, and publishes the kubelet's health.
    pub announcer: Arc<Announcer>,
    /// Signals each change of the host that needs a restart of the kubelet.
    pub host_changes: watch::Sender<()>,
    /// Where problems of the host are reported.
    pub warnings: Arc<Warnings>,
    /// What renews `certificates`.
    pub renewals: Arc<Certificates>,
    /// What runs the containers.
    pub runtime: Runtime,
    /// How pods are linked.
    pub network: NetworkConfig,
    /// What the owner of this machine decides about the pods on it.
    pub kubelet: Arc<KubeletConfig>,
    /// Where everything is kept.
    pub paths: Paths,
    /// Its images.
    pub content: Arc<ImageService>,
    /// The cluster's address ranges.
    pub info: Arc<Info>,
    /// The cluster's current trust bundle and revoked certificates.
    pub revocations: ChainRevocations,
    /// Certificates of this member's servers.
    pub certificates: Arc<dyn ResolvesServerCert>,
    /// Where others of this member find the agent.
    pub slot: Arc<KubeletSlot>,
}

/// Runs pods until `stop`. They go on when it ends.
pub fn run(parts: KubeletDeps, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // Everything below does without the API, but would complain while a new cluster comes about.
        let open = async {
            while !parts.router.is_open() {
                tokio::time::sleep(POLL).await;
            }
        };
        stop.run_until_cancelled(tokio::time::timeout(API_PATIENCE, open)).await;
        let _only = loop {
            match node_settings::claim() {
                Ok(only) => break only,
                Err(error) => fail(&parts, &error),
            }
            if stop.run_until_cancelled(tokio::time::sleep(RETRY)).await.is_none() {
                return;
            }
        };
        // The kernel is to end pods before their node, as with a kubelet. Not every machine allows it.
        let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
        while !stop.is_cancelled() {
            let (ending, mut changes) = (stop.child_token(), parts.host_changes.subscribe());
            match Box::pin(start(&parts, &ending)).await {
                Ok(running) => {
                    tracing::info!(runtime = ?parts.runtime, "pods can run on this member");
                    tokio::select! {
                        () = Box::pin(node_status::report_status(&parts, &running)) => {}
                        () = tokens::renew_pod_tokens(&running.agent, parts.revocations.info.clone()) => {}
                        _ = changes.changed() => tracing::info!("the host has changed; restarting the kubelet, pods keep running"),
                        () = stop.cancelled() => {}
                    }
                    parts.slot.set(None);
                    ending.cancel();
                    if tokio::time::timeout(END_DEADLINE, running.stopped()).await.is_err() {
                        tracing::warn!("the node agent did not end in time; pods go on");
                    }
                    continue;
                }
                Err(_) if stop.is_cancelled() => return,
                Err(error) => fail(&parts, &error),
            }
            ending.cancel();
            stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
        }
    })
}

fn fail(parts: &KubeletDeps, error: &anyhow::Error) {
    let reason = format!("{error:#}");
    tracing::error!(reason, "pods cannot run on this member; trying again");
    node_status::announce(
        parts,
        AgentReport {
            not_ready: Some(reason),
            ..AgentReport::default()
        },
    );
}

/// Waits for a runtime to tell who keeps its control groups. Names and Services are served meanwhile.
async fn cgroup_driver(parts: &KubeletDeps, runtime: &CriClient) -> CgroupDriver {
    let mut is_told = false;
    loop {
        match runtime.cgroup_driver().await {
            Ok(driver) => return driver,
            Err(error) if !is_told => fail(parts, &anyhow!(error).context("container runtime is down")),
            Err(_) => {}
        }
        is_told = true;
        tokio::time::sleep(RUNTIME_RETRY).await;
    }
}

/// All that runs for pods.
struct RunningKubelet {
    agent: AgentHandle,
    /// Port of its HTTPS server; 0 if it has none.
    port: u16,
    kubelet: Agent,
    /// The kubelet's client.
    client: kube::Client,
    network: Network,
    /// Problems of the host that only a reboot removes.
    lasting_problems: Vec<String>,
    /// The task that holds the kubelet's port.
    listening: Option<tokio::task::JoinHandle<()>>,
    dns: Option<(Dns, StandIn)>,
    proxy: Proxy,
    embedded: Option<Embedded>,
}

impl RunningKubelet {
    async fn stopped(self) {
        if let Some((dns, _stand_in)) = self.dns {
            dns.stopped().await;
        }
        self.kubelet.stop().await;
        self.proxy.stopped().await;
        if let Some(embedded) = self.embedded {
            embedded.stopped().await;
        }
        if let Some(listening) = self.listening {
            let _ = listening.await;
        }
    }
}

fn ranges(listed: &str) -> Vec<ipnet::IpNet> {
    listed.split(',').filter_map(|cidr| cidr.trim().parse().ok()).collect()
}

async fn start(parts: &KubeletDeps, stop: &CancellationToken) -> Result<RunningKubelet> {
    let (paths, info) = (&parts.paths, &parts.info);
    let program = std::env::current_exe().context("this program cannot find its own file")?;
    let dns_address = node_settings::dns_address(&info.service_cidr)?;
    let used = ExternalComponents::new(&parts.runtime, parts.network.cni.as_deref());
    used.remember(paths)?;
    // Pods with users of their own pass through it.
    std::fs::create_dir_all(&paths.run)
        .and_then(|()| std::fs::set_permissions(&paths.run, Permissions::from_mode(0o711)))
        .with_context(|| paths.run.display().to_string())?;
    let mut options = used.network_options(&parts.name, paths, &program);
    (options.direct_routes, options.mtu) = (parts.network.direct_routes, parts.network.mtu);
    let served: Vec<_> = (!parts.network.without_dns)
        .then_some(dns_address)
        .into_iter()
        .collect();
    options.dns = served.first().map(|address| SocketAddr::new(*address, dns::PORT));
    options.service_ranges = ranges(&info.service_cidr);
    options.pod_ranges = ranges(&info.pod_cidr);
    options.encryption = parts.network.is_encrypted.then(Encryption::default);
    let network = Network::open(options).context("the network of pods")?;
    let requests = metrics::ClientMetrics::new()?;
    let reader = client::client(parts, client::network(&parts.member), &requests);
    let client = client::client(parts, client::node(&parts.name), &requests);
    let (following, of_nodes, ending) = (network.clone(), reader.clone(), stop.clone());
    parts.member.spawn(async move { following.run(of_nodes, ending).await });
    let members = network::follow_members(parts.member.clone(), network.clone());
    let members = stop.clone().run_until_cancelled_owned(members);
    parts.member.spawn(async move { members.await.unwrap_or(()) });
    if parts.network.is_encrypted {
        let keys = encryption::follow_keys(parts.member.clone(), network.clone());
        let keys = stop.clone().run_until_cancelled_owned(keys);
        parts.member.spawn(async move { keys.await.unwrap_or(()) });
    }
    let (dir, of_volumes, ending) = (paths.kubelet.clone(), reader.clone(), stop.clone());
    parts.member.spawn(async move {
        if let Err(error) = volumes::reclaim(&dir, of_volumes, ending).await {
            tracing::warn!(%error, "the data of volumes that are gone stays");
        }
    });
    network
        .bind_service_addresses(&served)
        .await
        .with_context(|| format!("the address {dns_address} of the cluster's DNS"))?;
    let dns = match parts.network.without_dns {
        true => StandIn::dismiss(&paths.names())
            .await
            .map(|()| None)
            .map_err(Into::into),
        false => dns::start(&paths.names(), dns_address, reader.clone(), stop)
            .await
            .map(Some),
    };
    let dns = dns.context("the cluster's DNS")?;
    let proxy = Proxy::start(ProxyOptions {
        client: reader,
        node_name: parts.name.clone(),
        node_addresses: parts.announcer.extra().ips,
        pod_cidrs: ranges(&info.pod_cidr),
        local_addresses: served,
        without_services: parts.network.without_proxy,
        without_policies: parts.network.without_policies,
        node_ports: NodePorts::All,
        stop: stop.clone(),
    })
    .context("the proxy of services")?;
    let mut settings = node_settings::settings(parts, dns_address);
    let (runtime, embedded): (Arc<dyn PodRuntime>, _) = match &parts.runtime {
        Runtime::None => bail!("this member has no runtime"),
        Runtime::Cri(socket) => {
            let client = CriClient::new(&socket.to_string_lossy())?;
            let driver = stop.run_until_cancelled(cgroup_driver(parts, &client)).await;
            settings.cgroup_driver = driver.context("the member stops")?;
            (Arc::new(client), None)
        }
        Runtime::Embedded => {
            let images = parts.content.images().await?;
            let mut options = EmbeddedOptions::new(
                &paths.containers,
                paths.run.join("pods"),
                images,
                Arc::new(network::SandboxNetworking(network.clone(), proxy.clone())),
                program,
            );
            options.cgroup.clone_from(&paths.runtime_cgroup);
            options.stop = stop.clone();
            let embedded = Embedded::start(options).await.context("the embedded runtime")?;
            (Arc::new(embedded.clone()), Some(embedded))
        }
    };
    let agent = Agent::start(AgentOptions {
        client: client.clone(),
        runtime: Arc::clone(&runtime),
        settings,
        dir: paths.kubelet.clone(),
        static_pods: Some(paths.manifests.clone()),
        log_links: paths.log_links.clone(),
        tuning: parts.kubelet.tuning.clone(),
        stop: stop.clone(),
    })?;
    metrics::register(agent.handle().metrics(), &requests, &parts.renewals)?;
    let server = Server::new(ServerOptions { agent: agent.handle() })?;
    let tls = tls::config(parts.revocations.clone(), Arc::clone(&parts.certificates), b"http/1.1")?;
    // The second is for kernels without IPv6.
    let anywhere =
        [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()].map(|ip| SocketAddr::new(ip, KUBELET_PORT));
    let (port, listening) = match TcpListener::bind(&anywhere[..]).await {
        Ok(listener) => {
            let (server, stop) = (server.clone(), stop.clone());
            (
                KUBELET_PORT,
                Some(tokio::spawn(async move { server.listen(listener, tls, stop).await })),
            )
        }
        Err(error) => {
            tracing::warn!(port = KUBELET_PORT, %error, "the port of the node agent is taken: only this cluster reaches it");
            (0, None)
        }
    };
    parts.slot.set(Some(KubeletHandles {
        kubelet: agent.handle(),
        server,
        runtime,
        dns: dns.as_ref().map(|(dns, _)| dns.counters()),
        proxy: proxy.clone(),
    }));
    Ok(RunningKubelet {
        agent: agent.handle(),
        port,
        kubelet: agent,
        client,
        network,
        lasting_problems: condition::lasting_problems(&parts.runtime),
        listening,
        dns,
        proxy,
        embedded,
    })
}
