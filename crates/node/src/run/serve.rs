//! Composition of a member's components: start-up order, readiness and graceful shutdown.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use engenho_peers::Socket;
use engenho_settings::restart::Restart;
use engenho_settings::source::ConfigSource;
use revoada_mesh::QuicMesh;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::ExitReason;
use super::calls::MeshCallHandler;
use super::components::{
    AdminSocket, ApiListener, Context, ControlPlane, Credentials, Endpoint, Maintenance, Pods, Readiness, addons,
    attestation, disk_space, housekeeping, no_quorum, traffic,
};
use super::exit::ExitSignals;
use super::metrics::Metrics;
use super::reload::Reloader;
use crate::container;

/// Time for the response to `engenho leave` to reach its client.
const LEAVE_RESPONSE_GRACE: Duration = Duration::from_millis(300);

/// Time for another member to take over leadership at a shutdown.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// Time after which the wait for the cluster's settings is reported as a step of the start.
const SETTINGS_STEP_AFTER: Duration = Duration::from_secs(3);

/// Interval between the warnings of a restored member that waits for its new keys.
const ROTATION_WARN_INTERVAL: Duration = Duration::from_secs(30);

/// The sockets that were bound before consensus started.
pub(super) struct Sockets {
    pub mesh: Arc<QuicMesh>,
    pub api: TcpListener,
    pub etcd: Option<TcpListener>,
    /// Shares images with other members.
    pub images: Option<Socket>,
    /// The runtime that `images` was bound on.
    pub image_threads: Handle,
}

/// Waits until the key rotation of a restore is complete, and this member's key store has dropped the old keys too.
async fn wait_for_new_keys(cx: &Context<'_>) {
    if cx.member.membership_view().last_recovery().is_none() {
        return;
    }
    cx.member.wait_for_reapplied_rotation().await;
    let settled = cx.member.membership_view().state().rotations().settled;
    let mut info = cx.key_store.info();
    let _ = info
        .wait_for(|info| info.as_ref().is_none_or(|info| info.version().reaches(&settled)))
        .await;
}

/// Runs [`wait_for_new_keys`], and names the ways out while that lasts.
async fn warn_until_new_keys(cx: &Context<'_>) {
    let mut rotated = Box::pin(wait_for_new_keys(cx));
    while tokio::time::timeout(ROTATION_WARN_INTERVAL, &mut rotated)
        .await
        .is_err()
    {
        cx.progress.step("waiting for the key rotation of the restore");
        tracing::warn!(
            "the API stays closed until the restore's revocations and key rotation are complete; run `engenho status` and \
             `engenho keys status` to see what they wait for, or, if nothing was revoked after the snapshot, restore it \
             again with --replace --keep-credentials"
        );
    }
}

