//! The leader's task. Each tick reads the record, does the next thing, and stores the record if it has changed.
//!
//! Every action can be repeated, and a step is stored before it begins, so that the next leader can continue.

pub(crate) mod plan;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use engenho_apimachinery::maintenance::{REBOOTING, has};
use engenho_member::api::member_name;
use engenho_upgrade::members::candidates;
use foundation::human;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use revoada_core::command::Hold;
use revoada_core::{Class, MemberId, Role};
use tokio::time::{Instant, sleep};

use self::plan::Next;
use crate::Maintenance;
use crate::agent::Order;
use crate::api::{Current, Kind, Operation, Outcome, Step};
use crate::pods::plan::{Fate, Patience};
use crate::pods::{Snapshot, is_drained, title};
use crate::shutdown::Awaited;

const TICK: Duration = Duration::from_millis(250);
/// The wait after a tick is at least this many times its duration, because it lists all pods.
const REST_FACTOR: u32 = 3;
const REST_MAX: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_secs(1);
/// Time for requests in flight to end, between the pause of new connections and the move of their address.
const IN_FLIGHT: Duration = Duration::from_millis(400);
/// Time for a virtual IP to reach its next holder.
const ADDRESS_MOVE: Duration = Duration::from_secs(3);
/// Time for which a step must have had nothing to wait for. A StatefulSet has no pod between an old one and the next.
const SETTLING: Duration = Duration::from_secs(1);
/// Time for the volumes' primaries to go on without a machine that is about to reboot.
const DROP_MAX: Duration = Duration::from_secs(10);
/// Time after which a forced operation stops waiting for pods to be ready.
const OVERDUE: Duration = Duration::from_secs(60);
/// Time for the cleanup after a failure or an abort.
const CLEANUP_MAX: Duration = Duration::from_secs(30);
const STALE: &str = "no leader continued it for a day";
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

/// The result of one tick of a step.
enum Progress {
    Done,
    /// The things to wait for; none if the step only needs another tick.
    Waiting(Vec<String>),
    Failed(String),
}

fn waiting_for(what: impl Into<String>) -> Result<Progress> {
    Ok(Progress::Waiting(vec![what.into()]))
}

/// This leader's timers of the current step.
struct Timers {
    /// The operation, its number of done machines, the step, and whether it has ended.
    of: (u64, usize, Option<Step>, bool),
    began: Instant,
    addresses_until: Instant,
    idle_since: Option<Instant>,
}

impl Timers {
    fn follow<'a>(timers: &'a mut Option<Self>, operation: &Operation) -> &'a mut Self {
        let done = operation.machines.iter().filter(|machine| machine.is_done).count();
        let step = operation.current.as_ref().map(|current| current.step);
        let of = (operation.id, done, step, operation.end.is_some());
        timers.take_if(|timers| timers.of != of);
        timers.get_or_insert_with(|| Self {
            of,
            began: Instant::now(),
            addresses_until: Instant::now(),
            idle_since: None,
        })
    }

    fn settle(&mut self, waiting_for: Vec<String>) -> Progress {
        self.idle_since = (self.idle_since.or(Some(Instant::now()))).filter(|_| waiting_for.is_empty());
        match self.idle_since.is_some_and(|since| since.elapsed() >= SETTLING) {
            true => Progress::Done,
            false => Progress::Waiting(waiting_for),
        }
    }
}

/// Returns the warnings about the pods that stay on a node.
pub(crate) fn staying(fates: &[(&Pod, Fate)], node: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    for (pod, fate) in fates {
        if let Fate::Stay(reason) = fate {
            warnings.push(format!("pod {} stays on {node}: {reason}", title(&pod.metadata)));
        }
    }
    warnings
}

