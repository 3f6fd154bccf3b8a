//! Startup of the pod network, cluster DNS, the Service proxy, the container runtime and the kubelet, in that order.

use std::fs::Permissions;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use engenho_apiserver::Revocations;
use engenho_client::Client;
use engenho_cni::{Encryption, Network};
use engenho_cri::v1::CgroupDriver;
use engenho_cri::{Client as CriClient, Runtime as PodRuntime};
use engenho_dns::{Dns, StandIn};
use engenho_host::runtime::{KUBELET_PORT, Runtime};
use engenho_kubelet::{Kubelet, KubeletSetup, Server, ServerOptions};
use engenho_member::settings::ClusterSettings;
use engenho_member::tls;
use engenho_proxy::{Proxy, ProxySetup};
use engenho_runtime::{Embedded, EmbeddedOptions};
use foundation::paths::Paths;
use foundation::task;
use k8s_openapi::api::core::v1::{Node, Service};
use revoada::Member;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::claims::Claims;
use super::external::ExternalComponents;
use super::isolating_runtime::{IsolatingRuntime, Isolation, Policies};
use super::slot::{ClusterNetwork, KubeletHandles};
use super::{
    KubeletDeps, RunningKubelet, client, condition, dns, encryption, fail, local_volumes, metrics, nat, network,
    node_settings, ranges,
};

/// Delay between attempts to reach an external container runtime.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);

/// Starts all components, which run until `stop`. After an error, `stop` ends those that have started.
pub(super) async fn start(deps: &KubeletDeps, stop: &CancellationToken) -> Result<RunningKubelet> {
    let program = std::env::current_exe().context("failed to find the path of the engenho binary")?;
    let cluster = ClusterSettings::of(&deps.member.membership_view())?;
    let dns_address = node_settings::dns_address(&deps.info.service_cidr)?;
    let served_dns = (!deps.network.without_dns).then_some(dns_address);
    let external = prepare_host(deps)?;
    let network = open_network(deps, &external, &program, served_dns)?;
    network.mark_unmanaged().await;
    network.set_keyring(encryption::Keys::default().keyring(deps));
    if let Err(error) = network.confine().await {
        // The first sync installs the same rules, and reports a failure that lasts.
        tracing::debug!(%error, "failed to block unencrypted pod traffic");
    }

    let requests = metrics::ClientMetrics::new()?;
    let reader = client::client(deps, client::network(), &requests);
    let client = client::client(deps, client::node(&deps.name), &requests);
    // The kubelet shares the proxy's watches of all Services and of this Node.
    let client = client
        .watching_through::<Service>(&reader)
        .watching_through::<Node>(&reader);
    follow_cluster(deps, &network, &reader, stop);
    let claims = Claims::start(deps, &network, &reader, stop);
    local_volumes::start(deps, reader.clone(), client.clone(), stop.clone())?;
    network
        .bind_service_addresses(served_dns.as_slice())
        .await
        .with_context(|| format!("failed to assign the cluster DNS address {dns_address}"))?;
    let dns = start_dns(deps, &cluster.domain, served_dns, &reader, &client, stop).await;
    let dns = dns.context("failed to set up the cluster DNS")?;
    let proxy = start_proxy(deps, served_dns, reader.clone(), client.clone(), stop)?;
    let (own, services) = (deps.clone(), proxy.clone());
    let follow_nat = move |_, network| nat::follow(own.clone(), network, services.clone());
    spawn_follower("NAT follower", deps, &network, stop, follow_nat);

    let mut settings = node_settings::settings(deps, &cluster, dns_address);
    let (runtime, embedded): (Arc<dyn PodRuntime>, _) = match &deps.runtime {
        Runtime::None => bail!("this member has no container runtime"),
        Runtime::Cri(socket) => {
            let client = CriClient::new(&socket.to_string_lossy())?;
            let driver = stop.run_until_cancelled(cgroup_driver(deps, &client)).await;
            settings.cgroup_driver = driver.context("the member is shutting down")?;
            let proxy = proxy.clone();
            let isolation = Isolation::Policies(Policies { proxy, claims });
            let inner = Arc::new(client);
            (Arc::new(IsolatingRuntime { inner, isolation }), None)
        }
        Runtime::Embedded => {
            let embedded = start_embedded_runtime(deps, &network, &proxy, claims, program, stop).await?;
            super::cri_socket::serve(&deps.paths, &embedded, stop);
            (Arc::new(embedded.clone()), Some(embedded))
        }
    };
    let runtime: Arc<dyn PodRuntime> = match deps.paths.images.parent().is_some_and(crate::drill::is_drill) {
        true => Arc::new(IsolatingRuntime {
            inner: runtime,
            isolation: Isolation::Drill(client.clone()),
        }),
        false => runtime,
    };
    let dir = deps.paths.kubelet.clone();
    let mut setup = KubeletSetup::new(client.clone(), Arc::clone(&runtime), settings, dir, stop.clone());
    setup.reader = reader.clone();
    setup.static_pods = Some(deps.paths.manifests.clone());
    setup.log_links = deps.paths.log_links.clone();
    setup.tuning = deps.kubelet.tuning.clone();
    let content = Arc::downgrade(&deps.content);
    setup.volume_store = Some(Arc::new(crate::volume_agent::LocalStore::of(deps)));
    setup.image_store = Arc::new(move || Some(content.upgrade()?.opened()?.images.clone()));
    let kubelet = Kubelet::start(setup)?;
    metrics::register(kubelet.handle().metrics(), &requests, &deps.renewals)?;
    let server = Server::new(ServerOptions {
        kubelet: kubelet.handle(),
    })?;
    let revocations = deps.revocations.clone();
    server.close_when_revoked(move |certificate| revocations.until_revoked(certificate));
    let listening = listen(deps, &server, stop).await?;
    super::component_metrics::start(deps, &reader, &server, stop);

    deps.slot.set(Some(KubeletHandles {
        kubelet: kubelet.handle(),
        server,
        runtime,
        dns: dns.as_ref().map(|(dns, _)| dns.counters()),
        proxy: proxy.clone(),
    }));
    Ok(RunningKubelet {
        handle: kubelet.handle(),
        port: if listening.is_some() { KUBELET_PORT } else { 0 },
        kubelet,
        client,
        network,
        lasting_problems: condition::lasting_problems(&deps.runtime),
        listening,
        dns,
        proxy,
        embedded,
    })
}

