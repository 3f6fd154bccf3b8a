//! A running member: opens the data directory, joins or founds the cluster, and composes mesh, consensus and API.

mod access;
mod addons;
pub mod addresses;
mod admin;
mod admission;
pub mod agent;
pub mod announce;
mod authentication;
mod authorization;
mod begin;
mod calls;
pub mod config;
pub mod content;
mod controllers;
pub mod data_dir;
pub mod etcd;
mod host;
pub mod identity;
mod keys;
pub mod kubeconfig;
mod listen;
mod metrics;
mod peers;
pub mod reload;
mod tls;
mod warnings;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use engenho_engine::apiserver::outbound::Outbound;
use engenho_engine::apiserver::{AuditLog, ClientRoots, Door, DoorDeps, DoorOptions, Observers, Rotation, VersionInfo};
use engenho_member::api::{self, Gate, MeshApi, Stores};
use engenho_member::certificates::Certificates;
use engenho_member::etcd::Entrance;
use engenho_member::material::Vault;
use engenho_member::os::{OsClock, OsEntropy};
use engenho_member::passthrough::{Splicer, Terminator};
use engenho_member::revocation::ChainRevocations;
use engenho_member::rotation::Rotator;
use engenho_member::{KUBERNETES_VERSION, serve_requests};
use futures_util::future::BoxFuture;
use revoada::quic::serve_joins;
use revoada::{Announcement, CallHandler, Member, MemberOptions, MemberTrust};
use revoada_core::env::Clock;
use revoada_core::policy::Policy;
use revoada_log::{LogOptions, OsDisk};
use revoada_mesh::{DiscoveryConfig, Identity as MeshIdentity, Mesh, MeshConfig, QuicMesh};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::agent::{AgentHere, NodeParts, Ways};
use self::announce::Announcer;
use self::authentication::Authentication;
use self::calls::Calls;
use self::config::{RunConfig, Runtime};
use self::data_dir::{DataDir, refused};
use self::host::{Host, Listeners};
use self::peers::{read_book, remember_peers};
use self::reload::{Reloader, Source};
use self::warnings::Warnings;
use crate::output::progress::Progress;
use crate::snapshot::Snapshots;
use crate::upgrade::Upgrades;

/// Software version, told to peers.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that this binary was built from, or `unknown`.
pub const COMMIT: &str = env!("ENGENHO_COMMIT");

/// How long a member that was refused waits for the answer to its own leave.
const LEAVE_DEADLINE: Duration = Duration::from_secs(12);

/// How long the answer to a leave may take to reach its asker.
const ANSWER_GRACE: Duration = Duration::from_millis(300);

/// How long stopping may take before what is left is abandoned.
const STOP_DEADLINE: Duration = Duration::from_secs(9);

/// Why a member ended without an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// It was told to stop.
    Stopped,
    /// It left the cluster.
    Left,
    /// It is to restart into this binary.
    Upgrade(std::path::PathBuf),
}

