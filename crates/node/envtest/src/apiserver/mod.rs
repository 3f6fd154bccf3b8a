//! The stand-in for kube-apiserver: a member's listener, API server and controllers, configured by upstream's flags.

mod access;
mod alone;
mod audit;
mod credentials;
mod options;
mod table;

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_apimachinery::storage_key;
use engenho_apiserver::outbound::{Https, Outbound};
use engenho_apiserver::{
    ApiServer, ClientRoots, EncryptionPolicy, Listener, ListenerDeps, ListenerOptions, Observers, StoreAuthorizer,
    VersionInfo, bootstrap,
};
use engenho_cli::logging::{LogFlags, LogFormat};
use engenho_cli::output::{CommandError, print};
use engenho_control::{ControlDeps, ControllerSet, StandaloneControllers};
use engenho_features::KubernetesVersion;
use engenho_host::process_metrics::Process;
use engenho_member::api::ApiServerConfig;
use engenho_member::os::{OsClock, OsEntropy};
use engenho_pki::ClusterCa;
use engenho_store::{KeyRange, RangeRequest, Store};
use revoada_core::env::Clock as _;
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::access::Access;
use self::alone::{Alone, LocalRouter, NoKeys};
use self::credentials::{Bundle, ClientCertificates, Signer};
use self::table::PROGRAM;
use super::flags::{Flags, Parsed, invalid};
use super::lifetime::{self, End, Lifetime};
use super::{assets, etcd, journal, variables};

/// The hidden subcommand. Its first argument is the Kubernetes version.
pub(crate) const COMMAND: &str = "envtest-kube-apiserver";

/// Test runners start one server for each core.
const THREADS_MAX: usize = 4;
/// Time that requests get to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for the objects that controllers create at the start.
const START_DEADLINE: Duration = Duration::from_secs(60);
/// A shorter retention would keep the compaction busy.
const RETENTION_MIN: Duration = Duration::from_millis(200);
/// The retention that stands for `--etcd-compaction-interval=0`.
const NO_COMPACTION: Duration = Duration::from_secs(365 * 24 * 3600);

/// Runs `kube-apiserver` with the arguments that follow the subcommand.
pub(crate) fn main(arguments: &[OsString], build: VersionInfo) -> ExitCode {
    super::finish(run(arguments, build), PROGRAM.name)
}

fn run(arguments: &[OsString], build: VersionInfo) -> Result<(), CommandError> {
    let version = assets::choose_version(arguments.first().and_then(|text| text.to_str()))?;
    let flags = match PROGRAM.parse(arguments.get(1..).unwrap_or_default())? {
        Parsed::Help => return print(&PROGRAM.help()),
        Parsed::Version => {
            return print(&format!("Kubernetes {}", build.for_version(version).git_version));
        }
        Parsed::Run(flags) => flags,
    };
    engenho_cli::logging::start(&log_flags(&flags)?, None)?;
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .clamp(2, THREADS_MAX);
    if lifetime::run(threads, async |lifetime| serve(&flags, version, build, lifetime).await)? == End::Orphaned
        && let Some(dir) = flags.path("cert-dir")
    {
        lifetime::remove_if_temporary(&dir);
    }
    Ok(())
}

fn log_flags(flags: &Flags) -> Result<LogFlags> {
    let log = match flags.text("logging-format") {
        None | Some("text") => LogFormat::Text,
        Some("json") => LogFormat::Json,
        Some(other) => return Err(invalid("logging-format", other, &"expected text or json")),
    };
    let level = match flags.parsed::<u32>("v")?.unwrap_or_default() {
        0..4 => "info",
        4..8 => "debug",
        _ => "trace",
    };
    Ok(LogFlags {
        log,
        log_level: level.to_owned(),
    })
}

async fn serve(flags: &Flags, version: KubernetesVersion, build: VersionInfo, mut lifetime: Lifetime) -> Result<End> {
    let ip: IpAddr = flags.parsed("bind-address")?.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let port = flags
        .parsed::<std::num::NonZeroU16>("secure-port")?
        .map_or(6443, u16::from);
    let address = SocketAddr::new(ip, port);
    // envtest's health check then waits in the backlog, instead of failing and sleeping.
    let bound = TcpListener::bind(address).await;
    let socket = bound.with_context(|| format!("failed to listen on {address}; choose another --secure-port"))?;
    let stop = CancellationToken::new();
    let (api, listener) = tokio::select! {
        started = Box::pin(start(build, flags, version, address, &stop)) => started?,
        end = lifetime.end() => return Ok(end),
    };
    flags.warn_about_unread();
    tracing::info!(%address, %version, "serving the Kubernetes API");
    let mut serving = listener.serve(socket, stop.clone());
    let end = tokio::select! {
        () = &mut serving => bail!("a controller panicked; see the log"),
        end = lifetime.end() => end,
    };
    api.drain();
    stop.cancel();
    serving.await;
    Ok(end)
}

