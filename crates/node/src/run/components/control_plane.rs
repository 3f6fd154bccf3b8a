//! The API server of this member's replica, forwarded requests, and the controllers while the member leads.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use engenho_admin_service::RemoteAdmin;
use engenho_apiconfig::authentication::Authentication;
use engenho_apiconfig::{admission, audit, authorization, hardened};
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::{AuditLog, AuthorizerChain, Observers, Rotation, StaticAdmission, VersionInfo, pod_security};
use engenho_attest::Attestation;
use engenho_control::Extension;
use engenho_control::runtime::quarantine;
use engenho_host::announcer::Announcer;
use engenho_host::process_metrics::Process;
use engenho_member::settings::ClusterSettings;
use engenho_member::{KUBERNETES_VERSION, api, kubernetes, serve_requests};
use engenho_pods::EgressDialer;
use engenho_timeline::{SettingChange, TimelineHandler};
use revoada::Member;
use tokio::sync::watch;

use super::attestation::MemberImages;
use super::{Context, Pods};
use crate::run::calls::MeshCallHandler;
use crate::run::{COMMIT, VERSION};

/// Maximum time to flush the audit log at shutdown, so that a hung disk cannot keep the process from exiting.
const AUDIT_CLOSE_DEADLINE: Duration = Duration::from_secs(2);

/// Interval between attempts to store crash reports. The next leader needs them before it meets the same object.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between checks whether the API server of a new Kubernetes version has started.
const VERSION_CHECK: Duration = Duration::from_millis(100);

/// The running control plane.
pub(crate) struct ControlPlane {
    /// The local API server and controllers, while there are any.
    pub local: Arc<api::LocalApi>,
    pub dialer: Arc<EgressDialer>,
    pub authentication: Arc<Authentication>,
    /// API server metrics and the audit log.
    pub observers: Observers,
    pub attestation: Arc<Attestation>,
    pub remote_admin: Arc<RemoteAdmin>,
}

/// The parts of the API server that a configuration reload replaces.
#[derive(Clone)]
pub(crate) struct ReloadableConfig {
    /// The profile that the member started with.
    pub is_hardened: bool,
    pub authentication: Arc<Authentication>,
    pub authorizers: Arc<AuthorizerChain>,
    pub pod_security: watch::Sender<Arc<pod_security::Config>>,
    pub static_admission: StaticAdmission,
    /// The file that the AdmissionConfiguration refers to, if any.
    pub admission_included: Option<PathBuf>,
    pub audit: Option<Arc<AuditLog>>,
}

