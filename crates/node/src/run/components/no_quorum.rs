//! The parts that keep a machine serving without a quorum: observed readiness, and the routes of a replica.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use foundation::finding::Finding;

use super::{Context, ControlPlane, Endpoint};
use crate::run::calls::MeshCallHandler;

/// Time after which a member that still waits for a replica says so.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Starts observing the pods' readiness, and offers the routes in this member's replica.
pub(crate) fn start(cx: &Context<'_>, calls: &MeshCallHandler, control_plane: &ControlPlane, endpoint: &Endpoint) {
    // This is the only place that sets it.
    let _ = calls.kubelet.set(Arc::clone(&cx.kubelet));
    calls.traffic.stored().connect(
        Arc::clone(&control_plane.local),
        endpoint.serving.info.pod_cidr.clone(),
        cx.config.is_hardened,
        cx.kubelet.slice_amendment(),
    );
    let observing = engenho_pods::observe_readiness(
        cx.member.clone(),
        Arc::clone(&endpoint.router),
        Arc::clone(&cx.kubelet),
        Arc::clone(&cx.findings),
    );
    cx.supervise("readiness observer", observing);
}

/// Awaits the member's first certificate, without which it starts neither the kubelet nor the gateway.
pub(crate) async fn warn_while_waiting<T>(cx: &Context<'_>, certificate: impl Future<Output = T>) -> T {
    let mut certificate = pin!(certificate);
    if let Ok(issued) = tokio::time::timeout(WARN_AFTER, &mut certificate).await {
        return issued;
    }
    let message = "this member has not got its certificates from a replica since it started, so it starts no pods, \
                   Services, DNS or routes";
    let remedy = "start a voter or a standby, or check the connection to them";
    cx.findings
        .set("no replica", [Finding::warning("CertificatesMissing", message, remedy)]);
    let issued = certificate.await;
    cx.findings.clear("no replica");
    issued
}