/// Returns the address that the server advertises, and whether the Service `kubernetes` gets it as its endpoint.
fn advertised(flags: &Flags, bound: SocketAddr) -> Result<(SocketAddr, bool)> {
    let is_v6 = options::service_cidrs(flags)?
        .split(',')
        .next()
        .is_some_and(|cidr| cidr.contains(':'));
    let is_link_local = |ip: &IpAddr| match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    let is_endpoint = |ip: &IpAddr| {
        ip.is_ipv6() == is_v6 && !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local(ip))
    };
    let of_host = || {
        let host = engenho_host::addresses::of_host().unwrap_or_default();
        host.iter().map(|address| address.net.addr()).find(is_endpoint)
    };
    let given = flags
        .parsed::<IpAddr>("advertise-address")?
        .filter(|ip| !ip.is_unspecified());
    let ip = given
        .or(Some(bound.ip()).filter(is_endpoint))
        .or_else(of_host)
        .unwrap_or(bound.ip());
    let has_endpoints = match flags.text("endpoint-reconciler-type") {
        None | Some("lease" | "master-count") => is_endpoint(&ip),
        Some("none") => false,
        Some(other) => {
            return Err(invalid(
                "endpoint-reconciler-type",
                other,
                &"expected lease, master-count or none",
            ));
        }
    };
    Ok((SocketAddr::new(ip, bound.port()), has_endpoints))
}