/// Runs the member until `stop`, until it has left the cluster, or until it may not go on.
pub async fn run(
    config: RunConfig,
    source: Source,
    progress: Arc<dyn Progress>,
    stop: CancellationToken,
) -> Result<Ended> {
    let started = Instant::now();
    let data_dir = DataDir::open(&config.data_dir)?;
    data_dir.make_room_to_start();
    let paths = agent::Paths::choose(data_dir.path(), config.standard_paths)?;
    let (key, stored) = match identity::load(data_dir.path()).await? {
        Some(identity) => (identity.key, Some((identity.known, identity.fenced))),
        None => (identity::first_key(data_dir.path())?, None),
    };
    identity::store_key(data_dir.path(), &key)?;
    let me = key.member_id();
    let boot = data_dir.next_boot(OsClock.unix_ms())?;
    let api_listener = listen::bind("the API", "--api", config.api).await?;
    let etcd_listener = match config.etcd.address {
        Some(address) => Some(listen::bind("etcd", "--etcd", address).await?),
        None => None,
    };
    let api_address = api_listener.local_addr().context("the API listener has no address")?;
    let member_file = data_dir.join(revoada::MEMBER_FILE);
    let vault = Vault::open_protected(data_dir.path(), me, &config.key_protection).await;
    let vault = Arc::new(vault.map_err(|error| refused(format!("{error:#}")))?);
    let beginning = begin::begin(&config, &key, stored, &vault, progress.as_ref()).await?;

    let name = beginning.name;
    let witness = beginning
        .known
        .chain()
        .member(&me)
        .is_some_and(|admitted| admitted.witness);
    let trust = Arc::new(MemberTrust::new(
        me,
        data_dir.disk(),
        &member_file,
        beginning.known,
        VERSION,
        &name,
    ));
    let book_path = data_dir.join("peers.json");
    let mut mesh_config = MeshConfig::new(
        MeshIdentity::from_secret(key.expose_bytes()),
        config.mesh,
        Arc::clone(&trust) as Arc<dyn revoada_mesh::Trust>,
        Arc::new(OsClock),
        boot,
    );
    mesh_config.address_book = read_book(&book_path);
    mesh_config.discovery = config.discovery.then(|| DiscoveryConfig {
        loopback_only: config.mesh.ip().is_loopback(),
        ..DiscoveryConfig::default()
    });
    let mesh = Arc::new(QuicMesh::bind(mesh_config)?);
    let found = addresses::find(&config, &config.live.tls_san, mesh.local_addr(), api_address)?;
    for (peer, known) in beginning.peers {
        mesh.update_addresses(peer, known);
    }
    for address in &config.peers {
        for peer in revoada_mesh::Trust::members(trust.as_ref()) {
            mesh.add_address(peer, *address, revoada_mesh::AddressSource::Given);
        }
    }

    let content_threads = content::Threads::start().context("threads for images")?;
    let (content_socket, content_address) = match witness {
        true => (None, None),
        false => content::bind(&config, &key, &found.own, &content_threads.handle).await?,
    };
    let listeners = Listeners {
        mesh: mesh.local_addr(),
        api: api_address,
        etcd: etcd_listener.as_ref().map(TcpListener::local_addr).transpose()?,
        content: content_address,
        is_witness: witness,
    };
    let mut announcement = Announcement {
        name: name.clone(),
        zone: config.zone.clone(),
        version: VERSION.to_owned(),
        commit: COMMIT.to_owned(),
        ..Announcement::default()
    };
    let mut extra = announce::find(&config);
    extra.pod_key = config.network.is_encrypted.then(|| agent::encryption::pod_key(&key));
    listeners.announce(&config, &found, &mut announcement, &mut extra);
    announcement.extra = serde_json::to_string(&extra)?;
    let told = announcement.clone();

    let stores = Arc::new(Stores::default());
    let calls = Arc::new(Calls {
        member: OnceLock::new(),
        local: OnceLock::new(),
        vault: Arc::clone(&vault),
        data_dir: config.data_dir.clone(),
    });
    let hook = Arc::clone(&mesh);
    let options = MemberOptions {
        key,
        dir: config.data_dir.clone(),
        announcement,
        timing: config.timing,
        levels: revoada_core::format::SUPPORTED,
        policy: Policy::default(),
        disk: data_dir.disk(),
        log: LogOptions::default(),
        clock: Arc::new(OsClock),
        entropy: Arc::new(OsEntropy),
        application: Arc::clone(&stores) as Arc<dyn revoada::ApplicationFactory>,
        calls: Arc::clone(&calls) as Arc<dyn CallHandler>,
        trust_changed: Arc::new(move || hook.trust_changed()),
    };
    progress.step("starting consensus");
    let member = Member::start(
        options,
        beginning.start,
        Arc::clone(&mesh) as Arc<dyn Mesh>,
        trust,
        boot,
    )
    .await?;
    // Set once, here.
    let _ = calls.member.set(member.clone());
    serve_joins(&member, Arc::clone(&mesh), VERSION);

    let result = serve(Serving {
        config: &config,
        progress,
        started,
        member: &member,
        mesh: &mesh,
        host: Arc::new(Host::new(
            &config,
            listeners,
            found,
            Announcer::new(member.clone(), told),
        )),
        source,
        paths,
        vault,
        stores,
        calls: &calls,
        api_listener,
        etcd_listener,
        content_socket,
        content_threads: content_threads.handle.clone(),
        name: &name,
        data_dir: &data_dir,
        stop,
    })
    .await;
    let book = mesh.address_book().to_json();
    if let Err(error) = revoada_log::write_file(&OsDisk, &book_path, book.as_bytes()) {
        tracing::warn!(%error, "the addresses of peers cannot be remembered");
    }
    let stopping = async {
        member.shutdown().await;
        mesh.shutdown().await;
    };
    if tokio::time::timeout(STOP_DEADLINE, stopping).await.is_err() {
        tracing::warn!("stopping took too long; what was acknowledged is on disk");
    }
    result
}

