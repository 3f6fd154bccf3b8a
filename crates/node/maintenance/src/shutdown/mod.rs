//! The shutdown of all members, and their return.
//!
//! Each member gets one order, and then asks its peers for their stages. So the loss of the quorum, or of the member
//! that gave the order, stops nothing. Each Node has the label `SHUT_DOWN` until its member is back.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_admin::Handlers;
use engenho_apimachinery::maintenance::SHUT_DOWN;
use engenho_member::api::member_name;
use foundation::failure::{Failure, FailureKind};
use foundation::file::may_hang;
use foundation::task;
use futures_util::future::join_all;
use revoada_core::MemberId;
use revoada_core::view::Liveness;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::plan::Deadlines;
use crate::agent::{Agent, Order, Report};
use crate::api::{GetShutdown, MemberShutdown, SHUTDOWN_S_MIN, Shutdown, Stage, TIMEOUT_S_MAX};
use crate::host::InstalledService;
use crate::{Maintenance, failure, refused};

const POLL: Duration = Duration::from_millis(250);
/// Time for the writes that precede a shutdown. There may be no quorum.
const PREPARATION_MAX: Duration = Duration::from_secs(3);
/// Time for an order to reach a member that gossip reports as dead.
const DEAD_ORDER_MAX: Duration = Duration::from_secs(1);
/// Time in the last stage for peers and the command to see it.
const LINGER: Duration = Duration::from_millis(1500);

pub(crate) fn register(handlers: &mut Handlers<Maintenance>) {
    handlers.add(Maintenance::shutdown);
    handlers.add(Maintenance::shutdown_status);
}

impl Agent {
    pub(crate) fn begin_shutdown(self: &Arc<Self>, peers: Vec<MemberId>, limit: Duration) {
        if !self.advance(Stage::Running, Stage::StoppingPods) {
            return;
        }
        let agent = Arc::clone(self);
        let stopping = async move {
            if let Some(operation) = agent.record.last_known().0.filter(|it| it.end.is_none())
                && let Err(error) = may_hang(|| agent.commands.lock().note_interrupted(operation.id))
            {
                tracing::warn!(%error, "failed to record the abort of a drain or a reboot");
            }
            let limit = limit.min(Duration::from_secs(TIMEOUT_S_MAX));
            agent.resumed.run_until_cancelled(agent.shut_down(&peers, limit)).await;
        };
        task::isolated("shutdown", stopping).spawn();
    }

    /// Aborts a shutdown. Returns whether there was one. A kubelet that has stopped its pods starts them only after a
    /// restart.
    pub(crate) fn resume(&self) -> Result<bool> {
        let stage = self.stage.lock();
        ensure!(*stage != Stage::PoweringOff, "it is powering off already");
        if *stage != Stage::Running {
            tracing::info!("the shutdown is aborted; restarting");
            self.resumed.cancel();
            self.restart();
        }
        Ok(*stage != Stage::Running)
    }

    fn advance(&self, from: Stage, to: Stage) -> bool {
        let mut stage = self.stage.lock();
        let is_due = *stage == from && !self.resumed.is_cancelled();
        if is_due {
            *stage = to;
        }
        is_due
    }

    async fn shut_down(&self, peers: &[MemberId], limit: Duration) {
        let began = Instant::now();
        let Deadlines { pods, volumes } = Deadlines::within(limit);
        tracing::info!(seconds = pods.as_secs(), "the cluster is shutting down; stopping pods");
        // Each of these waits ends at its deadline, whether or not it is complete.
        let _ = timeout_at(began + pods + POLL, self.host.stop_pods(pods)).await;
        self.advance(Stage::StoppingPods, Stage::PodsStopped);
        let _ = timeout_at(began + pods + POLL, self.wait_for(peers, Stage::PodsStopped, began)).await;
        self.advance(Stage::PodsStopped, Stage::StoppingVolumes);
        tracing::info!("stopping volumes");
        let _ = timeout_at(began + volumes + LINGER, self.host.stop_volumes(began + volumes)).await;
        self.advance(Stage::StoppingVolumes, Stage::VolumesStopped);
        let _ = timeout_at(began + volumes, self.wait_for(peers, Stage::VolumesStopped, began)).await;
        if !self.advance(Stage::VolumesStopped, Stage::PoweringOff) {
            return;
        }
        sleep(LINGER).await;
        let mut proof = InstalledService::prove(&*self.host).await;
        if proof.is_err() {
            proof = InstalledService::prove(&*self.host).await;
        }
        if let Ok(Some(service)) = proof {
            tracing::info!("powering off the host");
            match service.power_off().await {
                Ok(()) => return,
                Err(error) => tracing::error!(error = %format!("{error:#}"), "failed to power off the host"),
            }
        }
        tracing::info!("stopping only this member; the host keeps running");
        self.host.stop();
    }

    async fn wait_for(&self, peers: &[MemberId], own: Stage, began: Instant) {
        let mut awaited = Vec::from_iter(peers.iter().map(|id| (*id, 0_u32)));
        loop {
            let probes = awaited.into_iter().map(|(id, missed)| async move {
                let peer = self.report(id).await.map(|it| it.stage).map_err(|_| missed + 1);
                plan::must_wait(own, peer, began.elapsed()).then(|| (id, peer.err().unwrap_or(0)))
            });
            awaited = join_all(probes).await.into_iter().flatten().collect();
            if awaited.is_empty() {
                return;
            }
            sleep(POLL).await;
        }
    }
}

/// The machines that a leader expects from a shutdown: since when, and since when each is ready.
#[derive(Default)]
pub(crate) struct Awaited(BTreeMap<String, (Instant, Option<Instant>)>);

