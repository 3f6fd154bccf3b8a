//! The admin API on `DATA_DIR/engenho.sock`, which local commands use.

use std::sync::Arc;

use anyhow::Result;
use engenho_admin::Router;
use engenho_admin::api::Diagnostics;
use engenho_admin_service::{AdminService, CheckCaches, LeaveState, Observer};
use engenho_notify::Notifier;
use engenho_points::RecoveryPoints;
use engenho_settings::Settings;

use super::{Context, ControlPlane, Credentials, Maintenance, Pods};
use crate::run::metrics::Metrics;

/// The running admin API.
pub(crate) struct AdminSocket {
    /// Progress of an `engenho leave`.
    pub leave: Arc<LeaveState>,
}

impl AdminSocket {
    /// Binds the socket and serves it.
    pub(crate) async fn start(
        cx: &Context<'_>,
        control_plane: &ControlPlane,
        credentials: &Credentials,
        pods: &Pods,
        maintenance: &Maintenance,
        metrics: &Arc<Metrics>,
        (notifier, points): (Arc<Notifier>, Arc<RecoveryPoints>),
    ) -> Result<Self> {
        let (leave, metrics) = (Arc::new(LeaveState::default()), Arc::clone(metrics));
        let host = Arc::clone(&cx.host);
        let volume_backups = Arc::clone(&pods.volume_backups);
        let last_of = Arc::clone(&points);
        let machines = Arc::clone(&maintenance.machines);
        let control = &cx.config.control;
        let observer = Observer::new(&cx.member, &cx.stores, &control_plane.local, &pods.images, control);
        cx.supervise("survival model", Box::pin(Arc::clone(&observer).run()));
        let service = AdminService {
            member: cx.member.clone(),
            stores: Arc::clone(&cx.stores),
            local: Arc::clone(&control_plane.local),
            certificates: Arc::clone(&credentials.certificates),
            leave: Arc::clone(&leave),
            content: Arc::clone(&pods.images),
            snapshots: Arc::clone(&maintenance.snapshots),
            volume_backups: Box::new(move || volume_backups.records()),
            recovery_point: Box::new(move || last_of.last()),
            upgrades: Arc::clone(&maintenance.upgrades),
            attestation: Arc::clone(&control_plane.attestation),
            rotator: Arc::clone(&credentials.rotator),
            announcer: Arc::clone(&cx.host.announcer),
            findings: Arc::clone(&cx.findings),
            caches: CheckCaches::default(),
            in_maintenance: Box::new(move || Some(machines.running()?.current?.name)),
            observer: Arc::clone(&observer),
            api_vip: Box::new(move || host.api_vip()),
            diagnostics: Box::new(move || Diagnostics {
                log: engenho_cli::logging::recent(),
                metrics: metrics.text(),
            }),
        };
        let service = Arc::new(service);
        service.add_checks(engenho_settings::keys::of_control_members());
        let mut router = Router::default();
        router.add(service, AdminService::handlers());
        router.add(Arc::clone(&cx.settings), Settings::handlers());
        router.add(
            Arc::clone(&maintenance.machines),
            engenho_maintenance::Maintenance::handlers(),
        );
        router.add(notifier, Notifier::handlers());
        router.add(points, RecoveryPoints::handlers());
        let router = Arc::new(router);
        control_plane.remote_admin.connect(&router, &observer);
        let serving = engenho_admin::serve(&cx.config.data_dir, router, cx.ending.clone()).await?;
        let (member, ending) = (cx.member.clone(), cx.ending.clone());
        cx.member.supervise("admin socket", async move {
            // Until then, a command would take live members for dead. Clients wait in the backlog.
            ending.run_until_cancelled(member.wait_for_first_gossip()).await;
            serving.await;
        });
        Ok(Self { leave })
    }
}
