//! Drains, reboots and shutdowns, and the parts of this member that they stop.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_host::announcer::Announcer;
use engenho_maintenance::{Host, Maintenance, MaintenanceSetup};
use engenho_pods::KubeletSlot;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Context, ControlPlane};
use crate::run::calls::MeshCallHandler;

struct Machine {
    kubelet: Arc<KubeletSlot>,
    announcer: Arc<Announcer>,
    data_dir: PathBuf,
    restart: CancellationToken,
    stop: CancellationToken,
}

impl Host for Machine {
    fn service(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async {
            let service = engenho_volume_agent::systemd_service().await;
            service.filter(|_| !crate::container::is_main_process())
        })
    }

    fn close_connections(&self, addresses: Vec<IpAddr>) -> BoxFuture<'_, ()> {
        let data_dir = self.data_dir.clone();
        let close = move || engenho_traffic::close_connections(&data_dir, addresses);
        Box::pin(async {
            if let Err(error) = foundation::sync::try_blocking(close, std::io::Error::other).await {
                tracing::info!(%error, "failed to close the gateway's connections before their address moves");
            }
        })
    }

    fn stop_pods(&self, limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            engenho_pods::announce_shutdown(&self.announcer);
            if let Some(handles) = self.kubelet.get() {
                handles.kubelet.shutdown_within(limit).await;
            }
        })
    }

    fn stop_volumes(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let pods_stopped = CancellationToken::new();
            pods_stopped.cancel();
            if let Some(volumes) = self.kubelet.volume_agent() {
                volumes.shut_down_within(Instant::now()..deadline, pods_stopped).await;
            }
        })
    }

    fn restart(&self) {
        self.restart.cancel();
    }

    fn stop(&self) {
        self.stop.cancel();
    }
}

/// Starts the service, and the task that drives its operations while this member leads.
pub(crate) fn start(
    cx: &Context<'_>,
    control_plane: &ControlPlane,
    calls: &MeshCallHandler,
    stop: &CancellationToken,
) -> Arc<Maintenance> {
    let member = cx.member.clone();
    let stores = Arc::clone(&cx.stores);
    let service = Arc::new(Maintenance::new(MaintenanceSetup {
        member: cx.member.clone(),
        stores: Arc::clone(&cx.stores),
        local: Arc::clone(&control_plane.local),
        host: Arc::new(Machine {
            kubelet: Arc::clone(&cx.kubelet),
            announcer: Arc::clone(&cx.host.announcer),
            data_dir: cx.data_dir.path().to_owned(),
            restart: cx.settings.must_restart.clone(),
            stop: stop.clone(),
        }),
        data_dir: cx.data_dir.path().to_owned(),
        obstacle: Box::new(move |name| engenho_admin_service::restart_obstacle(&member, &stores, name)),
    }));
    // This is the only place that sets it.
    let _ = calls.maintenance.set(Arc::clone(&service));
    let checked = Arc::downgrade(&service);
    (cx.findings).add_check(move || checked.upgrade().map_or_else(Vec::new, |service| service.findings()));
    // A recovery point can hold a reboot in progress, whose command is not meant for the host of a drill.
    if !engenho_pods::drill::is_drill(cx.data_dir.path()) {
        cx.supervise("drains and reboots", Arc::clone(&service).lead());
    }
    service
}