struct Serving<'a> {
    config: &'a RunConfig,
    progress: Arc<dyn Progress>,
    started: Instant,
    member: &'a Member,
    mesh: &'a Arc<QuicMesh>,
    host: Arc<Host>,
    source: Source,
    paths: agent::Paths,
    vault: Arc<Vault>,
    stores: Arc<Stores>,
    calls: &'a Calls,
    api_listener: TcpListener,
    etcd_listener: Option<TcpListener>,
    content_socket: Option<engenho_engine::peers::Socket>,
    content_threads: tokio::runtime::Handle,
    name: &'a str,
    data_dir: &'a DataDir,
    stop: CancellationToken,
}

/// Serves until told to stop, left, or halted.
async fn serve(serving: Serving<'_>) -> Result<Ended> {
    let Serving {
        config,
        progress,
        started,
        member,
        mesh,
        host,
        source,
        paths,
        vault,
        stores,
        calls,
        api_listener,
        etcd_listener,
        content_socket,
        content_threads,
        name,
        data_dir,
        stop,
    } = serving;
    let version = version_info();
    let here = Arc::new(AgentHere::default());
    let ways = Arc::new(Ways::new(member.clone(), Arc::clone(&here)));
    let outbound = Arc::clone(&ways) as Arc<dyn Outbound>;
    let (own, api_url) = host.reached_at();
    let authentication = Arc::new(Authentication::read(&config.live.authentication, &outbound)?);
    let observers = observe(config, data_dir)?;
    let authorizers = authorization::read(config.live.authorization.as_deref(), name, &outbound)?;
    let admission = admission::read(config.live.admission.as_deref())?;
    let pod_security = tokio::sync::watch::Sender::new(Arc::new(admission.pod_security));
    let ending = member.stop_token().child_token();
    let _guard = ending.clone().drop_guard();
    let witness = member
        .known()
        .chain()
        .member(&member.id())
        .is_some_and(|admitted| admitted.witness);
    let shared = api::Shared {
        version,
        address: SocketAddr::new(own.api_host, api_listener.local_addr()?.port()),
        tokens: Arc::clone(&authentication.tokens) as _,
        further_tokens: authentication.further(),
        authorizers: Arc::clone(&authorizers),
        pod_security: Some(pod_security.subscribe()),
        without_metrics_api: config.without_metrics_api,
        encrypted_resources: config.encrypted_resources.clone(),
        outbound: Some(outbound),
        etcd: config.etcd.options.clone(),
        store_quota: config.store_quota,
        observers: observers.clone(),
    };
    let shared = (!witness).then_some(shared);
    let local = serve_requests(
        member,
        &stores,
        &vault,
        shared,
        config.control.clone(),
        Some(ways.clone()),
        &ending,
    );
    // Set once, here.
    let _ = calls.local.set(Arc::clone(&local));
    let peers_file = data_dir.join("peers.json");
    member.supervise(
        "peer addresses",
        remember_peers(Arc::clone(mesh), peers_file, ending.clone()),
    );
    let reserve = ending.clone().run_until_cancelled_owned(data_dir.keep_reserve());
    member.supervise("disk reserve", async move { reserve.await.unwrap_or(()) });

    let lifetime = Duration::from_secs(config.certificate_lifetime_s);
    let certificates = Arc::new(
        Certificates::new(
            Arc::clone(&vault),
            own,
            name,
            lifetime,
            data_dir.join("admin.kubeconfig"),
            &api_url,
        )
        .with_files(config.etcd.address.map(|_| data_dir.join("etcd"))),
    );
    let content = content::Content::start(member, config, paths.clone(), content_socket, content_threads, &here);
    let warnings = Arc::new(Warnings::default());
    warnings.set("labels", access::ignored_labels(member, &config.labels));
    let reloader = Reloader {
        source,
        live: config.live.clone(),
        authentication: Arc::clone(&authentication),
        authorizers,
        pod_security,
        admission_included: admission.included,
        audit: observers.audit.clone(),
        content: Arc::clone(&content),
        host: Arc::clone(&host),
        warnings: Arc::clone(&warnings),
    };
    let follow = |name: &'static str, task: BoxFuture<'static, ()>| {
        let task = ending.clone().run_until_cancelled_owned(task);
        member.supervise(name, async move { task.await.unwrap_or(()) });
    };
    follow("configuration", Box::pin(reloader.run()));
    follow(
        "host",
        Box::pin(Arc::clone(&host).follow(member.clone(), Arc::clone(&certificates))),
    );
    let encrypts_more = !config.encrypted_resources.is_empty();
    let rotator = Arc::new(Rotator::new(
        member.clone(),
        Arc::clone(&vault),
        Arc::clone(&local),
        encrypts_more,
    ));
    if !witness {
        follow("key rotation", Box::pin(Arc::clone(&rotator).run()));
    }
    let leaving = Arc::new(admin::Leaving::default());
    let snapshots = Snapshots::new(
        member.clone(),
        Arc::clone(&stores),
        Arc::clone(&vault),
        data_dir.path(),
        config.snapshots.clone(),
    );
    let snapshots = Arc::new(snapshots);
    let upgrades = Arc::new(Upgrades::new(member.clone(), Arc::clone(&snapshots), data_dir.path()));
    let duties = futures_util::future::join(Arc::clone(&snapshots).run(), Arc::clone(&upgrades).lead());
    let duties = ending.clone().run_until_cancelled_owned(Box::pin(duties));
    member.supervise("snapshots and upgrades", async move { duties.await.map_or((), drop) });
    let restart = Box::pin(Arc::clone(&upgrades).follow());
    let metrics = Arc::new(metrics::Sources {
        member: member.clone(),
        stores: Arc::clone(&stores),
        local: Arc::clone(&local),
        certificates: Arc::clone(&certificates),
        content: Arc::clone(&content),
        agent: Arc::clone(&here),
        snapshots: Arc::clone(&snapshots),
    });
    let admin: Arc<dyn crate::admin::api::AdminApi> = Arc::new(admin::Local {
        member: member.clone(),
        stores: Arc::clone(&stores),
        local: Arc::clone(&local),
        certificates: Arc::clone(&certificates),
        leave: Arc::clone(&leaving),
        content: Arc::clone(&content),
        snapshots: Arc::clone(&snapshots),
        upgrades,
        rotator,
        host: Arc::clone(&host),
        warnings: Arc::clone(&warnings),
        metrics: Arc::clone(&metrics),
    });
    let admin_socket = crate::admin::serve(&config.data_dir, admin, ending.clone()).await?;
    member.supervise("admin socket", admin_socket);
    if let Some(address) = config.metrics {
        match metrics::bind(address).await {
            Ok(listener) => member.spawn(metrics::serve(listener, metrics, ending.clone())),
            // Several members on one machine share the default port: the first has it.
            Err(error) => tracing::warn!(error = %format!("{error:#}"), "metrics are off"),
        }
    }

    let mut halted = member.watch_halted();
    if witness {
        drop((api_listener, etcd_listener));
        progress.ready("a witness, which votes and serves no API", started.elapsed());
        return tokio::select! {
            binary = restart => Ok(Ended::Upgrade(binary)),
            () = stop.cancelled() => Ok(Ended::Stopped),
            () = leaving.left() => Ok(Ended::Left),
            reason = halt(&mut halted) => ended_by(reason, &leaving).await,
        };
    }
    let opened = async {
        progress.step("waiting for the cluster's authority");
        let info = vault.fetch_info(member).await?;
        progress.step("getting a serving certificate");
        let holder = certificates.first_serving(member).await?;
        host::complete_certificate(member, &certificates).await;
        Some((info, holder))
    };
    let opened = tokio::select! {
        opened = opened => opened,
        () = stop.cancelled() => return Ok(Ended::Stopped),
        reason = halt(&mut halted) => return ended_by(reason, &leaving).await,
    };
    let Some((info, holder)) = opened else {
        return Ok(Ended::Stopped);
    };
    let client_roots = Arc::new(ClientRoots::new(
        info.bundle().certificates().iter().map(AsRef::as_ref),
    )?);
    follow(
        "trust bundle",
        Box::pin(tls::follow_bundle(Arc::clone(&client_roots), vault.info())),
    );
    let revocations = ChainRevocations {
        member: member.clone(),
        info: vault.info(),
    };
    let remote = Arc::new(MeshApi::new(member.clone()));
    let gate = Arc::new(Gate::new(Arc::clone(&local), Arc::clone(&remote)));
    let etcd_tls = tls::config(revocations.clone(), holder.clone(), b"h2")?;
    let etcd_tls = (!config.etcd.insecure).then(|| (etcd_tls.into(), revocations.clone()));
    let entrance = Entrance {
        member: member.clone(),
        local: Arc::clone(&local),
        remote: Arc::clone(&remote),
    };
    etcd::listen(entrance, data_dir.path(), etcd_listener, etcd_tls, &ending).await?;
    match (&config.runtime, config.no_pods) {
        (Runtime::None, None) => {}
        (Runtime::None, Some(why)) => progress.step(&format!("this member runs no pods: {why}")),
        (runtime, _) => member.supervise(
            "kubelet",
            agent::run(
                NodeParts {
                    member: member.clone(),
                    router: Arc::clone(&gate),
                    name: name.to_owned(),
                    host: Arc::clone(&host),
                    renewals: Arc::clone(&certificates),
                    warnings: Arc::clone(&warnings),
                    runtime: runtime.clone(),
                    network: config.network.clone(),
                    kubelet: Arc::clone(&config.kubelet),
                    paths,
                    content,
                    info: info.clone(),
                    revocations: revocations.clone(),
                    certificates: Arc::clone(&holder) as Arc<dyn rustls::server::ResolvesServerCert>,
                    here: Arc::clone(&here),
                },
                ending.clone(),
            ),
        ),
    }
    let mut anonymous = authentication.anonymous.subscribe();
    let door = Door::new(
        DoorDeps {
            certificates: holder,
            client_roots,
            front_proxy: authentication.front_proxy.clone(),
            tokens: Arc::clone(&authentication.tokens) as _,
            router: Arc::clone(&gate) as Arc<dyn engenho_engine::apiserver::Router>,
            clock: Arc::new(OsClock),
            observers: observers.clone(),
        },
        DoorOptions {
            anonymous: anonymous.borrow_and_update().clone(),
            drain_timeout: Duration::from_secs(3),
            revocations: Some(Arc::new(revocations)),
            passthrough: Some(Arc::new(Splicer {
                member: member.clone(),
                remote,
            })),
            ..DoorOptions::default()
        },
    )?;
    let terminator = Arc::new(Terminator {
        member: member.clone(),
        vault: Arc::clone(&vault),
        door: door.clone(),
        stop: ending.clone(),
    });
    // Set once, here.
    let _ = ways.terminator.set(Arc::downgrade(&terminator));
    let reloaded = door.clone();
    let reloading = async move {
        // Keeps the sender, so that this never ends by itself.
        let _authentication = authentication;
        while anonymous.changed().await.is_ok() {
            reloaded.set_anonymous(anonymous.borrow_and_update().clone());
        }
    };
    follow("anonymous access", Box::pin(reloading));
    follow(
        "add-ons",
        Box::pin(addons::run(
            member.clone(),
            Arc::clone(&gate),
            data_dir.join("addons"),
            warnings,
        )),
    );
    let door_stop = ending.clone();
    let door_task = tokio::spawn(async move { door.serve(api_listener, door_stop).await });

    progress.step("waiting for the API to answer");
    let ready = async {
        let admin_due_ms = loop {
            match certificates.write_admin(member).await {
                Ok(due_ms) => break due_ms,
                // The renewal tries again. Until then the file of the last run serves.
                Err(error) if is_out_of_space(&error) && data_dir.join("admin.kubeconfig").exists() => break 0,
                Err(error) => tracing::debug!(error = %format!("{error:#}"), "no administrator's certificate yet"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        };
        while !gate.is_open() || !local.server().as_ref().is_none_or(api::is_bootstrapped) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        admin_due_ms
    };
    let ended = tokio::select! {
        admin_due_ms = ready => {
            member.set_api_ready(true);
            progress.ready(&host.reached_at().1, started.elapsed());
            member.supervise("certificates", Arc::clone(&certificates).run(member.clone(), admin_due_ms, ending.clone()));
            member.supervise("readiness", follow_readiness(member.clone(), gate, ending.clone()));
            tokio::select! {
                binary = restart => Ok(Ended::Upgrade(binary)),
                () = stop.cancelled() => Ok(Ended::Stopped),
                () = leaving.left() => Ok(Ended::Left),
                reason = halt(&mut halted) => ended_by(reason, &leaving).await,
            }
        }
        () = stop.cancelled() => Ok(Ended::Stopped),
        () = leaving.left() => Ok(Ended::Left),
        reason = halt(&mut halted) => ended_by(reason, &leaving).await,
    };
    if matches!(ended, Ok(Ended::Left)) {
        // Whoever asked for it is still to be answered.
        tokio::time::sleep(ANSWER_GRACE).await;
    }
    if matches!(ended, Ok(Ended::Stopped)) {
        agent::end_with_machine(&here).await;
    }
    member.set_api_ready(false);
    // Handing leadership over first: requests under way are answered by the next leader.
    if let Err(error) = member.hand_over_leadership(Duration::from_secs(1)).await {
        tracing::info!(%error, "leadership was not handed over");
    }
    ending.cancel();
    if tokio::time::timeout(Duration::from_secs(4), door_task).await.is_err() {
        tracing::info!("API connections did not end in time");
    }
    if let Some(audit) = observers.audit.clone() {
        // What was recorded is written before the process ends; a disk that hangs does not keep it from ending.
        let closing = tokio::task::spawn_blocking(move || audit.close());
        if tokio::time::timeout(Duration::from_secs(2), closing).await.is_err() {
            tracing::warn!("the audit log could not be written to its end in time");
        }
    }
    ended
}

fn is_out_of_space(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|cause| cause.downcast_ref())
        .any(revoada_log::is_out_of_space)
}

/// A halt is an error, unless it is how the member learns that its own leave is through.
async fn ended_by(reason: String, leaving: &admin::Leaving) -> Result<Ended> {
    if leaving.is_under_way() && tokio::time::timeout(LEAVE_DEADLINE, leaving.left()).await.is_ok() {
        return Ok(Ended::Left);
    }
    Err(refused(reason))
}

async fn halt(halted: &mut tokio::sync::watch::Receiver<Option<String>>) -> String {
    match halted.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone().unwrap_or_default(),
        Err(_) => std::future::pending().await,
    }
}

