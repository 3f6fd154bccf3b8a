//! Simulated host: composes a member as the binary does, without TLS, a real process or real sockets.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use engenho_apiserver::{
    ClientRoots, Identity, Listener, ListenerDeps, ListenerOptions, Observers, TokenAuthenticator, TokenError,
    VersionInfo,
};
use engenho_authn::Accepted;
use engenho_control::{FakeNodes, Settings};
use engenho_member::announce::OwnAddresses;
use engenho_member::api::{self, ApiRouter, LocalApi, MeshApi, Stores};
use engenho_member::certificates::{self, Certificates};
use engenho_member::etcd::EtcdProxy;
use engenho_member::keys::{ClusterKeys, KeyStore};
use engenho_member::serve_requests;
use foundation::task;
use parking_lot::Mutex;
use revoada::calls::CallTable;
use revoada::member::Arrival;
use revoada::{
    Announcement, CallHandler, JoinParams, Member, MemberOptions, MemberTrust, MembershipView, RequestedName, Start,
    Timing,
};
use revoada_core::chain::Genesis;
use revoada_core::env::Clock;
use revoada_core::health::Verdicts;
use revoada_core::key::SecretKey;
use revoada_core::policy::Policy;
use revoada_core::ticket::Ticket;
use revoada_core::{Hash32, MemberId, Role};
use sim_check::record::{Binary, FinalState, Incident, PowerEvent, RejoinAttempt};
use sim_plan::plan::{Machine, Plan};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use turmoil::net::TcpListener;

use super::commands::{execute, format_result};
use super::dishonest::{self, ByzantineMember};
use super::disk::MachineDisk;
use super::env::{SimClock, SimEntropy};
use super::fenced;
use super::mesh::{BeaconDirectory, SimJoinDialer, SimMesh, SimMeshConfig};
use super::recorder::{Recorder, RecordingStores};
use super::{api_listener, leases, lifecycle, observe};

/// Port of the API endpoints.
pub(crate) const API_PORT: u16 = 6443;
/// Initial port of the mesh.
pub(crate) const MESH_PORT: u16 = 7443;

pub(crate) const VERSION: &str = "0.4.0";

/// Number of fake nodes in runs with workloads, and the time a pod takes to become ready on them.
const FAKE_NODES: u32 = 5;
const FAKE_READY_AFTER: Duration = Duration::from_millis(300);

/// Bearer token of the workload's clients.
pub(crate) const TOKEN: &str = "workload";

/// CA and encryption keys of every simulated cluster. They are fixed because the CA certificate is in the log, which
/// must be identical in every run of a seed. The certificate is valid from 1970, when the simulated system clock
/// starts.
const MATERIAL: &str = include_str!("material.json");
/// Start of simulated time: 2026-01-01.
pub(crate) const EPOCH_MS: u64 = 1_767_225_600_000;

/// A command from the runner to a host.
#[derive(Debug, Clone)]
pub(crate) enum HostCommand {
    /// Join with this ticket.
    Join(Box<Ticket>),
    /// Issue a ticket for control members.
    Ticket,
    /// Issue a ticket for nodes.
    NodeTicket,
    /// Leave the cluster permanently.
    Leave,
    /// Expel a member.
    Expel(MemberId),
    /// Set the formation.
    Formation(u16, u16),
    /// Drain a member (`true`) or lift the drain (`false`).
    Hold(MemberId, bool),
    /// Transfer leadership.
    Transfer,
    /// Take a snapshot and purge the log.
    Snapshot,
    /// Run recovery, starting a new epoch.
    Recover,
    /// Save the replica's state.
    Backup,
    /// Raise the format level.
    Finalize,
    /// Raise the Kubernetes version.
    UpgradeKubernetes,
    /// Stop gracefully.
    Stop,
    /// Report the final state.
    Report,
}