/// Records the external components in use, and creates the run directory.
fn prepare_host(deps: &KubeletDeps) -> Result<ExternalComponents> {
    let paths = &deps.paths;
    let external = ExternalComponents::new(&deps.runtime, deps.network.cni.as_deref());
    external.save(paths)?;
    create_run_dir(paths)?;
    Ok(external)
}

pub(super) fn create_run_dir(paths: &Paths) -> Result<()> {
    // Pods in user namespaces must be able to traverse this directory.
    std::fs::create_dir_all(&paths.run)
        .and_then(|()| std::fs::set_permissions(&paths.run, Permissions::from_mode(0o711)))
        .with_context(|| format!("failed to create {}", paths.run.display()))
}

/// Opens the pod network. `served_dns` is the cluster DNS address, if this node serves it.
fn open_network(
    deps: &KubeletDeps,
    external: &ExternalComponents,
    program: &Path,
    served_dns: Option<IpAddr>,
) -> Result<Network> {
    let mut options = external.network_options(&deps.name, &deps.paths, program);
    (options.direct_routes, options.mtu) = (deps.network.direct_routes, deps.network.mtu);
    options.dns = served_dns.map(|address| SocketAddr::new(address, dns::PORT));
    options.service_ranges = ranges(&deps.info.service_cidr);
    deps.slot.set_cluster_network(ClusterNetwork {
        dns: served_dns,
        services: options.service_ranges.clone(),
    });
    options.pod_ranges = ranges(&deps.info.pod_cidr);
    options.encryption = options.foreign.is_none().then(Encryption::default);
    let network = match external.is_chained() {
        true => Network::open_chained(options),
        false => Network::open(options),
    };
    network.context("failed to set up the pod network")
}

/// Starts the tasks that keep the overlay in step with the Nodes, and with the members' addresses and keys.
fn follow_cluster(deps: &KubeletDeps, network: &Network, reader: &Client, stop: &CancellationToken) {
    let (reader, ending) = (reader.clone(), stop.clone());
    let follow_nodes = move |_: Member, network: Network| {
        let (reader, ending) = (reader.clone(), ending.clone());
        async move { network.run_until(reader, ending).await }
    };
    spawn_follower("overlay follower", deps, network, stop, follow_nodes);
    spawn_follower("overlay member addresses", deps, network, stop, network::follow_members);
    let slot = Arc::clone(&deps.slot);
    let follow_routes = move |_, network| crate::paths::follow_routes(network, Arc::clone(&slot));
    spawn_follower("pod route follower", deps, network, stop, follow_routes);
    if !deps.network.is_external() {
        let own = deps.clone();
        let follow_keys = move |_, network| encryption::follow(own.clone(), network);
        spawn_follower("WireGuard key follower", deps, network, stop, follow_keys);
    }
}

