//! Readiness of this member's API endpoint, as reported to the operator, systemd and the other members.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_member::api::ApiRouter;
use engenho_member::certificates::Certificates;
use engenho_pods::KubeletSlot;
use revoada::Member;
use tokio_util::sync::CancellationToken;

use super::{Context, Credentials, Endpoint};

/// Time for which a member whose replica is a closed copy looks for another replica's API server.
const COPY_WAIT: Duration = Duration::from_secs(3);

/// An endpoint that has become ready and has not been announced yet.
pub(crate) struct Readiness {
    certificates: Arc<Certificates>,
    router: Arc<ApiRouter>,
    /// Renewal time of the administrator's kubeconfig, in milliseconds since the Unix epoch.
    admin_due_ms: u64,
}

impl Readiness {
    /// Writes the administrator's kubeconfig, then waits until a bootstrapped API server is reachable and this member is
    /// not being refused. A closed copy does not wait for one, because its start must end before `recover` can be run.
    pub(crate) async fn wait(cx: &Context<'_>, credentials: &Credentials, endpoint: &Endpoint) -> Self {
        let (certificates, router) = (Arc::clone(&credentials.certificates), Arc::clone(&endpoint.router));
        let admin_due_ms = loop {
            match certificates.write_admin(&cx.member).await {
                Ok(due_ms) => break due_ms,
                // Renewal retries. Until then the kubeconfig of the previous run stays in use.
                Err(error) if is_out_of_space(&error) && cx.data_dir.join("admin.kubeconfig").exists() => break 0,
                Err(error) => {
                    tracing::debug!(error = %format!("{error:#}"), "failed to write admin.kubeconfig; retrying")
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        };
        let since = Instant::now();
        while !router.is_open() || router.is_bootstrapping() {
            if since.elapsed() > COPY_WAIT && !router.is_open() && is_closed_copy(&cx.member) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        cx.member.wait_for_admission().await;
        Self {
            certificates,
            router,
            admin_due_ms,
        }
    }

    /// Announces readiness, and starts certificate renewal and the readiness monitor.
    pub(crate) fn start(self, cx: &Context<'_>, started: Instant) {
        let (member, ending) = (&cx.member, &cx.ending);
        let is_open = self.router.is_open();
        member.set_api_ready(is_open);
        cx.progress.ready(&cx.host.reached_at().1, started.elapsed());
        let renewal = self.certificates.run(member.clone(), self.admin_due_ms, ending.clone());
        member.supervise("certificates", renewal);
        member.supervise(
            "readiness",
            follow_readiness(member.clone(), self.router, is_open, ending.clone()),
        );
        let moving = move_watches(member.clone(), Arc::clone(&cx.kubelet));
        cx.supervise("watch failover", Box::pin(moving));
    }
}

fn is_closed_copy(member: &Member) -> bool {
    let peer_states = member.watch_peer_states().borrow().clone();
    peer_states.get(&member.id()).is_some_and(|own| own.heartbeat.copied)
}

fn is_out_of_space(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|cause| cause.downcast_ref())
        .any(revoada_log::is_out_of_space)
}

/// Gossips whether this member's endpoint can reach an API server.
async fn follow_readiness(member: Member, router: Arc<ApiRouter>, mut ready: bool, stop: CancellationToken) {
    let (mut peer_states, mut phase) = (member.watch_peer_states(), member.watch_phase());
    loop {
        // The local API server opens and closes without a notification, so this also polls.
        let pause = Duration::from_millis(if ready { 1_000 } else { 300 });
        tokio::select! {
            () = member.tick(pause) => {}
            Ok(()) = peer_states.changed() => {}
            Ok(()) = phase.changed() => {}
            () = stop.cancelled() => return,
        }
        let now = router.is_open();
        if now != ready {
            member.set_api_ready(now);
            ready = now;
        }
    }
}

/// Reconnects this node's watches whenever a replica stalls, because that one may be unable to end them itself.
async fn move_watches(member: Member, kubelet: Arc<KubeletSlot>) {
    let mut health = member.watch_health();
    let mut before = member.health();
    while health.changed().await.is_ok() {
        let after = member.health();
        let mut replicas = member.membership_view().replicas().into_iter();
        if replicas.any(|id| before.can_serve(&id) && !after.can_serve(&id)) {
            kubelet.watches().restart();
        }
        before = after;
    }
}