/// Status that a host publishes to the runner, which is outside the host's runtime.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostStatus {
    /// Member ID, once the host has joined.
    pub member: Option<MemberId>,
    /// Current role.
    pub role: Option<Role>,
    /// The term, if the member is the leader.
    pub leads: Option<u64>,
    /// Index of the last applied entry, if the member has a replica.
    pub applied: Option<u64>,
    /// Recovery epoch.
    pub epoch: u64,
    /// The member whose role transition is in flight.
    pub in_transition: Option<MemberId>,
    /// Roles of all members.
    pub roles: Vec<(MemberId, Role)>,
    /// Members whose role an operator restricts.
    pub held: Vec<MemberId>,
    /// The member's health verdicts.
    pub verdicts: Arc<Verdicts>,
    /// True if the API endpoint serves requests from the member's own replica.
    pub serves_locally: bool,
    /// Reason the member halted, if it did.
    pub halted: Option<String>,
    /// True if the API endpoint can route requests to a replica.
    pub api: bool,
    /// True if the formation is reached and no transition is in flight, in this member's view.
    pub converged: bool,
    /// Chain height and number of sealed blocks.
    pub chain: (u64, u64),
    /// True while the replica is lost or being rebuilt.
    pub rebuilding: bool,
    /// True if the process ended permanently (left or halted).
    pub ended: bool,
}

/// State of a simulated machine that survives restarts of its process.
pub(crate) struct Host {
    pub number: u16,
    pub plan: Machine,
    pub disk: MachineDisk,
    pub dir: PathBuf,
    pub port: AtomicU16,
    pub skew_ms: AtomicI64,
    pub boots: AtomicU64,
    pub keys: AtomicU32,
    pub incarnations: Arc<AtomicU32>,
    pub commands: Mutex<VecDeque<HostCommand>>,
    pub command_ready: Notify,
    pub status: Mutex<HostStatus>,
    pub running: Mutex<bool>,
    /// A ticket issued for the runner, and whether it is for nodes.
    pub ticket: Mutex<Option<(Ticket, bool)>>,
    pub report: Mutex<Option<FinalState>>,
    /// Set when the member is told to leave or is expelled. Such a host is not restarted automatically.
    pub gone: Mutex<bool>,
    pub leases: bool,
    /// Enables the workload controllers, the scheduler and fake nodes.
    pub workloads: bool,
    /// True if caixa's kinds and controllers are there too.
    pub has_caixa: bool,
    pub lease_reads: bool,
    /// Lifetime of the API serving certificate.
    pub certificate_life: Duration,
    /// Set when the member's expulsion was requested. Such a host does not join again.
    pub expelled: AtomicBool,
    /// Index of the last entry applied to the store, or of the last restored snapshot.
    pub applied: Arc<AtomicU64>,
    /// Enables continuous fenced writes while the member leads.
    pub fenced_writes: AtomicBool,
    /// Machines whose streams to this host must be closed.
    pub cut: Mutex<Vec<u16>>,
    /// Machines that answer this host's datagrams with ICMP "port unreachable".
    pub closed_ports: Mutex<Vec<u16>>,
    /// Round-trip time to any other machine, as QUIC would estimate it.
    pub rtt_ms: AtomicU64,
    pub nat: super::nat::State,
    pub health: super::health::State,
    pub lifecycle: lifecycle::State,
    pub dishonest: dishonest::State,
    /// Set if the machine has a join secret.
    pub founding: Option<super::founding::State>,
}