/// Runs `follow` until `stop`, and again after a panic.
fn spawn_follower<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    deps: &KubeletDeps,
    network: &Network,
    stop: &CancellationToken,
    follow: impl Fn(Member, Network) -> F + Send + 'static,
) {
    let (member, network) = (deps.member.clone(), network.clone());
    let start = move || follow(member.clone(), network.clone());
    deps.member.run(task::restarting_until(name, stop.clone(), start));
}

/// Starts the DNS server. If this node serves no DNS, it only stops the stand-in of an earlier run.
async fn start_dns(
    deps: &KubeletDeps,
    domain: &str,
    served_dns: Option<IpAddr>,
    reader: &Client,
    client: &Client,
    stop: &CancellationToken,
) -> Result<Option<(Dns, dns::StandInTask)>> {
    let dir = deps.paths.dns();
    match served_dns {
        Some(address) => dns::start(&dir, address, domain, reader.clone(), client.clone(), deps, stop)
            .await
            .map(Some),
        None => StandIn::dismiss(&dir).await.map(|()| None).map_err(Into::into),
    }
}

/// Starts the Service proxy, which watches with `reader` and records Events with `client`.
fn start_proxy(
    deps: &KubeletDeps,
    served_dns: Option<IpAddr>,
    reader: Client,
    client: Client,
    stop: &CancellationToken,
) -> Result<Proxy> {
    let mut setup = ProxySetup::new(reader, deps.name.clone(), stop.clone());
    setup.node_addresses = deps.announcer.extra().ips;
    setup.pod_cidrs = ranges(&deps.info.pod_cidr);
    setup.local_addresses = Vec::from_iter(served_dns);
    setup.without_services = deps.network.without_proxy;
    setup.without_policies = deps.network.without_policies;
    setup.reserved = deps.slot.reserved();
    setup.avoided = deps.slot.avoided();
    setup.events = Some(client);
    setup.slice_amendment = deps.slot.slice_amendment();
    Proxy::start(setup).context("failed to start the Service proxy")
}

/// Waits until the external runtime reports its cgroup driver. DNS and the Service proxy are already running meanwhile.
async fn cgroup_driver(deps: &KubeletDeps, runtime: &CriClient) -> CgroupDriver {
    let mut is_reported = false;
    loop {
        match runtime.cgroup_driver().await {
            Ok(driver) => return driver,
            Err(error) if !is_reported => fail(deps, &anyhow!(error).context("container runtime is down")),
            Err(_) => {}
        }
        is_reported = true;
        tokio::time::sleep(RUNTIME_RETRY).await;
    }
}

async fn start_embedded_runtime(
    deps: &KubeletDeps,
    network: &Network,
    proxy: &Proxy,
    claims: Arc<Claims>,
    program: PathBuf,
    stop: &CancellationToken,
) -> Result<Embedded> {
    let (paths, images) = (&deps.paths, deps.content.images().await?);
    let networking = network::SandboxNetworking(network.clone(), proxy.clone(), deps.slot.reserved(), claims);
    let mut options = EmbeddedOptions::new(
        &paths.containers,
        paths.run.join("pods"),
        images,
        Arc::new(networking),
        program,
    );
    options.cgroup.clone_from(&paths.runtime_cgroup);
    options.stop = stop.clone();
    let runtime = Embedded::start(options)
        .await
        .context("failed to start the embedded container runtime")?;
    let logs = deps.kubelet.tuning.logs;
    runtime.limit_logs(logs.bytes_max, logs.files_max);
    Ok(runtime)
}

/// Serves the kubelet's HTTPS port, and returns the task that holds it. Returns `None` if the port cannot be bound.
async fn listen(deps: &KubeletDeps, server: &Server, stop: &CancellationToken) -> Result<Option<JoinHandle<()>>> {
    let tls = tls::config(deps.revocations.clone(), Arc::clone(&deps.certificates), b"http/1.1")?;
    // Fall back to IPv4 on kernels without IPv6.
    let anywhere =
        [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()].map(|ip| SocketAddr::new(ip, KUBELET_PORT));
    match TcpListener::bind(&anywhere[..]).await {
        Ok(listener) => {
            let (server, stop) = (server.clone(), stop.clone());
            let serving = async move { server.listen(listener, tls, stop).await };
            Ok(Some(task::critical("kubelet listener", serving).spawn()))
        }
        Err(error) => {
            tracing::warn!(
                port = KUBELET_PORT,
                %error,
                "failed to bind the kubelet port; the kubelet is reachable only through the API server"
            );
            Ok(None)
        }
    }
}
