//! Figures of this member in Prometheus text.

mod control;
mod lifecycle;
mod network;

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use engenho_host::process_metrics;
use engenho_images::{ImageService, ImageStore};
use engenho_member::api::{Local, Stores};
use engenho_member::certificates::Certificates;
use engenho_pods::KubeletSlot;
use revoada::Member;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::components::{Context, ControlPlane, Credentials, Maintenance, Pods};

/// Binds the listener.
async fn bind(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| {
        format!("the metrics listener cannot have TCP {address}: choose another with --metrics, or --metrics off")
    })
}

/// The Prometheus endpoint (`--metrics`), with the components that it reads.
pub struct Metrics {
    member: Member,
    stores: Arc<Stores>,
    local: Arc<Local>,
    certificates: Arc<Certificates>,
    content: Arc<ImageService>,
    kubelet: Arc<KubeletSlot>,
    snapshots: Arc<engenho_backup::Snapshots>,
}

impl Metrics {
    pub fn new(
        cx: &Context<'_>,
        control_plane: &ControlPlane,
        credentials: &Credentials,
        pods: &Pods,
        maintenance: &Maintenance,
    ) -> Arc<Self> {
        Arc::new(Self {
            member: cx.member.clone(),
            stores: Arc::clone(&cx.stores),
            local: Arc::clone(&control_plane.local),
            certificates: Arc::clone(&credentials.certificates),
            content: Arc::clone(&pods.images),
            kubelet: Arc::clone(&cx.kubelet),
            snapshots: Arc::clone(&maintenance.snapshots),
        })
    }

    /// Starts the listener, if one is configured. The member runs without it if the address is in use.
    pub async fn start(self: Arc<Self>, cx: &Context<'_>) {
        let Some(address) = cx.config.metrics else { return };
        match bind(address).await {
            Ok(listener) => cx.member.spawn(serve(listener, self, cx.ending.clone())),
            // Members on one machine share the default port, and the first one gets it.
            Err(error) => tracing::warn!(error = %format!("{error:#}"), "metrics are off"),
        }
    }

    /// Returns all metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let mut text = render(&self.member, &self.stores, &self.local, &self.certificates);
        lifecycle::render(&mut text, &self.member.status(), &self.snapshots.last());
        if let Some(parts) = self.kubelet.get() {
            network::render(
                &mut text,
                parts.dns.map(|dns| dns.read()).unwrap_or_default(),
                parts.proxy.figures(),
            );
        }
        if let Some(open) = self.content.opened() {
            render_content(&mut text, open);
        }
        process_metrics::render(&mut text);
        text
    }
}

/// Answers every request with the figures until `stop`.
async fn serve(listener: TcpListener, of: Arc<Metrics>, stop: CancellationToken) {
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
        // One at a time and bounded: a scraper that stalls does not keep the next one waiting for long.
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

fn gauge(out: &mut String, name: &str, help: &str, value: impl std::fmt::Display) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}");
}

fn counter(out: &mut String, name: &str, help: &str, value: impl std::fmt::Display) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}");
}