impl Host {
    pub(crate) fn new(number: u16, plan: Machine, root: &Path, world: &Plan) -> Self {
        Self {
            number,
            disk: MachineDisk::new(u64::from(plan.sync_ms)),
            skew_ms: AtomicI64::new(0),
            plan,
            dir: root.join(format!("m{number}")),
            port: AtomicU16::new(MESH_PORT),
            boots: AtomicU64::new(0),
            keys: AtomicU32::new(0),
            incarnations: Arc::default(),
            commands: Mutex::default(),
            command_ready: Notify::new(),
            status: Mutex::default(),
            running: Mutex::new(false),
            ticket: Mutex::new(None),
            report: Mutex::new(None),
            gone: Mutex::new(false),
            leases: number < world.workload.leases,
            workloads: world.workload.rollout > 0 || world.workload.restarts > 0,
            has_caixa: world.workload.restarts > 0,
            lease_reads: world.workload.lease_reads,
            certificate_life: Duration::from_secs(u64::from(world.certificate_life_s)),
            expelled: AtomicBool::new(false),
            applied: Arc::default(),
            fenced_writes: AtomicBool::new(false),
            cut: Mutex::default(),
            closed_ports: Mutex::default(),
            rtt_ms: AtomicU64::new(u64::from(world.network.latency_min_ms + world.network.latency_max_ms)),
            nat: Default::default(),
            health: Default::default(),
            lifecycle: lifecycle::State::new(number, world),
            dishonest: dishonest::State::default(),
            founding: super::founding::State::new(world),
        }
    }

    pub(crate) fn name(&self) -> String {
        format!("m{}", self.number)
    }

    pub(crate) fn send(&self, command: HostCommand) {
        self.commands.lock().push_back(command);
        self.command_ready.notify_one();
    }

    async fn next_command(&self) -> HostCommand {
        loop {
            let notified = self.command_ready.notified();
            if let Some(command) = self.commands.lock().pop_front() {
                return command;
            }
            notified.await;
        }
    }

    /// Returns the current member key. A machine that left or was expelled may rejoin with a new key and a new disk.
    pub(crate) fn key(&self) -> SecretKey {
        let mut seed = [0; 32];
        seed[0] = 1 + self.number as u8;
        seed[1] = self.keys.load(Ordering::Relaxed) as u8;
        SecretKey::from_bytes(&seed)
    }

    /// Resets the host to one that was never a member.
    pub(crate) fn renew(&self) {
        self.keys.fetch_add(1, Ordering::Relaxed);
        self.lifecycle.upgrade();
        self.disk.crash(sim_plan::plan::DiskFate::Lost, 0);
        *self.gone.lock() = false;
        *self.status.lock() = HostStatus::default();
    }

    pub(crate) fn member_dir(&self) -> PathBuf {
        PathBuf::from(format!("/k{}", self.keys.load(Ordering::Relaxed)))
    }
}

struct SimTokenAuthenticator;

#[async_trait]
impl TokenAuthenticator for SimTokenAuthenticator {
    async fn authenticate(&self, token: &str, _: &[String]) -> Result<Accepted, TokenError> {
        if token == TOKEN {
            let identity = Identity {
                user: "workload".into(),
                groups: vec!["system:masters".into()],
                ..Identity::default()
            };
            return Ok(Accepted {
                identity,
                ..Accepted::default()
            });
        }
        Err(TokenError::Unknown)
    }
}

#[derive(Debug)]
struct NoCertificates;

