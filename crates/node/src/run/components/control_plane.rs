//! The API server of this member's replica, forwarded requests, and the controllers while the member leads.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use engenho_apiconfig::authentication::Authentication;
use engenho_apiconfig::{admission, audit, authorization};
use engenho_engine::apiserver::outbound::Outbound;
use engenho_engine::apiserver::{AuditLog, AuthorizerChain, Observers, Rotation, VersionInfo, pod_security};
use engenho_host::process_metrics::Process;
use engenho_member::{KUBERNETES_VERSION, api, serve_requests};
use engenho_pods::EgressDialer;
use tokio::sync::watch;

use super::Context;
use crate::run::calls::MeshCallHandler;
use crate::run::{COMMIT, VERSION};

/// Maximum time to flush the audit log at shutdown, so that a hung disk cannot keep the process from exiting.
const AUDIT_CLOSE_DEADLINE: Duration = Duration::from_secs(2);

/// The running control plane.
pub struct ControlPlane {
    /// The local API server and controllers, while there are any.
    pub local: Arc<api::LocalApi>,
    pub dialer: Arc<EgressDialer>,
    pub authentication: Arc<Authentication>,
    /// API server metrics and the audit log.
    pub observers: Observers,
}

/// The parts of the API server that a configuration reload replaces.
pub struct ReloadableConfig {
    pub authentication: Arc<Authentication>,
    pub authorizers: Arc<AuthorizerChain>,
    pub pod_security: watch::Sender<Arc<pod_security::Config>>,
    /// The file that the AdmissionConfiguration refers to, if any.
    pub admission_included: Option<PathBuf>,
    pub audit: Option<Arc<AuditLog>>,
}

impl ControlPlane {
    /// Reads the API server's configuration files and starts the control plane. A witness gets no API server.
    pub fn start(cx: &Context<'_>, api_port: u16, calls: &MeshCallHandler) -> Result<(Self, ReloadableConfig)> {
        let config = cx.config;
        let dialer = Arc::new(EgressDialer::new(cx.member.clone(), Arc::clone(&cx.kubelet)));
        let outbound = Arc::clone(&dialer) as Arc<dyn Outbound>;
        let authentication = Arc::new(Authentication::read(&config.live.authentication, &outbound)?);
        let observers = observers(cx)?;
        let authorizers = authorization::read(config.live.authorization.as_deref(), cx.name, &outbound)?;
        let admission = admission::read(config.live.admission.as_deref())?;
        let pod_security = watch::Sender::new(Arc::new(admission.pod_security));
        let shared = api::ApiServerConfig {
            version: version_info(),
            address: SocketAddr::new(cx.host.reached_at().0.api_host, api_port),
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
        let mut controllers = config.control.clone();
        let has_load_balancer = !controllers.without_load_balancer && !controllers.without_controllers;
        controllers.extension =
            calls
                .traffic
                .extension(cx.member.clone(), !config.traffic.without_gateway, has_load_balancer);
        let local = serve_requests(
            &cx.member,
            &cx.stores,
            &cx.key_store,
            (!cx.is_witness).then_some(shared),
            controllers,
            Some(dialer.clone()),
            &cx.ending,
        );
        // This is the only place that sets it.
        let _ = calls.local.set(Arc::clone(&local));
        let reloadable = ReloadableConfig {
            authentication: Arc::clone(&authentication),
            authorizers,
            pod_security,
            admission_included: admission.included,
            audit: observers.audit.clone(),
        };
        let control_plane = Self {
            local,
            dialer,
            authentication,
            observers,
        };
        Ok((control_plane, reloadable))
    }

    /// Writes the remaining audit events to disk.
    pub async fn close_audit_log(&self) {
        if let Some(audit) = self.observers.audit.clone() {
            let closing = tokio::task::spawn_blocking(move || audit.close());
            if tokio::time::timeout(AUDIT_CLOSE_DEADLINE, closing).await.is_err() {
                tracing::warn!("timed out flushing the audit log; its last events may be lost");
            }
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
fn observers(cx: &Context<'_>) -> Result<Observers> {
    let mut observers = Observers::default();
    observers.process.register(Box::new(Process::new()?))?;
    if let Some(path) = &cx.config.live.audit_policy {
        let policy = audit::read_policy(path)?;
        observers.audit = Some(AuditLog::open(policy, &cx.data_dir.join("audit"), Rotation::default())?);
    }
    Ok(observers)
}