impl Maintenance {
    async fn reports(&self) -> Vec<(MemberId, Option<Report>)> {
        let members = self.member.membership_view().members();
        let reports = members
            .into_iter()
            .map(|id| async move { (id, self.agent.report(id).await.ok()) });
        join_all(reports).await
    }

    fn describe(&self, reports: &[(MemberId, Option<Report>)]) -> Vec<MemberShutdown> {
        let outdated = self.outdated();
        let mut rows = Vec::from_iter(reports.iter().map(|(id, report)| MemberShutdown {
            name: member_name(&self.member, id),
            stage: report.as_ref().map(|report| report.stage),
            controls_host: report.as_ref().is_some_and(|report| report.boot.controls_host),
            is_outdated: outdated.contains(id),
        }));
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        rows
    }

    async fn shutdown_status(&self, _: GetShutdown) -> Result<Vec<MemberShutdown>, Failure> {
        Ok(self.describe(&self.reports().await))
    }

    /// A member without a stage in the reply has not obeyed.
    async fn shutdown(&self, request: Shutdown) -> Result<Vec<MemberShutdown>, Failure> {
        self.require_control()?;
        let began = Instant::now();
        let outdated = self.outdated();
        let states = self.member.watch_peer_states().borrow().clone();
        let mut peers = self.member.membership_view().members();
        peers.retain(|id| !outdated.contains(id));
        // A member that seems dead gets the order too, but nobody waits for it.
        let mut alive = peers.clone();
        alive.retain(|id| {
            !states
                .get(id)
                .is_some_and(|it| matches!(it.liveness, Liveness::Dead { .. }))
        });
        let order = match request {
            Shutdown::Abort => Order::Resume,
            Shutdown::Begin { timeout_s } if !(SHUTDOWN_S_MIN..=TIMEOUT_S_MAX).contains(&timeout_s) => {
                let message = format!("invalid timeout of {timeout_s} s: choose between {SHUTDOWN_S_MIN} s and a day");
                return Err(failure(FailureKind::Usage, message));
            }
            Shutdown::Begin { timeout_s } => {
                tracing::warn!(user = engenho_admin::caller(), timeout_s, "shutting down the cluster");
                if !matches!(timeout(PREPARATION_MAX, self.prepare(&alive)).await, Ok(Ok(()))) {
                    tracing::warn!("failed to record the shutdown; machines that start late may lose their pods");
                }
                let left = Duration::from_secs(timeout_s).saturating_sub(began.elapsed());
                Order::ShutDown {
                    peers: alive.clone(),
                    timeout_ms: left.as_millis() as u64,
                }
            }
        };
        let deliveries = peers.iter().map(|id| self.deliver(*id, &order, alive.contains(id)));
        let (mut reports, replies) = tokio::join!(self.reports(), join_all(deliveries));
        if matches!(request, Shutdown::Abort) && !replies.contains(&Some(true)) {
            return Err(refused("no shutdown is in progress"));
        }
        let taken = Vec::from_iter(peers.iter().zip(replies).filter(|it| it.1.is_some()).map(|it| *it.0));
        for (id, report) in &mut reports {
            match (taken.contains(id), report.is_some()) {
                (false, _) => *report = None,
                (true, false) => *report = self.agent.report(*id).await.ok(),
                (true, true) => {}
            }
        }
        Ok(self.describe(&reports))
    }

    /// Gives an order, and repeats it for a member that should answer. Returns `None` if it was not carried out.
    async fn deliver(&self, id: MemberId, order: &Order, is_alive: bool) -> Option<bool> {
        let delivering = async {
            loop {
                match self.agent.order(id, order.clone()).await {
                    Err(_) if is_alive => sleep(POLL).await,
                    reply => return reply.ok()?.ok(),
                }
            }
        };
        let limit = if is_alive { plan::ORDER_MAX } else { DEAD_ORDER_MAX };
        timeout(limit, delivering).await.ok().flatten()
    }

    /// Labels the Nodes, and aborts a drain or a reboot. An older leader would never remove the labels.
    async fn prepare(&self, peers: &[MemberId]) -> Result<()> {
        ensure!(
            self.outdated_leaders().is_empty(),
            "a control member runs an older release"
        );
        let names = Vec::from_iter(peers.iter().map(|id| member_name(&self.member, id)));
        let labelled = join_all(names.iter().map(|name| self.objects.set_label(name, SHUT_DOWN, true))).await;
        self.abort_for_shutdown().await?;
        labelled.into_iter().collect()
    }

    /// Removes the label of each machine that is back or overdue. Returns whether any is still awaited.
    pub(crate) async fn follow_returns(&self, awaited: &mut Awaited) -> Result<bool> {
        let names = self.objects.labelled(SHUT_DOWN).await?;
        awaited.0.retain(|name, _| names.contains(name));
        let reports = names.iter().map(|name| async move {
            let id = self.member.find(name).ok()?;
            self.agent.report(id).await.ok()
        });
        for (name, report) in names.iter().zip(join_all(reports).await) {
            let (since, ready_since) = awaited.0.entry(name.clone()).or_insert((Instant::now(), None));
            let is_ready = report
                .as_ref()
                .is_some_and(|it| it.is_ready && it.stage == Stage::Running);
            *ready_since = ready_since.or(Some(Instant::now())).filter(|_| is_ready);
            let ready_for = ready_since.map(|since| since.elapsed());
            if !plan::is_awaited(report.map(|it| it.stage), since.elapsed(), ready_for) {
                tracing::info!(
                    member = name,
                    is_ready,
                    "no longer waiting for a machine after the shutdown"
                );
                self.objects.set_label(name, SHUT_DOWN, false).await?;
            }
        }
        Ok(!names.is_empty())
    }
}
