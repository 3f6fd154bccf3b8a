//! Start-up and shutdown of the layers below the components: data directory, identity, sockets, mesh and consensus.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use engenho_host::address_book::read_book;
use engenho_host::addresses::{self, MemberAddresses};
use engenho_host::announcer::Announcer;
use engenho_host::copied::Stamp;
use engenho_host::data_dir::{DataDir, FOUNDING_FILE};
use engenho_host::machine_info::cache_bytes;
use engenho_host::{identity, listen};
use engenho_images::ImageThreads;
use engenho_member::api::Stores;
use engenho_member::keys::KeyStore;
use engenho_member::kubernetes;
use engenho_member::os::{OsClock, OsEntropy};
use engenho_member::settings::{ClusterSettings, RequestedSettings, minor_version};
use engenho_peers::Socket;
use engenho_settings::config::{Mode, RunConfig};
use engenho_settings::source::ConfigSource;
use engenho_settings::{Settings, Started};
use foundation::failure::refused;
use foundation::file;
use foundation::finding::Findings;
use foundation::paths::Paths;
use revoada::calls::CallTable;
use revoada::quic::serve_joins;
use revoada::{Announcement, CallHandler, Member, MemberOptions, MemberTrust, MembershipView};
use revoada_core::MemberId;
use revoada_core::env::Clock;
use revoada_core::key::SecretKey;
use revoada_core::policy::Policy;
use revoada_log::LogOptions;
use revoada_mesh::{DiscoveryConfig, Identity as MeshIdentity, Mesh, MeshConfig, QuicMesh};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::context::TokioContext;
use tokio_util::sync::CancellationToken;

use super::calls::MeshCallHandler;
use super::components::Context;
use super::consensus_threads::{ConsensusThreads, OffloadedCalls};
use super::halt::HaltGuard;
use super::host::{HostMonitor, Listeners};
use super::serve::{Sockets, serve};
use super::{
    COMMIT, ExitReason, VERSION, announce, bootstrap, copy_guard, fixed_settings, ip_family, older_data, rendezvous,
};
use crate::cli::{ignored, join_secret};
use crate::container::{self, LAST_WAIT_MAX};
use crate::output::progress::Progress;

/// File in the data directory with the peers' addresses.
pub(super) const ADDRESS_BOOK: &str = "peers.json";

/// Maximum time for shutdown, after which the remaining work is abandoned.
const STOP_DEADLINE: Duration = Duration::from_secs(9);

/// Maximum time that the start waits for the revocations that a restore undid.
const REAPPLY_DEADLINE: Duration = Duration::from_secs(20);