/// Tells the cluster whether this member's endpoint finds somebody who serves.
async fn follow_readiness(member: Member, gate: Arc<Gate>, stop: CancellationToken) {
    let mut ready = true;
    loop {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(300)) => {}
            () = stop.cancelled() => return,
        }
        let now = gate.is_open();
        if now != ready {
            member.set_api_ready(now);
            ready = now;
        }
    }
}

fn version_info() -> VersionInfo {
    VersionInfo::new(
        format!("{KUBERNETES_VERSION}+engenho{VERSION}"),
        COMMIT.to_owned(),
        "clean",
        option_env!("ENGENHO_BUILD_DATE")
            .unwrap_or("1970-01-01T00:00:00Z")
            .to_owned(),
        concat!("rustc ", env!("CARGO_PKG_RUST_VERSION")).to_owned(),
    )
}

/// Returns the API server's metrics, and the audit log if there is a policy for it.
fn observe(config: &RunConfig, data_dir: &DataDir) -> Result<Observers> {
    let mut observers = Observers::default();
    observers
        .process
        .register(Box::new(metrics::process::Process::new()?))?;
    if let Some(path) = &config.live.audit_policy {
        let policy = reload::audit_policy(path)?;
        observers.audit = Some(AuditLog::open(policy, &data_dir.join("audit"), Rotation::default())?);
    }
    Ok(observers)
}