impl Maintenance {
    /// Drives operations, and the return from a shutdown, whenever this member is the leader. Never returns.
    pub fn lead(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.agent.learn_host(), self.lead_terms());
        })
    }

    async fn lead_terms(&self) {
        let mut leadership = self.member.watch_leadership();
        loop {
            let term = *leadership.borrow_and_update();
            tokio::select! {
                () = self.lead_term(), if term.is_some() => {}
                Ok(()) = leadership.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn lead_term(&self) {
        let mut timers = None;
        let mut awaited = Awaited::default();
        loop {
            let began = Instant::now();
            let operation = self.tick(&mut timers).await;
            let returns = self.follow_returns(&mut awaited).await;
            match operation.and_then(|is_busy| Ok(is_busy | returns?)) {
                Ok(true) => sleep((began.elapsed() * REST_FACTOR).clamp(TICK, REST_MAX)).await,
                Ok(false) => self.changed.notified().await,
                Err(error) => {
                    tracing::debug!(error = %format!("{error:#}"), "failed to read or store the state of maintenance");
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Returns whether an operation is in progress.
    async fn tick(&self, timers: &mut Option<Timers>) -> Result<bool> {
        let (stored, revision) = self.record.load().await?;
        let Some(stored) = stored.filter(|operation| !operation.is_finished()) else {
            // A restore or a recovery ends an operation without its cleanup.
            for name in self.objects.labelled(REBOOTING).await? {
                self.objects.set_label(&name, REBOOTING, false).await?;
            }
            return Ok(false);
        };
        let timers = Timers::follow(timers, &stored);
        let mut operation = stored.clone();
        if stored.end.is_some() {
            match self.clean_up(&stored).await {
                Err(error) if timers.began.elapsed() < CLEANUP_MAX => return Err(error),
                Err(error) => operation.warn([format!("failed to clean up: {error:#}")]),
                Ok(()) => {}
            }
            operation.current = None;
        } else if self.agent.commands.lock().was_interrupted(stored.id) {
            operation.finish(Outcome::Aborted, "the cluster was shut down");
        } else {
            let progress = Box::pin(self.step(&mut operation, timers)).await;
            let progress = progress.unwrap_or_else(|error| Progress::Waiting(vec![format!("a retry ({error:#})")]));
            self.apply(&mut operation, progress, timers);
        }
        if operation != stored {
            self.record.save(&mut operation, revision).await?;
        }
        Ok(true)
    }

    fn apply(&self, operation: &mut Operation, progress: Progress, timers: &Timers) {
        let current = operation.current.as_ref();
        let subject = current.map_or_else(String::new, |current| format!("{}: ", current.name));
        let failure = match progress {
            Progress::Done => {
                let class = current.and_then(|current| self.class_of(current.id));
                return operation.advance(class == Some(Class::Witness));
            }
            Progress::Waiting(all) => {
                operation.waiting_for = match all.as_slice() {
                    [] => return,
                    [only] => only.clone(),
                    [first, more @ ..] => format!("{first}, and {} more", more.len()),
                };
                if timers.began.elapsed() < Duration::from_secs(operation.timeout_s) {
                    return;
                }
                let waited = human::duration(operation.timeout_s * 1000);
                format!(
                    "{subject}timed out after {waited} waiting for {}",
                    operation.waiting_for
                )
            }
            Progress::Failed(reason) => format!("{subject}{reason}"),
        };
        tracing::warn!(kind = %operation.kind, reason = failure, "stopping the maintenance");
        operation.finish(Outcome::Failed, &failure);
    }

    pub(crate) fn class_of(&self, id: MemberId) -> Option<Class> {
        self.member.membership_view().chain().class(&id)
    }

    async fn step(&self, operation: &mut Operation, timers: &mut Timers) -> Result<Progress> {
        let current = operation.current.clone();
        if let Some(current) = &current {
            if self.class_of(current.id).is_none() {
                return Ok(Progress::Failed("it is no longer a member".to_owned()));
            }
            if current.step == Step::Recover {
                return self.recover(current, operation.force, timers).await;
            }
            if current.step == Step::Reboot {
                return self.reboot_step(operation, current, timers).await;
            }
        }
        if operation.is_stale(self.member.clock().unix_ms()) {
            return Ok(Progress::Failed(STALE.to_owned()));
        }
        let Some(current) = current else {
            return self.begin(operation).await;
        };
        match (current.step, &operation.command) {
            (Step::Command, Some(command)) => {
                let order = Order::Run {
                    id: operation.id,
                    command: command.clone(),
                };
                Ok(self.carry_out(&current, order, "the command to end").await)
            }
            _ => self.drain_step(operation, &current, timers).await,
        }
    }

    async fn carry_out(&self, current: &Current, order: Order, awaited: &str) -> Progress {
        match self.agent.order(current.id, order).await {
            Ok(Ok(true)) => Progress::Done,
            Ok(Err(reason)) => Progress::Failed(reason),
            Ok(Ok(false)) | Err(_) => Progress::Waiting(vec![awaited.to_owned()]),
        }
    }

    /// Returns the thing to wait for before a machine may reboot.
    pub(crate) fn blocker(&self, operation: &Operation, id: MemberId, name: &str) -> Option<String> {
        let view = self.member.membership_view();
        if view.state().rollout().is_some_and(|rollout| rollout.end.is_none()) {
            return Some("the upgrade to end".to_owned());
        }
        let in_transition = view.state().in_flight().is_some();
        plan::blocker(operation, id, &candidates(&self.member), in_transition)
            .or_else(|| (self.obstacle)(name).map(|reason| format!("{name} to be dispensable ({reason})")))
    }

    pub(crate) fn may_vote(&self, id: MemberId) -> bool {
        let hold = self.member.membership_view().state().hold(&id);
        self.class_of(id) == Some(Class::Control) && matches!(hold, None | Some(Hold::Pinned(Role::Voter)))
    }

    pub(crate) fn moves_role(&self, id: MemberId) -> bool {
        plan::moves_role(id, &candidates(&self.member), |other| self.may_vote(other))
    }

    /// Chooses the next machine, and records its state.
    async fn begin(&self, operation: &mut Operation) -> Result<Progress> {
        let view = self.member.membership_view();
        let in_transition = view.state().in_flight().is_some();
        let id = match plan::next(operation, &candidates(&self.member), self.member.id(), in_transition) {
            Next::Begin(id) => id,
            Next::Wait(reason) => return waiting_for(reason),
            Next::HandOver => {
                let handed = self.member.hand_over_leadership(HAND_OVER_MAX).await;
                return waiting_for(handed.map_or_else(
                    |error| format!("another leader ({error})"),
                    |()| "another leader".into(),
                ));
            }
            Next::Complete => {
                operation.finish(Outcome::Completed, "");
                return Ok(Progress::Waiting(Vec::new()));
            }
        };
        let name = member_name(&self.member, &id);
        if let Some(reason) = self.blocker(operation, id, &name) {
            return waiting_for(reason);
        }
        let snapshot = self.objects.snapshot().await?;
        tracing::info!(kind = %operation.kind, member = name, user = operation.by, "draining a member");
        operation.waiting_for.clear();
        operation.current = Some(self.current(operation.kind, id, &snapshot));
        Ok(Progress::Waiting(Vec::new()))
    }

    /// Records the state of a machine that is about to be drained.
    pub(crate) fn current(&self, kind: Kind, id: MemberId, snapshot: &Snapshot) -> Current {
        let name = member_name(&self.member, &id);
        Current {
            step: Step::Drain,
            ready_pods: snapshot.ready_pods(&name),
            was_drained: snapshot.node(&name).is_some_and(is_drained),
            moves_role: kind == Kind::Reboot && self.moves_role(id),
            hold: self.member.membership_view().state().hold(&id),
            boot: None,
            id,
            name,
        }
    }

    async fn set_hold(&self, id: MemberId, hold: Option<Hold>, reason: &str) -> Result<()> {
        if self.member.membership_view().state().hold(&id) != hold {
            self.member.hold(id, hold, reason).await?;
        }
        Ok(())
    }

    async fn drain_step(&self, operation: &mut Operation, current: &Current, timers: &mut Timers) -> Result<Progress> {
        let name = current.name.as_str();
        if current.moves_role {
            let reason = format!("for a reboot that {} asked for", operation.by);
            self.set_hold(current.id, Some(Hold::Drained), &reason).await?;
            if self.member.membership_view().role(&current.id) != Some(Role::Worker) {
                return waiting_for("its vote to move");
            }
        }
        let snapshot = self.objects.snapshot().await?;
        let addresses = snapshot.addresses_of(name);
        if let Some(node) = snapshot.node(name).filter(|node| !is_drained(node)) {
            self.objects.cordon(node).await?;
            if !addresses.is_empty() && snapshot.nodes.iter().filter(|node| !is_drained(node)).count() > 1 {
                match self.agent.order(current.id, Order::Pause(addresses)).await {
                    Ok(Ok(_)) => sleep(IN_FLIGHT).await,
                    Ok(Err(error)) => tracing::info!(error, "failed to pause connections before their address moves"),
                    Err(error) => tracing::info!(%error, "failed to order a pause of connections"),
                }
                timers.addresses_until = Instant::now() + ADDRESS_MOVE;
            }
            self.objects.mark_drained(name).await?;
            return Ok(Progress::Waiting(Vec::new()));
        }
        // An address of a Service with local traffic must not be left without a pod.
        if Instant::now() < timers.addresses_until && !addresses.is_empty() {
            return waiting_for("its virtual IPs to move");
        }
        let fates = snapshot.fates(name);
        let patience = Patience {
            force: operation.force,
            is_overdue: timers.began.elapsed() > OVERDUE,
        };
        let moves = snapshot.moves(name, &fates, &current.ready_pods, patience);
        for (pod, mode) in moves.requests {
            self.objects.replace(pod, Some(mode)).await?;
        }
        for pod in moves.hurried {
            self.objects.hurry(pod).await?;
        }
        let progress = timers.settle(moves.waiting_for);
        if matches!(progress, Progress::Done) {
            operation.warn(staying(&fates, name));
            let kept = |address| format!("the virtual IP {address} stays on {name}: no other member can hold it");
            operation.warn(addresses.iter().map(kept));
        }
        Ok(progress)
    }

    async fn reboot_step(&self, operation: &mut Operation, current: &Current, timers: &mut Timers) -> Result<Progress> {
        let name = current.name.as_str();
        let report = self.agent.report(current.id).await.ok();
        let Some(report) = report.filter(|report| !report.is_rebooting) else {
            return waiting_for("it to come back");
        };
        if current.boot.as_ref().is_some_and(|boot| boot.has_ended(&report.boot)) {
            return Ok(Progress::Done);
        }
        if operation.is_stale(self.member.clock().unix_ms()) {
            return Ok(Progress::Failed(STALE.to_owned()));
        }
        // The drain, the command or an election may have taken long.
        if let Some(reason) = self.blocker(operation, current.id, name) {
            return waiting_for(reason);
        }
        let Some(boot) = &current.boot else {
            if report.is_unsure {
                return waiting_for("its systemd to answer");
            }
            let boot = report.boot;
            if boot.controls_host {
                self.objects.set_label(name, REBOOTING, true).await?;
                let dropped = async {
                    while self.objects.snapshot().await.is_ok_and(|it| it.is_written_to(name)) {
                        sleep(TICK).await;
                    }
                };
                // Otherwise the primaries time out on it.
                let _ = tokio::time::timeout(DROP_MAX, dropped).await;
            } else {
                operation.warn([format!(
                    "{name} restarted only its member, because that is not the host's installed service"
                )]);
            }
            operation.current.iter_mut().for_each(|it| it.boot = Some(boot.clone()));
            timers.began = Instant::now();
            return Ok(Progress::Waiting(Vec::new()));
        };
        Ok(self
            .carry_out(current, Order::Reboot(boot.clone()), "it to come back")
            .await)
    }

    async fn recover(&self, current: &Current, force: bool, timers: &mut Timers) -> Result<Progress> {
        let name = current.name.as_str();
        // Gossip may still describe the process that has ended.
        let is_ready = self.agent.report(current.id).await.is_ok_and(|report| report.is_ready);
        if !is_ready || !(candidates(&self.member).iter()).any(|it| it.id == current.id && it.is_healthy) {
            return Ok(timers.settle(vec!["it to be healthy".to_owned()]));
        }
        let snapshot = self.objects.snapshot().await?;
        self.return_to_service(current, &snapshot).await?;
        let mut awaited = snapshot.unsynced(name);
        if !force || timers.began.elapsed() < OVERDUE {
            awaited.extend(snapshot.unready(&current.ready_pods, !current.was_drained));
        }
        if self.member.membership_view().state().in_flight().is_some() {
            awaited.push("a role change to end".to_owned());
        }
        Ok(timers.settle(awaited))
    }

    async fn return_to_service(&self, current: &Current, snapshot: &Snapshot) -> Result<()> {
        let node = snapshot.node(&current.name);
        if node.is_some_and(|node| has(&node.metadata.labels, REBOOTING)) {
            self.objects.set_label(&current.name, REBOOTING, false).await?;
        }
        if !current.was_drained {
            self.objects.uncordon(&current.name).await?;
        }
        if current.moves_role {
            self.set_hold(current.id, current.hold, "its reboot has ended").await?;
        }
        Ok(())
    }

    /// Undoes the requests of an operation that has stopped early.
    async fn clean_up(&self, operation: &Operation) -> Result<()> {
        let (Some(current), Some(end)) = (&operation.current, &operation.end) else {
            return Ok(());
        };
        self.objects.keep_pods(&current.name).await?;
        self.objects.set_label(&current.name, REBOOTING, false).await?;
        if !plan::is_released(operation.kind, end.outcome, current) {
            return Ok(());
        }
        self.objects.uncordon(&current.name).await?;
        match operation.kind {
            _ if self.class_of(current.id).is_none_or(|class| class == Class::Node) => Ok(()),
            Kind::Drain if current.hold == Some(Hold::Drained) => {
                let view = self.member.membership_view();
                let hold = plan::hold_before_drain(current.id, view.state().blocks().iter().map(|block| &block.event));
                self.set_hold(current.id, hold, "its drain was aborted").await
            }
            Kind::Reboot if current.moves_role => {
                self.set_hold(current.id, current.hold, "its reboot has stopped").await
            }
            _ => Ok(()),
        }
    }
}