/// Runs the member until `stop`, until it leaves the cluster, or until it halts.
pub async fn run(
    mut config: RunConfig,
    source: ConfigSource,
    progress: Arc<dyn Progress>,
    stop: CancellationToken,
) -> Result<ExitReason> {
    let started = Instant::now();
    let data_dir = open_data_dir(&config)?;
    let paths = Paths::choose(data_dir.path(), config.standard_paths)?;
    let (key, stored) = load_identity(&data_dir).await?;
    if let Some((known, _)) = &stored {
        Box::pin(older_data::prepare(&config, &key, known)).await?;
    }
    identity::store_key(data_dir.path(), &key)?;
    let boot = data_dir.next_boot(OsClock.unix_ms())?;
    let key_store = open_key_store(&config, &data_dir, &key).await?;
    ip_family::adapt(&mut config, &source, &key_store, stored.is_none()).await?;
    let mut tcp = TcpListeners::bind(&config).await?;
    let requested = RequestedSettings::from_flags(|name| source.effective.values(name).join(","))?;
    let secret = match (&stored, &config.mode) {
        (_, Mode::Join { .. }) => None,
        (None, Mode::Up) => join_secret::load(&source.join_secret, &source.effective)?,
        (Some(_), Mode::Up) => rendezvous::settings_of_member(&source),
    };
    let is_resuming = stored.is_some();
    let mut arrival = None;
    if let Some(settings) = secret.clone().filter(|_| !is_resuming) {
        // An open port would pass a load balancer's health check.
        drop(tcp);
        let first = rendezvous::FirstStart {
            config: &config,
            data_dir: &data_dir,
            key: &key,
            requested: &requested,
            is_witness: source.witness,
            progress: &progress,
        };
        arrival = Box::pin(first.wait(settings, &stop)).await?;
        if arrival.is_none() {
            return Ok(ExitReason::Stopped);
        }
        tcp = TcpListeners::bind(&config).await?;
    }
    let initial = bootstrap::bootstrap(
        &config,
        &requested,
        &key,
        stored,
        arrival,
        &key_store,
        progress.as_ref(),
    )
    .await?;

    let founding = initial.founding_settings(&config, &requested)?;
    let founding_level = founding.is_some().then_some(config.format_level);
    let loading = Started::load(&mut config, &source, &key, &initial.known, &key_store, founding_level);
    let at_start = Box::pin(loading).await?;
    let minor = founding
        .as_ref()
        .map_or(minor_version(&initial.known), |new| new.features.version().minor());
    let admitted = initial.known.chain().member(&key.member_id());
    let startup = Startup {
        config: &config,
        data_dir: &data_dir,
        name: &initial.name,
        is_witness: admitted.is_some_and(|admitted| admitted.witness),
        key,
        boot,
    };
    startup.warn_about_ignored_flags(&source, &key_store, &initial.known, founding.is_some());
    let trust = startup.trust(initial.known);
    let consensus = ConsensusThreads::start().context("failed to start the consensus threads")?;
    let mesh = startup.bind_mesh(&trust, &consensus)?;
    let found = startup.find_addresses(&mesh, &tcp)?;
    startup.add_peers(&mesh, &trust, initial.peers);

    let image_threads = ImageThreads::start().context("failed to start the image threads")?;
    let (image_socket, image_address) = startup.bind_images(&found, &image_threads.handle).await?;
    let listeners = startup.listeners(&mesh, &tcp, image_address)?;
    let announcement = startup.announcement(&listeners, &found, minor)?;

    let history = engenho_history::History::new(config.history);
    let stores = Stores::default().scale_watch_cache(cache_bytes);
    let stores = Arc::new(stores.recorded_by(history.clone()));
    let calls = MeshCallHandler::default();
    let _ = calls.history.set(Arc::clone(&history));
    let call_table = Arc::new(calls.table(&key_store, &startup.config.data_dir));
    let options = startup.member_options(announcement.clone(), &stores, &call_table, &mesh);
    let findings = Arc::new(Findings::new(startup.name));
    if is_resuming {
        copy_guard::check(&data_dir, &trust.membership_view(), &findings)?;
    } else {
        Stamp::of(data_dir.path()).renew();
    }
    progress.step("starting consensus");
    let start = Member::start(
        options,
        initial.start,
        Arc::clone(&mesh) as Arc<dyn Mesh>,
        Arc::clone(&trust),
        boot,
    );
    let member = TokioContext::new(start, consensus.handle().clone()).await?;
    let _halt_guard = HaltGuard::install(&member, stop.clone()).context("failed to start the halt watchdog")?;
    history.start(&member, &key_store, config.encrypted_resources.clone(), &findings);
    call_table.connect(&member);
    let guard = copy_guard::watch(member.clone(), data_dir.path().to_owned(), Arc::clone(&findings));
    let guard = member.stop_token().run_until_cancelled_owned(guard);
    member.supervise("copy detection", async move {
        guard.await;
    });
    let settings = Settings::new(at_start, &member, &stores, &key_store, &findings);
    Box::pin(startup.prepare_cluster(&member, &trust, founding, &settings)).await?;
    if is_resuming {
        older_data::raise_level(&member);
        rendezvous::resolve_peers(&member, &mesh, &source.join_secret.join_peers);
    }
    if let Some(secret) = &secret {
        let recorded = Box::pin(rendezvous::record(&member, &secret.secret, &findings)).await;
        recorded.context("failed to record the join secret in the new cluster")?;
    }
    let _ = calls.settings.set(Arc::clone(&settings));
    serve_joins(&member, Arc::clone(&mesh), VERSION);

    let announcer = Announcer::new(member.clone(), announcement);
    let context = Context {
        config: &config,
        data_dir: &data_dir,
        name: startup.name,
        is_witness: startup.is_witness,
        member: member.clone(),
        host: Arc::new(HostMonitor::new(&config, listeners, found, announcer)),
        paths,
        key_store,
        stores,
        history,
        kubelet: Arc::default(),
        findings,
        settings: Arc::clone(&settings),
        progress,
        ending: member.stop_token().child_token(),
    };
    let sockets = Sockets {
        mesh: Arc::clone(&mesh),
        api: tcp.api,
        etcd: tcp.etcd,
        images: image_socket,
        image_threads: image_threads.handle.clone(),
    };
    let result = serve(context, sockets, &calls, source, stop, started).await;
    let result = settings
        .refusal
        .get()
        .map_or(result, |refusal| Err(refusal.clone().into()));
    let ends_container = container::is_main_process() && matches!(result, Ok(ExitReason::Stopped));
    startup.shut_down(&member, &mesh, ends_container).await;
    result
}