/// Opens the store, and starts the API server and its controllers. Returns once the initial objects exist.
async fn start(
    build: VersionInfo,
    flags: &Flags,
    version: KubernetesVersion,
    bound: SocketAddr,
    stop: &CancellationToken,
) -> Result<(ApiServer, Listener)> {
    let mut controllers = StandaloneControllers::default();
    (controllers.set, controllers.fake_nodes) = variables::read()?;
    let has_all = controllers.set == ControllerSet::All;
    let retention = flags.duration("etcd-compaction-interval")?;
    controllers.retention = retention.map(|retention| {
        if retention.is_zero() {
            NO_COMPACTION
        } else {
            retention.max(RETENTION_MIN)
        }
    });
    let event_ttl = flags.duration("event-ttl")?;
    controllers.event_ttl = event_ttl.map(|ttl| if ttl.is_zero() { Duration::MAX } else { ttl });
    let (address, has_endpoints) = advertised(flags, bound)?;
    let serving = credentials::serving(flags, bound.ip())?;
    let mut client_cas = Bundle::of(flags, "client-ca-file")?.unwrap_or_default();
    let mut root_ca_pem = serving.chain_pem;
    if has_all {
        let ca = ClusterCa::generate("envtest", OsClock.unix_ms())?;
        client_cas.certificates.push(ca.certificate().clone());
        client_cas.pem.push_str(&ca.certificate_pem());
        root_ca_pem.push_str(&ca.certificate_pem());
        controllers.authority = Some(Arc::new(Signer(ca)));
    }
    let issuer = credentials::issuer(flags)?;
    let features = options::features(flags, version)?;

    let outbound: Arc<dyn Outbound> = Arc::new(Https::new());
    let [etcd_url] = flags.list("etcd-servers")[..] else {
        bail!("--etcd-servers must name exactly one server; pass the URL of the etcd from `engenho envtest`");
    };
    let etcd::StoreSettings { dir, request_bytes_max } = etcd::store_settings(&*outbound, etcd_url).await?;
    let (failure, halted) = watch::channel(None);
    let store = journal::open(&dir, failure)?;
    let access = Access::of(flags, &dir, issuer.name(), &outbound)?;
    let admission = engenho_apiconfig::admission::read(flags.path("admission-control-config-file").as_deref())?;
    let observers = Observers {
        audit: audit::open(flags)?,
        ..Observers::default()
    };
    observers.process.register(Box::new(Process::new()?))?;

    let config = ApiServerConfig {
        version: build,
        address,
        tokens: Arc::clone(&access.authentication.tokens) as _,
        further_tokens: access.further_tokens,
        authorizers: Arc::clone(&access.authorizers),
        pod_security: Some(watch::channel(Arc::new(admission.pod_security)).1),
        static_admission: engenho_apiserver::StaticAdmission::new(admission.manifests),
        outbound: Some(outbound),
        observers: observers.clone(),
        etcd: Default::default(),
        store_quota: None,
        node_ports: engenho_apiserver::import::NODE_PORTS,
        without_metrics_api: true,
        without_token_extension: flags.is_on("service-account-extend-token-expiration") == Some(false),
        extensions: Default::default(),
        encrypted_resources: Vec::new(),
    };
    let encryption = EncryptionPolicy {
        encryptor: Arc::new(NoKeys),
        resources: Vec::new(),
    };
    let mut deps = config.into_deps(
        store.clone(),
        features,
        encryption,
        Arc::new(OsClock),
        Arc::new(OsEntropy),
    );
    let alone = Alone::new(has_endpoints.then_some(address));
    deps.heartbeats = Arc::clone(&alone) as _;
    deps.issuer = Some(Arc::new(issuer));
    deps.proxy_certificate = Some(ClientCertificates::of(flags)?);
    deps.options.halted = Some(halted);
    deps.options.is_standalone = true;
    deps.options.etcd_request_bytes_max = request_bytes_max;
    if !has_all {
        deps.options.without_own_roles = true;
        let authorizer = StoreAuthorizer::new(Arc::clone(&store.store), access.authorizers, features);
        deps.authorizer = Arc::new(authorizer.without_aggregation());
    }
    options::apply(flags, &mut deps.options)?;
    let api = ApiServer::new(deps);

    let mut limits = ListenerOptions {
        anonymous: access.anonymous,
        drain_timeout: DRAIN_TIMEOUT,
        ..ListenerOptions::default()
    };
    if let Some(streams) = flags
        .parsed::<u32>("http2-max-streams-per-connection")?
        .filter(|streams| *streams > 0)
    {
        limits.serve.streams_max = streams;
    }
    let client_roots = ClientRoots::new(client_cas.certificates.iter().map(AsRef::as_ref));
    let listener = ListenerDeps {
        certificates: Arc::new(SingleCertAndKey::from(serving.certified)),
        client_roots: Arc::new(client_roots.context("failed to load the client CAs; check --client-ca-file")?),
        front_proxy: access.authentication.front_proxy.clone(),
        tokens: Arc::clone(&access.authentication.tokens) as _,
        router: Arc::new(LocalRouter(api.clone())),
        clock: Arc::new(OsClock),
        observers,
    };
    let listener = Listener::new(listener, limits)?;

    bootstrap(&api, None)
        .await
        .context("failed to create the initial objects; check the space in etcd's --data-dir")?;
    controllers.authentication = access.published;
    if !client_cas.pem.is_empty() {
        controllers
            .authentication
            .insert("client-ca-file".to_owned(), client_cas.pem);
    }
    let mut awaited = vec![(storage_key::EXTENSION_AUTHENTICATION.to_owned(), 1)];
    if has_endpoints {
        awaited.push((storage_key::in_namespace(storage_key::ENDPOINTS, "default"), 1));
    }
    if has_all {
        awaited.push((storage_key::in_namespace(storage_key::SERVICE_ACCOUNTS, "default"), 1));
        awaited.push((storage_key::NODES.to_owned(), controllers.fake_nodes.count));
    }
    // After a restart, the test's own webhooks may keep controllers from writing.
    let is_new = store
        .store
        .get(storage_key::EXTENSION_AUTHENTICATION.as_bytes())
        .is_none();
    let control = ControlDeps {
        api: api.clone().into(),
        store: store.clone(),
        members: Arc::clone(&alone) as _,
        clock: Arc::new(OsClock),
        root_ca_pem: root_ca_pem.into(),
        front_proxy_ca_pem: None,
        pod_cidr: "10.244.0.0/14".into(),
        term: journal::TERM,
    };
    alone
        .controllers
        .get_or_init(|| controllers.start(control, stop.clone(), &TaskTracker::new()));
    if is_new {
        let created = tokio::time::timeout(START_DEADLINE, wait_for_objects(&store.store, &awaited)).await;
        created.context("the controllers did not create their initial objects; see the log")?;
    }
    Ok((api, listener))
}

/// Waits until each key prefix has its number of objects.
async fn wait_for_objects(store: &Store, awaited: &[(String, u32)]) {
    let has = |(prefix, count): &(String, u32)| {
        let request = RangeRequest {
            count_only: true,
            ..RangeRequest::new(KeyRange::prefix(prefix.clone()))
        };
        store
            .range(&request)
            .is_ok_and(|found| found.count >= u64::from(*count))
    };
    let mut revisions = store.subscribe();
    while !awaited.iter().all(has) && revisions.changed().await.is_ok() {}
}
