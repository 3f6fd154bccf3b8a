//! The member's Prometheus endpoint (`--metrics`).

mod cluster;
mod components;
mod control;
mod data_path;
mod etcd;
mod families;
mod gateway;
mod images;
mod lifecycle;
mod network;
mod volumes;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use engenho_admin_service::BackupReports;
use engenho_control::Component;
use engenho_host::process_metrics;
use engenho_images::ImageService;
use engenho_member::api::{LocalApi, Stores};
use engenho_member::certificates::Certificates;
use engenho_pods::KubeletSlot;
use engenho_volume_backup::cluster::Report;
use foundation::finding::Findings;
use foundation::task;
use revoada::Member;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::families::Families;
use super::components::{Context, ControlPlane, Credentials, Maintenance, Pods};

/// Binds the listener.
async fn bind(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address)
        .await
        .with_context(|| format!("failed to listen on TCP {address}: set --metrics to another address, or to `off`"))
}

/// The Prometheus endpoint (`--metrics`), with the components that it reads.
pub(crate) struct Metrics {
    member: Member,
    stores: Arc<Stores>,
    history: Arc<engenho_history::History>,
    local: Arc<LocalApi>,
    certificates: Arc<Certificates>,
    content: Arc<ImageService>,
    kubelet: Arc<KubeletSlot>,
    snapshots: Arc<engenho_backup::Snapshots>,
    volume_backups: Arc<engenho_volume_backup::VolumeBackups>,
    backup_reports: BackupReports,
    findings: Arc<Findings>,
    data_dir: std::path::PathBuf,
    /// The components that are not disabled.
    components: Vec<Component>,
    round_trips: etcd::RoundTrips,
}

impl Metrics {
    pub(crate) fn new(
        cx: &Context<'_>,
        control_plane: &ControlPlane,
        credentials: &Credentials,
        pods: &Pods,
        maintenance: &Maintenance,
    ) -> Arc<Self> {
        Arc::new(Self {
            member: cx.member.clone(),
            stores: Arc::clone(&cx.stores),
            history: Arc::clone(&cx.history),
            local: Arc::clone(&control_plane.local),
            certificates: Arc::clone(&credentials.certificates),
            content: Arc::clone(&pods.images),
            kubelet: Arc::clone(&cx.kubelet),
            snapshots: Arc::clone(&maintenance.snapshots),
            volume_backups: Arc::clone(&pods.volume_backups),
            backup_reports: BackupReports::default(),
            findings: Arc::clone(&cx.findings),
            data_dir: cx.data_dir.path().to_owned(),
            components: components::enabled(cx.config),
            round_trips: etcd::RoundTrips::default(),
        })
    }

    /// Starts the listener, if one is configured. The member runs without it if the address is in use.
    pub(crate) async fn start(self: Arc<Self>, cx: &Context<'_>) {
        cx.kubelet.set_component_metrics(Arc::<Self>::downgrade(&self));
        let Some(address) = cx.config.metrics else { return };
        match bind(address).await {
            Ok(listener) => {
                let (listener, stop) = (Arc::new(listener), cx.ending.clone());
                let start = move || serve(Arc::clone(&listener), Arc::clone(&self), stop.clone());
                cx.member
                    .run(task::restarting("metrics listener", cx.ending.clone(), start));
            }
            // Members on one machine share the default port, and the first one gets it.
            Err(error) => tracing::warn!(error = %format!("{error:#}"), "metrics endpoint is disabled"),
        }
    }

    /// Returns all metrics in the Prometheus text format.
    pub(crate) fn text(&self) -> String {
        let (mut out, status) = (Families::default(), self.member.status());
        cluster::collect_raft(&mut out, &self.member, &status);
        cluster::collect_mesh(&mut out, &self.member);
        cluster::collect_transitions(&mut out, &status);
        if let Some(until_ms) = self.certificates.serving_until_ms() {
            out.gauge(
                "engenho_api_certificate_end_seconds",
                "Unix time at which the API server's serving certificate expires.",
                (until_ms / 1_000) as f64,
            );
        }
        cluster::collect_store(&mut out, &self.stores);
        if let Some(stats) = self.history.stats() {
            cluster::collect_history(&mut out, stats);
        }
        if let Some(controllers) = self.local.controllers() {
            control::collect_controllers(&mut out, &controllers);
            if let Some(scheduler) = controllers.scheduler() {
                control::collect_scheduler(&mut out, scheduler);
            }
        }
        let mut records = self.volume_backups.records();
        // A leader of 0.4.0 without the built-in controllers does not tell whether there are backups.
        let server = self.local.server().map(|server| server.loopback());
        let backups = match !records.is_empty() || server.is_some_and(|server| Report::is_in_use(&server)) {
            true => self.backup_reports.read(&self.stores, &self.local),
            false => Arc::default(),
        };
        let mut findings = self.findings.all();
        engenho_survival::reboot::excuse(&mut findings);
        lifecycle::collect(&mut out, &status, &self.snapshots.last(), &findings);
        volumes::collect_deadlines(&mut out, &backups);
        lifecycle::collect_task_panics(&mut out);
        backups.amend_from_objects(&mut records);
        volumes::collect(&mut out, &records);
        if let Some(metrics) = self.kubelet.volume_agent().and_then(|agent| agent.metrics()) {
            data_path::collect(&mut out, &metrics);
        }
        if let Some(parts) = self.kubelet.get() {
            network::collect_dns(&mut out, parts.dns.map(|dns| dns.read()).unwrap_or_default());
            network::collect_proxy(&mut out, parts.proxy.stats());
        }
        if let Some(open) = self.content.opened() {
            images::collect(&mut out, open);
        }
        gateway::collect(&mut out, &engenho_traffic::read_stats(&self.data_dir));
        let mut text = out.encode();
        process_metrics::render(&mut text);
        text
    }
}

/// Responds to every request, whatever its path, with the metrics. Runs until `stop`.
async fn serve(listener: Arc<TcpListener>, of: Arc<Metrics>, stop: CancellationToken) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        let Ok((mut stream, _)) = accepted else {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            continue;
        };
        let text = of.text();
        // Requests are served one at a time, so the timeout keeps a stalled scraper from blocking the next one.
        let exchange = async {
            let mut request = [0; 2048];
            let _ = stream.read(&mut request).await?;
            let head = format!(
                "HTTP/1.1 200 OK\r\ncontent-type: text/plain; version=0.0.4\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
                text.len()
            );
            stream.write_all(head.as_bytes()).await?;
            stream.write_all(text.as_bytes()).await?;
            stream.shutdown().await
        };
        let _ = tokio::time::timeout(std::time::Duration::from_secs(2), exchange).await;
    }
}