fn render(member: &Member, stores: &Stores, local: &Local, certificates: &Certificates) -> String {
    let mut out = String::new();
    let status = member.status();
    gauge(&mut out, "engenho_raft_term", "Raft term as far as known.", status.term);
    gauge(
        &mut out,
        "engenho_raft_quorum",
        "Whether writes can be committed.",
        u8::from(status.quorum),
    );
    let leads = status.leader == Some(member.id());
    gauge(
        &mut out,
        "engenho_raft_leader",
        "Whether this member leads.",
        u8::from(leads),
    );
    if let Some(figures) = member.raft_figures() {
        gauge(
            &mut out,
            "engenho_raft_last_log_index",
            "Index of the last log entry.",
            figures.last_log_index,
        );
        gauge(
            &mut out,
            "engenho_raft_applied_index",
            "Index of the last applied entry.",
            figures.applied_index,
        );
        counter(
            &mut out,
            "engenho_raft_log_entries_total",
            "Entries appended to the log since start.",
            figures.log.entries_appended,
        );
        counter(
            &mut out,
            "engenho_raft_log_fsyncs_total",
            "Syncs of the log since start.",
            figures.log.fsyncs,
        );
        counter(
            &mut out,
            "engenho_raft_log_bytes_total",
            "Bytes written to the log since start.",
            figures.log.bytes_written,
        );
        gauge(
            &mut out,
            "engenho_raft_log_segments",
            "Files of the log.",
            figures.log.segments,
        );
    }
    let peers = member.mesh().peers();
    gauge(&mut out, "engenho_mesh_peers", "Admitted peers.", peers.len());
    gauge(
        &mut out,
        "engenho_mesh_peers_connected",
        "Peers with a connection.",
        peers.iter().filter(|peer| peer.connected).count(),
    );
    let _ = writeln!(
        out,
        "# HELP engenho_mesh_rtt_milliseconds Smoothed round-trip time.\n# TYPE engenho_mesh_rtt_milliseconds gauge"
    );
    for peer in &peers {
        if let Some(rtt_ms) = peer.rtt_ms {
            let _ = writeln!(
                out,
                "engenho_mesh_rtt_milliseconds{{peer=\"{}\"}} {rtt_ms}",
                peer.id.short()
            );
        }
    }
    gauge(
        &mut out,
        "engenho_transition_in_flight",
        "Role changes in flight.",
        status.transitions.len(),
    );
    gauge(
        &mut out,
        "engenho_transition_blocks",
        "Height of the chain.",
        status.chain.height,
    );
    gauge(
        &mut out,
        "engenho_transition_blocks_sealed",
        "Blocks that are sealed.",
        status.chain.sealed,
    );
    if let Some(until_ms) = certificates.serving_until_ms() {
        gauge(
            &mut out,
            "engenho_api_certificate_end_seconds",
            "When the certificate that the API shows ends, seconds since the Unix epoch.",
            until_ms / 1_000,
        );
    }
    if let Some(store) = stores.current() {
        let stats = store.stats();
        gauge(
            &mut out,
            "engenho_store_revision",
            "Revision of the store.",
            stats.revision,
        );
        gauge(
            &mut out,
            "engenho_store_history_bytes",
            "Bytes of old revisions on disk.",
            stats.history_bytes,
        );
        gauge(&mut out, "engenho_store_keys", "Live keys.", stats.keys);
        gauge(
            &mut out,
            "engenho_store_bytes",
            "Bytes of live keys and values.",
            stats.bytes,
        );
    }
    if let Some(controllers) = local.controllers() {
        control::render(&mut out, &controllers);
    }
    out
}

fn render_content(out: &mut String, open: &ImageStore) {
    let traffic = open.images.traffic();
    for (name, help, value) in [
        ("peer_bytes", "Bytes of layers from other members.", &traffic.peers),
        (
            "registry_bytes",
            "Bytes of layers from registries.",
            &traffic.registries,
        ),
        ("local_bytes", "Bytes of layers that were here already.", &traffic.local),
        (
            "verification_failures",
            "Content that was not what it was named.",
            &traffic.wrong,
        ),
    ] {
        counter(
            out,
            &format!("engenho_content_{name}_total"),
            help,
            value.load(std::sync::atomic::Ordering::Relaxed),
        );
    }
    gauge(
        out,
        "engenho_content_disk_bytes",
        "What images take, packed and unpacked.",
        open.images.usage().bytes,
    );
    if let Some(figures) = open.exchange.as_ref().map(|exchange| exchange.figures()) {
        counter(
            out,
            "engenho_content_sent_bytes_total",
            "Bytes sent to other members.",
            figures.sent_bytes,
        );
        counter(
            out,
            "engenho_content_fetched_blobs_total",
            "Layers that came in verified pieces.",
            figures.fetched,
        );
        counter(
            out,
            "engenho_content_blob_peers_total",
            "Members that had them, added up.",
            figures.holders,
        );
        gauge(
            out,
            "engenho_content_arriving_blobs",
            "Layers on their way here.",
            figures.arriving,
        );
        gauge(
            out,
            "engenho_content_distrusted_members",
            "Members that sent wrong content.",
            figures.distrusted,
        );
    }
}