/// Locks the data directory, and checks that no restore into it was interrupted.
fn open_data_dir(config: &RunConfig) -> Result<DataDir> {
    let data_dir = DataDir::open(&config.data_dir)?;
    if !identity::has_been_member(data_dir.path()) {
        engenho_host::data_dir::require_persistent(data_dir.path())?;
    }
    container::claim_volumes();
    engenho_backup::offline::require_complete(data_dir.path())?;
    data_dir.make_room_to_start();
    Ok(data_dir)
}

/// Returns the member's key, which the first start creates. A member of a cluster also has a membership view, and a
/// reason if it is fenced.
async fn load_identity(data_dir: &DataDir) -> Result<(SecretKey, Option<(MembershipView, Option<String>)>)> {
    Ok(match identity::load(data_dir.path()).await? {
        Some(identity) => (identity.key, Some((identity.known, identity.fenced))),
        None => (identity::first_key(data_dir.path())?, None),
    })
}

async fn open_key_store(config: &RunConfig, data_dir: &DataDir, key: &SecretKey) -> Result<Arc<KeyStore>> {
    let key_store = KeyStore::open_protected(data_dir.path(), key.member_id(), &config.key_protection).await;
    Ok(Arc::new(key_store.map_err(|error| refused(format!("{error:#}")))?))
}

/// The TCP listeners. They are bound before the member joins, so that a port in use does not consume a ticket.
struct TcpListeners {
    api: TcpListener,
    api_address: SocketAddr,
    etcd: Option<TcpListener>,
}

impl TcpListeners {
    async fn bind(config: &RunConfig) -> Result<Self> {
        let api = listen::bind("the API", "--api", config.api).await?;
        let etcd = match config.etcd.address {
            Some(address) => Some(listen::bind("etcd", "--etcd", address).await?),
            None => None,
        };
        let api_address = api.local_addr().context("failed to get the API listener's address")?;
        Ok(Self { api, api_address, etcd })
    }
}

/// A member that knows its cluster. The methods are the further steps of [`run`], in their order.
struct Startup<'a> {
    config: &'a RunConfig,
    data_dir: &'a DataDir,
    /// The member's name in the chain.
    name: &'a str,
    is_witness: bool,
    key: SecretKey,
    boot: u64,
}