impl rustls::server::ResolvesServerCert for NoCertificates {
    fn resolve(&self, _: rustls::server::ClientHello<'_>) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }
}

/// Reason the process exited.
enum ExitReason {
    Stopped,
    Left,
    Halted,
}

/// Entry point of a simulated host. Runs one process lifetime.
pub(crate) async fn run_process(
    host: Arc<Host>,
    recorder: Recorder,
    beacons: BeaconDirectory,
    loss: Arc<AtomicU64>,
) -> turmoil::Result {
    *host.running.lock() = true;
    // A separately recovered cluster is not part of this cluster's history.
    let recorder = if host.lifecycle.is_separate() {
        Recorder::default()
    } else {
        recorder
    };
    let result = run(&host, &recorder, &beacons, loss).await;
    *host.running.lock() = false;
    let at = recorder.stamp();
    recorder.add(|record| {
        record.power.push(PowerEvent {
            at,
            machine: host.number,
            up: false,
        });
    });
    let mut status = host.status.lock();
    match result {
        Ok(ExitReason::Stopped) => recorder.trace(at, format_args!("m{} stopped", host.number)),
        Ok(ExitReason::Left) => {
            status.ended = true;
            recorder.trace(at, format_args!("m{} left", host.number));
        }
        Ok(ExitReason::Halted) => {
            status.ended = true;
            recorder.trace(
                at,
                format_args!("m{} halted: {}", host.number, status.halted.clone().unwrap_or_default()),
            );
        }
        Err(error) => {
            status.ended = true;
            status.halted = Some(format!("{error:#}"));
            recorder.trace(at, format_args!("m{} failed: {error:#}", host.number));
        }
    }
    Ok(())
}

async fn run(
    host: &Arc<Host>,
    recorder: &Recorder,
    beacons: &BeaconDirectory,
    loss: Arc<AtomicU64>,
) -> anyhow::Result<ExitReason> {
    let boot = host.boots.fetch_add(1, Ordering::Relaxed) + 1;
    let key = host.key();
    let me = key.member_id();
    let ip = turmoil::lookup(host.name());
    let port = host.port.load(Ordering::Relaxed);
    let disk = host.disk.current();
    let dir = host.member_dir();
    let secrets = host.dir.join(format!("k{}", host.keys.load(Ordering::Relaxed)));
    std::fs::create_dir_all(&secrets)?;
    let clock: Arc<dyn Clock> = Arc::new(SimClock { host: Arc::clone(host) });
    let key_store = Arc::new(KeyStore::open(&secrets, me)?);
    let file = dir.join("member.bin");
    let stored = MemberTrust::load(&disk, &file)?;
    let arrival = match host.founding.as_ref().filter(|_| stored.is_none()) {
        Some(founding) => Some(Box::pin(founding.wait(host, recorder, &*clock)).await?),
        None if host.number == 0 && host.keys.load(Ordering::Relaxed) == 0 => Some(Arrival::Found(Genesis {
            founder: me,
            founder_name: host.name(),
            created_ms: clock.unix_ms(),
            salt: Hash32([7; 32]),
        })),
        None => None,
    };
    let (known, start, peers) = match (stored, arrival) {
        (Some((_, Some(fenced))), _) => {
            host.status.lock().halted = Some(fenced);
            return Ok(ExitReason::Halted);
        }
        (Some((known, None)), _) => {
            let standing = known.chain().standing(&me);
            if !standing.is_admitted() {
                host.status.lock().halted = Some(format!("this member is {standing}"));
                return Ok(ExitReason::Halted);
            }
            (known.clone(), Start::Continue(known), Vec::new())
        }
        (None, Some(Arrival::Joined(joined))) => (
            joined.membership.clone(),
            Start::Continue(joined.membership),
            joined.peers,
        ),
        (None, Some(Arrival::Found(genesis))) => {
            if key_store.keys().is_none() {
                key_store.save(serde_json::from_str::<ClusterKeys>(MATERIAL)?)?;
            }
            let known = MembershipView::founding(&genesis).map_err(anyhow::Error::msg)?;
            (known, Start::Found(genesis), Vec::new())
        }
        (None, None) => {
            let joined = loop {
                let ticket = match host.next_command().await {
                    HostCommand::Join(ticket) => *ticket,
                    HostCommand::Stop => return Ok(ExitReason::Stopped),
                    _ => continue,
                };
                let intent = JoinParams {
                    ticket,
                    name: RequestedName {
                        name: host.name(),
                        is_explicit: false,
                    },
                    witness: host.plan.witness,
                    version: VERSION.into(),
                };
                match revoada::join(&SimJoinDialer, &key, &intent, &*clock, None).await {
                    Ok(joined) => break joined,
                    Err(error) => {
                        let at = recorder.stamp();
                        recorder.trace(at, format_args!("m{} failed to join: {error}", host.number));
                        let again = !matches!(error, revoada::JoinError::Refused { .. });
                        tokio::time::sleep(Duration::from_millis(500)).await;
                        if again {
                            // Retry, as an operator or service manager would.
                            host.send(HostCommand::Join(Box::new(intent.ticket)));
                        }
                    }
                }
            };
            let at = recorder.stamp();
            recorder.trace(at, format_args!("m{} joined as {}", host.number, me.short()));
            (
                joined.membership.clone(),
                Start::Continue(joined.membership),
                joined.peers,
            )
        }
    };
    let (at, levels) = (recorder.stamp(), host.lifecycle.levels());
    recorder.add(|record| {
        record.members.insert(me, host.number);
        let (member, level) = (me, levels.max);
        record.binaries.push(Binary { at, member, level });
    });
    let witness = known.chain().member(&me).is_some_and(|admitted| admitted.witness);
    let name = known
        .chain()
        .member(&me)
        .map_or_else(|| host.name(), |admitted| admitted.name.clone());
    let trust = Arc::new(MemberTrust::new(me, disk.arc(), &file, known, VERSION, &name));
    let attacker = ByzantineMember::of(host, recorder, &key, &trust);
    let mesh = SimMesh::bind(SimMeshConfig {
        me,
        machine: host.number,
        boot,
        ip,
        port,
        trust: dishonest::trust(attacker.as_ref(), &trust),
        clock: Arc::clone(&clock),
        recorder: recorder.clone(),
        beacons: Arc::clone(beacons),
        loss,
        host: Arc::clone(host),
    })
    .await?;
    for (peer, addresses) in peers {
        revoada_mesh::Mesh::update_addresses(mesh.as_ref(), peer, addresses);
    }
    let stores = Arc::new(Stores::without_history());
    let mut calls = CallTable::default();
    key_store.register_calls(&mut calls);
    certificates::register_calls(&mut calls, &key_store);
    let calls = Arc::new(calls);
    let hook = Arc::clone(&mesh);
    let options = MemberOptions {
        key,
        dir,
        announcement: Announcement {
            name: name.clone(),
            addresses: vec![mesh.local_addr()],
            api: format!("https://{}", SocketAddr::new(ip, API_PORT)),
            zone: host.plan.zone.clone(),
            version: VERSION.into(),
            commit: String::new(),
            extra: serde_json::to_string(&host.lifecycle.announcement())?,
        },
        timing: Timing {
            lease_reads: host.lease_reads,
            ..Timing::default()
        },
        levels,
        policy: Policy::default(),
        disk: host.disk.with_probe(),
        log: host.disk.log_options(),
        clock: Arc::clone(&clock),
        entropy: Arc::new(SimEntropy),
        application: Arc::new(RecordingStores {
            stores: Arc::clone(&stores),
            recorder: recorder.clone(),
            machine: host.number,
            incarnations: Arc::clone(&host.incarnations),
            applied: Arc::clone(&host.applied),
        }),
        calls: Arc::clone(&calls) as Arc<dyn CallHandler>,
        trust_changed: Arc::new(move || hook.trust_changed()),
    };
    let mesh_dyn = dishonest::mesh(attacker.as_ref(), &mesh);
    let member = Member::start(options, start, mesh_dyn, trust, boot).await?;
    calls.connect(&member);
    if host.lifecycle.is_separate() {
        match lifecycle::run_separate(host, &member).await {}
    }
    if let Some(founding) = &host.founding {
        Box::pin(founding.started(host, recorder, &member)).await?;
    }
    let joins = Arc::clone(&mesh);
    member.serve_joins(VERSION, move || {
        let mesh = Arc::clone(&joins);
        async move { mesh.join_accept().await }
    });
    let api = format!("https://{}", SocketAddr::new(ip, API_PORT));
    let own = OwnAddresses {
        mesh: vec![mesh.local_addr()],
        ips: vec![ip],
        hosts: Vec::new(),
        api_host: ip,
    };
    let kubeconfig = secrets.join("admin.kubeconfig");
    let certificates = Certificates::new(
        Arc::clone(&key_store),
        own,
        &name,
        host.certificate_life,
        kubeconfig,
        &api,
    );
    dishonest::lie_about_health(host, &member, &mesh);
    if let Some(attacker) = attacker {
        attacker.start(&member, &mesh);
    }
    // TLS passthrough is not simulated, so a node serves no clients, like a witness.
    let result = serve(
        host,
        recorder,
        &member,
        stores,
        key_store,
        witness || host.plan.node,
        clock,
        Arc::new(certificates),
    )
    .await;
    let stopping = tokio::time::timeout(Duration::from_secs(9), member.shutdown()).await;
    if stopping.is_err() {
        let at = recorder.stamp();
        recorder.trace(at, format_args!("m{} shutdown timed out", host.number));
    }
    mesh.shutdown();
    result
}

async fn serve(
    host: &Arc<Host>,
    recorder: &Recorder,
    member: &Member,
    stores: Arc<Stores>,
    key_store: Arc<KeyStore>,
    witness: bool,
    clock: Arc<dyn Clock>,
    certificates: Arc<Certificates>,
) -> anyhow::Result<ExitReason> {
    let ending = member.stop_token().child_token();
    let _guard = ending.clone().drop_guard();
    let (extensions, extension) = if host.has_caixa {
        super::supervision::caixa()
    } else {
        Default::default()
    };
    let shared = api::ApiServerConfig {
        extensions,
        without_token_extension: false,
        version: VersionInfo::new("v1.34.0".into(), String::new(), "clean", String::new(), String::new()),
        address: SocketAddr::new(std::net::Ipv4Addr::UNSPECIFIED.into(), API_PORT),
        tokens: Arc::new(SimTokenAuthenticator),
        further_tokens: Vec::new(),
        authorizers: Arc::default(),
        pod_security: None,
        static_admission: Default::default(),
        outbound: None,
        etcd: Default::default(),
        store_quota: None,
        node_ports: engenho_apiserver::import::NODE_PORTS,
        without_metrics_api: false,
        encrypted_resources: Vec::new(),
        observers: Observers::default(),
    };
    let shared = (!witness).then_some(shared);
    let settings = Settings {
        fake_nodes: FakeNodes {
            count: if host.workloads { FAKE_NODES } else { 0 },
            ready_after: FAKE_READY_AFTER,
        },
        without_controllers: !host.workloads,
        without_scheduler: !host.workloads,
        extension,
        ..Settings::default()
    };
    let local = serve_requests(member, &stores, &key_store, shared, (settings, None), None, &ending);
    if !witness {
        let shown = Arc::clone(&certificates);
        member.run(task::isolated(
            "certificate observer",
            observe::certificates(host.number, recorder.clone(), shown, ending.clone()),
        ));
        let (member, key_store, ending) = (member.clone(), Arc::clone(&key_store), ending.clone());
        member.clone().run(task::isolated("certificates", async move {
            if key_store.fetch_info(&member).await.is_some() && certificates.first_serving(&member).await.is_some() {
                certificates.run(member, 0, ending).await;
            }
        }));
    }
    let remote = Arc::new(MeshApi::new(member.clone()));
    let gate = Arc::new(ApiRouter::new(Arc::clone(&local), Arc::clone(&remote)));
    member.run(task::isolated(
        "observer",
        observe::follow(
            Arc::clone(host),
            recorder.clone(),
            member.clone(),
            Arc::clone(&gate),
            ending.clone(),
        ),
    ));
    if !witness {
        let door = Listener::new(
            ListenerDeps {
                certificates: Arc::new(NoCertificates),
                client_roots: Arc::new(ClientRoots::new(std::iter::empty::<&[u8]>())?),
                front_proxy: None,
                tokens: Arc::new(SimTokenAuthenticator),
                router: Arc::clone(&gate) as Arc<dyn engenho_apiserver::Router>,
                clock,
                observers: Observers::default(),
            },
            ListenerOptions::default(),
        )?;
        let listener = TcpListener::bind(SocketAddr::new(std::net::Ipv4Addr::UNSPECIFIED.into(), API_PORT)).await?;
        member.run(task::isolated(
            "API listener",
            api_listener::serve(listener, door, ending.clone()),
        ));
        super::etcd::listen(
            EtcdProxy {
                member: member.clone(),
                local: Arc::clone(&local),
                remote,
            },
            ending.clone(),
        )
        .await?;
        member.run(task::isolated(
            "readiness",
            follow_readiness(member.clone(), Arc::clone(&gate), Arc::clone(&local), ending.clone()),
        ));
    }
    member.run(task::isolated(
        "fenced writer",
        fenced::write(Arc::clone(host), member.clone(), Arc::clone(&stores), ending.clone()),
    ));
    if host.leases {
        member.run(task::isolated(
            "lease holder",
            leases::hold(
                Arc::clone(host),
                recorder.clone(),
                member.clone(),
                Arc::clone(&stores),
                ending.clone(),
            ),
        ));
    }
    let mut halted = member.watch_halted();
    let left = Arc::new(Notify::new());
    loop {
        let command = tokio::select! {
            command = host.next_command() => command,
            () = left.notified() => return Ok(ExitReason::Left),
            reason = halted.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone()).unwrap_or_default();
                let (at, machine, message) = (recorder.stamp(), host.number, reason.clone());
                recorder.add(|record| record.halts.push(Incident { at, machine, message }));
                host.status.lock().halted = Some(reason);
                return Ok(ExitReason::Halted);
            }
        };
        match command {
            HostCommand::Stop => {
                if let Err(error) = member.hand_over_leadership(Duration::from_secs(1)).await {
                    let at = recorder.stamp();
                    recorder.trace(
                        at,
                        format_args!("m{} failed to transfer leadership: {error}", host.number),
                    );
                }
                return Ok(ExitReason::Stopped);
            }
            HostCommand::Leave => {
                let (member, host, recorder) = (member.clone(), Arc::clone(host), recorder.clone());
                let left = Arc::clone(&left);
                tokio::spawn(async move {
                    let done = member.leave().await;
                    let at = recorder.stamp();
                    recorder.trace(at, format_args!("m{} leave: {}", host.number, format_result(&done)));
                    if done.is_ok() {
                        left.notify_one();
                    }
                });
            }
            HostCommand::Report => {
                lifecycle::record_version(host, recorder, member, &local);
                let report = observe::report(host, member, &stores, &gate).await;
                *host.report.lock() = Some(report);
            }
            other => {
                // Run in the background: these commands take time and may outlive the run.
                let (member, host, recorder) = (member.clone(), Arc::clone(host), recorder.clone());
                tokio::spawn(async move { execute(&host, &recorder, &member, other).await });
            }
        }
    }
}

async fn follow_readiness(member: Member, gate: Arc<ApiRouter>, local: Arc<LocalApi>, stop: CancellationToken) {
    loop {
        let ready = gate.is_open() && local.server().as_ref().is_none_or(api::is_bootstrapped);
        member.set_api_ready(ready);
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(300)) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Records whether a member that must be rejected was rejected on its return.
pub(crate) fn record_rejoin_attempt(recorder: &Recorder, at_ms: u64, machine: u16, refused: bool, reason: String) {
    let at = recorder.stamp_at(at_ms);
    recorder.trace(
        at,
        format_args!(
            "m{machine} returned: {} ({reason})",
            if refused { "rejected" } else { "NOT rejected" }
        ),
    );
    recorder.add(|record| {
        record.refusals.push(RejoinAttempt {
            at,
            machine,
            refused,
            reason,
        });
    });
}