impl ControlPlane {
    /// Reads the API server's configuration files and starts the control plane. A witness gets no API server.
    pub(crate) fn start(
        cx: &Context<'_>,
        api_port: u16,
        pods: &Pods,
        calls: &MeshCallHandler,
    ) -> Result<(Self, ReloadableConfig)> {
        let config = cx.config;
        let dialer = Arc::new(EgressDialer::new(cx.member.clone(), Arc::clone(&cx.kubelet)));
        let outbound = Arc::clone(&dialer) as Arc<dyn Outbound>;
        let issuer = ClusterSettings::of(&cx.member.membership_view())?.issuer;
        let authentication = Arc::new(Authentication::read(&config.live.authentication, &outbound, &issuer)?);
        let observers = observers(cx)?;
        let authorizers = authorization::read(config.live.authorization.as_deref(), cx.name, &outbound)?;
        let admission = admission::read_for_profile(config.live.admission.as_deref(), config.is_hardened)?;
        let pod_security = watch::Sender::new(Arc::new(admission.pod_security));
        let static_admission = StaticAdmission::new(admission.manifests);
        let attestation = Arc::clone(calls.attestation.get_or_init(|| Attestation::new(cx.member.clone())));
        let (mut extensions, remote_admin) = (
            attestation.extensions(MemberImages::new(cx, pods)),
            Arc::new(RemoteAdmin::default()),
        );
        engenho_import_target::install(&mut extensions, import_facts(cx));
        let gets_credentials = super::backup_host::gets_credentials(cx.member.clone());
        engenho_volume_backup::cluster::install(&mut extensions, gets_credentials);
        super::backup_host::install_sources(cx, &mut extensions);
        let points = Arc::clone(&calls.points);
        let kit = Arc::new(move || {
            let points = points.get().cloned();
            Box::pin(async move { points.context("this member is starting: try again")?.kit().await }) as _
        });
        engenho_restore::install(&mut extensions, kit, cx.data_dir.join("point-state"));
        extensions.handlers.push(cx.history.clone());
        extensions.handlers.push(remote_admin.clone());
        extensions.handlers.push(Arc::new(timeline(cx)));
        let has_load_balancer = !config.control.without_load_balancer && !config.control.without_controllers;
        let addresses = engenho_traffic::ServiceAddresses { has_load_balancer };
        extensions.admitters.push(Arc::new(addresses));
        extensions.admitters.push(Arc::new(engenho_traffic::HostlessRules));
        if config.is_hardened {
            extensions.admitters.push(Arc::new(hardened::DenyServiceExternalIps));
        }
        let shared = api::ApiServerConfig {
            extensions,
            without_token_extension: config.is_hardened,
            version: version_info(),
            address: SocketAddr::new(cx.host.reached_at().0.api_host, api_port),
            tokens: Arc::clone(&authentication.tokens) as _,
            further_tokens: authentication.further(),
            authorizers: Arc::clone(&authorizers),
            pod_security: Some(pod_security.subscribe()),
            static_admission: static_admission.clone(),
            without_metrics_api: config.without_metrics_api,
            encrypted_resources: config.encrypted_resources.clone(),
            outbound: Some(outbound),
            etcd: config.etcd.options.clone(),
            store_quota: config.store_quota,
            node_ports: config.node_ports.clone(),
            observers: observers.clone(),
        };
        let mut controllers = config.control.clone();
        let traffic = calls.traffic.extension(
            cx.member.clone(),
            !config.traffic.without_gateway,
            has_load_balancer,
            config.is_hardened,
        );
        let own = (!controllers.without_core_controllers).then(|| Arc::clone(&attestation));
        let has_volumes = !config.without_volumes && !controllers.without_controllers;
        let has_controllers = !controllers.without_controllers;
        let volumes = has_volumes.then(|| cx.member.clone());
        let helm = config.helm.clone();
        let backups = config.volume_backups.clone();
        let rounds =
            engenho_points::RecoveryPoints::for_rounds(&calls.points, engenho_restore_kit::backups_paused_since_ms);
        controllers.extension = Extension(Some(Arc::new(move |manager| {
            traffic.0.iter().for_each(|add| add(manager));
            engenho_import_target::add_webhook_controller(manager);
            manager.add_reconciler(engenho_pods::runtime_classes::ClassReconciler(
                manager.context().clone(),
            ));
            own.iter().for_each(|own| own.add_controllers(manager));
            if has_controllers {
                helm.add_controller(manager);
            }
            engenho_volume_backup::cluster::add_controller(
                manager,
                has_controllers,
                &backups,
                Some(Arc::clone(&rounds)),
            );
            if let Some(member) = volumes.clone() {
                engenho_provisioner::add(manager, move || member.incarnation());
                engenho_snapshotter::add(manager);
            }
        })));
        if let Err(error) = quarantine::install(&cx.data_dir.join("crashes")) {
            tracing::warn!(%error, "failed to set up crash reports; a reconcile that crashes this member is not quarantined");
        }
        let holds = engenho_member::Holds {
            during_import: held_controllers(cx, calls),
            released: pods.restore.controllers.clone(),
        };
        let local = serve_requests(
            &cx.member,
            &cx.stores,
            &cx.key_store,
            None,
            (controllers, Some(holds)),
            Some(dialer.clone()),
            &cx.ending,
        );
        if !cx.is_witness {
            start_api_server(cx, &local, shared);
        }
        cx.supervise("crash reports", Box::pin(publish_crash_reports(Arc::clone(&local))));
        let announcing = announce_version(cx.member.clone(), Arc::clone(&local), Arc::clone(&cx.host.announcer));
        cx.supervise("Kubernetes version", Box::pin(announcing));
        // This is the only place that sets it.
        let _ = calls.local.set(Arc::clone(&local));
        let reloadable = ReloadableConfig {
            is_hardened: config.is_hardened,
            authentication: Arc::clone(&authentication),
            authorizers,
            pod_security,
            static_admission,
            admission_included: admission.included,
            audit: observers.audit.clone(),
        };
        let control_plane = Self {
            local,
            dialer,
            authentication,
            observers,
            attestation,
            remote_admin,
        };
        Ok((control_plane, reloadable))
    }