/// Starts the components and runs them until the member is stopped, leaves, halts or restarts for an upgrade.
pub(super) async fn serve(
    context: Context<'_>,
    sockets: Sockets,
    calls: &MeshCallHandler,
    source: ConfigSource,
    stop: CancellationToken,
    started: Instant,
) -> Result<ExitReason> {
    let cx = &context;
    // An early return stops every component that has started.
    let _guard = cx.ending.clone().drop_guard();
    cx.supervise("cluster settings", Arc::clone(&cx.settings).run());
    Pods::reserve_ports(cx, &sockets.mesh);
    Pods::probe_paths(cx);
    let pods = Pods::start(cx, sockets.images, sockets.image_threads);
    let (control_plane, reloadable) = ControlPlane::start(cx, sockets.api.local_addr()?.port(), &pods, calls)?;
    housekeeping::start(cx, sockets.mesh);
    disk_space::start(cx);
    super::components::drill::start(cx, &control_plane);
    attestation::start(cx, &control_plane, &reloadable, &source.effective);
    Reloader::start(cx, source, reloadable, &pods);
    let credentials = Credentials::start(cx, &control_plane);
    let machines = super::components::machine::start(cx, &control_plane, calls, &stop);
    let maintenance = Maintenance::start(cx, machines);
    let metrics = Metrics::new(cx, &control_plane, &credentials, &pods, &maintenance);
    let notifier = super::components::notify::start(cx, &control_plane, calls);
    let points = super::components::points::start(cx, &control_plane, &pods, &maintenance, calls);
    super::components::restore::start(cx, &control_plane, &pods, Arc::clone(&points));
    let admin = AdminSocket::start(
        cx,
        &control_plane,
        &credentials,
        &pods,
        &maintenance,
        &metrics,
        (notifier, points),
    )
    .await?;
    Arc::clone(&metrics).start(cx).await;

    let mut exit = ExitSignals::new(&cx.member, stop, cx.settings.must_restart.clone(), admin.leave);
    if let Err(ended) = exit.unless_ended(wait_for_settings(cx)).await {
        return ended;
    }
    if cx.is_witness {
        drop((sockets.api, sockets.etcd));
        if let Err(ended) = exit.unless_ended(cx.member.wait_for_admission()).await {
            return ended;
        }
        cx.settings.is_ready.cancel();
        cx.progress
            .ready("a witness, which votes and serves no API", started.elapsed());
        return exit.wait(maintenance.upgrade_restart()).await;
    }
    // The keys of a snapshot also accept the credentials that were revoked after it.
    let is_sole_voter = cx.member.membership_view().config().voters.iter().eq([&cx.member.id()]);
    if is_sole_voter && let Err(ended) = exit.unless_ended(warn_until_new_keys(cx)).await {
        return ended;
    }
    let certificate = no_quorum::warn_while_waiting(cx, credentials.first_certificate(cx));
    let serving = match exit.unless_stopped(certificate).await {
        Ok(Some(serving)) => serving,
        Ok(None) => return Ok(ExitReason::Stopped),
        Err(ended) => return ended,
    };
    let endpoint = Endpoint::start(cx, &control_plane, serving, sockets.etcd).await?;
    pods.start_kubelet(cx, &credentials, &endpoint);
    super::components::start_backup_relay(cx, calls, &endpoint);
    let listener = ApiListener::new(cx, &control_plane, &endpoint)?;
    addons::start(cx, &endpoint);
    no_quorum::start(cx, calls, &control_plane, &endpoint);
    traffic::start(cx, &calls.traffic, &credentials);
    let mut listener = listener.start(cx, sockets.api);

    cx.progress.step("waiting for the API server to become ready");
    let ready = Readiness::wait(cx, &credentials, &endpoint);
    let ended = match exit.unless_ended(ready).await {
        Ok(readiness) => {
            readiness.start(cx, started);
            cx.settings.is_ready.cancel();
            exit.wait(maintenance.upgrade_restart()).await
        }
        Err(ended) => ended,
    };

    match ended {
        Ok(ExitReason::Left) => tokio::time::sleep(LEAVE_RESPONSE_GRACE).await,
        Ok(ExitReason::Stopped) if !container::is_main_process() => {
            engenho_pods::graceful_node_shutdown(&cx.kubelet).await;
        }
        _ => {}
    }
    let is_restart = match &ended {
        Ok(reason) => matches!(reason, ExitReason::Upgrade(_)),
        Err(error) => error.is::<Restart>(),
    };
    let mut hand_over_max = HAND_OVER_MAX;
    if !is_restart && let Some(timeout) = container::stop_timeout() {
        let kill_at = Instant::now() + timeout;
        engenho_pods::container_shutdown(&cx.kubelet, &cx.host.announcer, timeout).await;
        if matches!(ended, Ok(ExitReason::Stopped)) {
            container::exit_before(kill_at);
            hand_over_max = container::LAST_WAIT_MAX;
        }
    }
    cx.member.set_api_ready(false);
    // Transfer leadership first, so that the next leader serves the requests in flight.
    if let Err(error) = cx.member.hand_over_leadership(hand_over_max).await {
        tracing::info!(%error, "failed to transfer leadership before shutdown");
    }
    cx.ending.cancel();
    if cx.member.is_removed() {
        traffic::stop_helpers(cx);
    }
    listener.drained().await;
    control_plane.close_audit_log().await;
    ended
}

async fn wait_for_settings(cx: &Context<'_>) {
    let applied = || cx.settings.may_serve.cancelled();
    if tokio::time::timeout(SETTINGS_STEP_AFTER, applied()).await.is_err() {
        cx.progress.step("waiting for the cluster's settings");
        applied().await;
    }
}