impl Startup<'_> {
    fn warn_about_ignored_flags(
        &self,
        source: &ConfigSource,
        key_store: &KeyStore,
        known: &MembershipView,
        is_founding: bool,
    ) {
        let flags = &source.effective;
        let config = self.config;
        let info = key_store.info().borrow().clone();
        let requested_level = config.format_level.to_string();
        let level = known.state().level().to_string();
        let mut settings = vec![("name", config.name.as_str(), self.name)];
        if source.witness && !self.is_witness {
            settings.push(("witness", "true", "false"));
        }
        if !is_founding && matches!(config.mode, Mode::Up) {
            settings.push(("format-level", &requested_level, &level));
        }
        if let Some(info) = &info {
            settings.push(("pod-cidr", &config.pod_cidr, &info.pod_cidr));
            settings.push(("service-cidr", &config.service_cidr, &info.service_cidr));
        }
        let class = known.chain().class(&self.key.member_id()).unwrap_or_default();
        let mut warnings = fixed_settings::warnings(flags, &settings);
        warnings.extend(ignored::admission_warnings(flags, class, config.no_pods));
        for warning in warnings {
            tracing::warn!("{warning}");
        }
    }

    fn trust(&self, known: MembershipView) -> Arc<MemberTrust> {
        let (me, path) = (self.key.member_id(), self.data_dir.join(revoada::MEMBER_FILE));
        Arc::new(MemberTrust::new(
            me,
            self.data_dir.disk(),
            &path,
            known,
            VERSION,
            self.name,
        ))
    }

    /// Binds the mesh, whose tasks run on the consensus threads.
    fn bind_mesh(&self, trust: &Arc<MemberTrust>, consensus: &ConsensusThreads) -> Result<Arc<QuicMesh>> {
        let config = self.config;
        let mut mesh_config = MeshConfig::new(
            MeshIdentity::from_secret(self.key.expose_bytes()),
            config.mesh,
            Arc::clone(trust) as Arc<dyn revoada_mesh::Trust>,
            Arc::new(OsClock),
            self.boot,
        );
        mesh_config.address_book = read_book(&self.data_dir.join(ADDRESS_BOOK));
        mesh_config.discovery = config.discovery.then(|| DiscoveryConfig {
            loopback_only: config.mesh.ip().is_loopback(),
            ..DiscoveryConfig::default()
        });
        let _entered = consensus.handle().enter();
        Ok(Arc::new(QuicMesh::bind(mesh_config)?))
    }

    /// Returns the addresses and names at which others reach this member.
    fn find_addresses(&self, mesh: &QuicMesh, tcp: &TcpListeners) -> Result<MemberAddresses> {
        let config = self.config;
        let mut tls_san = config.live.tls_san.clone();
        tls_san.extend(config.traffic.api_vip.map(|address| address.to_string()));
        addresses::find(
            &config.advertise,
            &config.node_ips,
            &tls_san,
            mesh.local_addr(),
            tcp.api_address,
        )
    }

    /// Gives the mesh the peers' addresses from the join and from the configuration.
    fn add_peers(&self, mesh: &QuicMesh, trust: &MemberTrust, joined: Vec<(MemberId, Vec<SocketAddr>)>) {
        for (peer, known) in joined {
            mesh.update_addresses(peer, known);
        }
        for address in &self.config.peers {
            for peer in revoada_mesh::Trust::members(trust) {
                mesh.add_address(peer, *address, revoada_mesh::AddressSource::Given);
            }
        }
    }

    /// Binds the socket that shares images. A witness has none.
    async fn bind_images(
        &self,
        found: &MemberAddresses,
        threads: &Handle,
    ) -> Result<(Option<Socket>, Option<SocketAddr>)> {
        if self.is_witness {
            return Ok((None, None));
        }
        let config = self.config;
        engenho_images::bind(config.content.sharing, config.mesh, &self.key, &found.own, threads).await
    }

    fn listeners(&self, mesh: &QuicMesh, tcp: &TcpListeners, images: Option<SocketAddr>) -> Result<Listeners> {
        Ok(Listeners {
            mesh: mesh.local_addr(),
            api: tcp.api_address,
            etcd: tcp.etcd.as_ref().map(TcpListener::local_addr).transpose()?,
            content: images,
            is_witness: self.is_witness,
        })
    }

    /// Returns the first announcement that this member gossips.
    fn announcement(
        &self,
        listeners: &Listeners,
        found: &MemberAddresses,
        kubernetes_minor: u32,
    ) -> Result<Announcement> {
        let config = self.config;
        let mut announcement = Announcement {
            name: self.name.to_owned(),
            zone: config.zone.clone(),
            version: VERSION.to_owned(),
            commit: COMMIT.to_owned(),
            ..Announcement::default()
        };
        let mut extra = announce::find(config);
        // A witness never starts a kubelet, whatever `--runtime` is.
        extra.agent = extra.agent.filter(|_| !self.is_witness);
        if !config.network.is_external() {
            config.network.encryption.announce(&self.key, &mut extra);
        }
        extra.kubernetes = Some(kubernetes::report(kubernetes_minor));
        listeners.announce(config, found, &mut announcement, &mut extra);
        announcement.extra = serde_json::to_string(&extra)?;
        Ok(announcement)
    }

    fn member_options(
        &self,
        announcement: Announcement,
        stores: &Arc<Stores>,
        calls: &Arc<CallTable>,
        mesh: &Arc<QuicMesh>,
    ) -> MemberOptions {
        let mesh = Arc::clone(mesh);
        MemberOptions {
            key: self.key.clone(),
            dir: self.config.data_dir.clone(),
            announcement,
            timing: self.config.timing,
            levels: revoada_core::format::SUPPORTED,
            policy: Policy::default(),
            disk: self.data_dir.disk(),
            log: LogOptions {
                cache_bytes: cache_bytes(LogOptions::default().cache_bytes),
                ..LogOptions::default()
            },
            clock: Arc::new(OsClock),
            entropy: Arc::new(OsEntropy),
            application: Arc::clone(stores) as Arc<dyn revoada::ApplicationFactory>,
            calls: Arc::new(OffloadedCalls {
                calls: Arc::clone(calls) as Arc<dyn CallHandler>,
                runtime: Handle::current(),
            }),
            trust_changed: Arc::new(move || mesh.trust_changed()),
        }
    }

    /// Makes the writes that a new or restored cluster needs before it serves.
    async fn prepare_cluster(
        &self,
        member: &Member,
        trust: &MemberTrust,
        founding: Option<ClusterSettings>,
        stored: &Settings,
    ) -> Result<()> {
        if let Some(settings) = founding {
            let raised = member.set_initial_level(self.config.format_level).await;
            raised.context("failed to set the format level of the new cluster")?;
            let recorded = member
                .raise_application(settings.encode(None), "the cluster was created".to_owned())
                .await;
            recorded.context("failed to record the Kubernetes settings of the new cluster")?;
            // The next start compares its flags with the member file.
            trust.save()?;
        }
        if self.data_dir.join(FOUNDING_FILE).exists() && member.membership_view().members().len() == 1 {
            let seeded = stored.seed().await;
            seeded.context("failed to store the settings of the new cluster")?;
        }
        match std::fs::remove_file(self.data_dir.join(FOUNDING_FILE)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).context("failed to finish the creation of the cluster");
            }
            _ => {}
        }
        // A restored member is the only voter, and need not wait for anyone before it serves. `Maintenance` does the rest.
        if member.membership_view().config().voters.iter().eq([&member.id()]) {
            let _ = tokio::time::timeout(REAPPLY_DEADLINE, member.reapply_revocations()).await;
        }
        Ok(())
    }

    /// Saves the peers' addresses, and stops consensus and the mesh. A container has no time to wait for its peers again.
    async fn shut_down(&self, member: &Member, mesh: &QuicMesh, ends_container: bool) {
        let book = mesh.address_book().to_json();
        if let Err(error) = file::replace(&self.data_dir.join(ADDRESS_BOOK), book.as_bytes(), file::PRIVATE) {
            tracing::warn!(%error, "failed to save peer addresses");
        }
        copy_guard::finish(self.data_dir);
        let stopping = async {
            if ends_container {
                member.close(LAST_WAIT_MAX).await;
                let _ = tokio::time::timeout(LAST_WAIT_MAX, mesh.shutdown()).await;
            } else {
                member.shutdown().await;
                mesh.shutdown().await;
            }
        };
        if tokio::time::timeout(STOP_DEADLINE, stopping).await.is_err() {
            tracing::warn!("shutdown timed out; all acknowledged writes are on disk");
        }
    }
}