    /// Writes the remaining audit events to disk.
    pub(crate) async fn close_audit_log(&self) {
        if let Some(audit) = self.observers.audit.clone() {
            let closing = tokio::task::spawn_blocking(move || audit.close());
            match tokio::time::timeout(AUDIT_CLOSE_DEADLINE, closing).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "failed to flush the audit log; its last events may be lost"),
                Err(_) => tracing::warn!("timed out flushing the audit log; its last events may be lost"),
            }
        }
    }
}

/// Starts the API server, and with it the controllers, once this member has applied the cluster's settings.
fn start_api_server(cx: &Context<'_>, local: &Arc<api::LocalApi>, config: api::ApiServerConfig) {
    local.hold_until(cx.settings.may_serve.clone());
    let serving = api::run_local(
        cx.member.clone(),
        Arc::clone(&cx.stores),
        Arc::clone(&cx.key_store),
        Arc::clone(local),
        config,
        cx.ending.clone(),
    );
    cx.member.supervise("API server", Box::pin(serving));
}

fn timeline(cx: &Context<'_>) -> TimelineHandler {
    let settings = Arc::downgrade(&cx.settings);
    TimelineHandler {
        member: cx.member.clone(),
        history: Arc::clone(&cx.history),
        settings: Box::new(move || {
            let settings = settings.upgrade();
            Box::pin(async move {
                let changes = settings.ok_or("this member is stopping")?.changes().await;
                let changes = changes.map_err(|failure| failure.message)?.into_iter();
                Ok(Vec::from_iter(changes.map(|change| SettingChange {
                    time_ms: change.changed.time_ms,
                    user: change.changed.user,
                    key: change.key,
                    value: change.value,
                })))
            })
        }),
    }
}

/// Returns the source of the cluster's properties for imports.
fn import_facts(cx: &Context<'_>) -> Box<dyn Fn() -> engenho_import_target::Cluster + Send + Sync> {
    let (member, info) = (cx.member.clone(), cx.key_store.info());
    Box::new(move || engenho_import_target::Cluster {
        id: member.cluster().to_string(),
        pod_cidr: info
            .borrow()
            .as_ref()
            .map(|info| info.pod_cidr.clone())
            .unwrap_or_default(),
    })
}

/// Returns the controllers of other crates that run during an import.
fn held_controllers(cx: &Context<'_>, calls: &MeshCallHandler) -> Extension {
    let api_vip = calls.traffic.api_vip_extension(cx.member.clone());
    Extension(Some(Arc::new(move |manager| {
        api_vip.0.iter().for_each(|add| add(manager));
        engenho_import_target::add_held_controller(manager);
    })))
}

/// Stores the crash reports of this member's earlier processes, as soon as it has a replica and a quorum.
async fn publish_crash_reports(local: Arc<api::LocalApi>) {
    while quarantine::has_unpublished() {
        if let Some(server) = local.server()
            && let Err(error) = quarantine::publish(&server).await
        {
            tracing::debug!(%error, "failed to store crash reports; retrying");
        }
        tokio::time::sleep(PUBLISH_INTERVAL).await;
    }
}

/// Announces the cluster's Kubernetes version once the API server has it. Halts a member that does not serve it.
async fn announce_version(member: Member, local: Arc<api::LocalApi>, announcer: Arc<Announcer>) {
    loop {
        let minor = match ClusterSettings::of(&member.membership_view()) {
            Ok(settings) => settings.features.version().minor(),
            Err(error) => return member.halt(error.to_string()),
        };
        if local.minor_version().is_some_and(|running| running != minor) {
            tokio::time::sleep(VERSION_CHECK).await;
        } else {
            announcer.update(|_, extra| extra.kubernetes = Some(kubernetes::report(minor)));
            kubernetes::changed_from(&member, minor).await;
        }
    }
}

/// Returns the response of `/version`.
pub(crate) fn version_info() -> VersionInfo {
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
fn observers(cx: &Context<'_>) -> Result<Observers> {
    let mut observers = Observers::default();
    observers.process.register(Box::new(Process::new()?))?;
    let policy = cx.config.live.audit_policy.as_deref().map(audit::read_policy);
    if let Some(policy) = policy
        .or_else(|| cx.config.is_hardened.then(hardened::audit_policy))
        .transpose()?
    {
        observers.audit = Some(AuditLog::open(policy, &cx.data_dir.join("audit"), Rotation::default())?);
    }
    Ok(observers)
}
