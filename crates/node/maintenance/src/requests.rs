//! The admin calls of drains and reboots. Any member passes them to the leader, which plans and stores the operation.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use engenho_admin::{Handlers, caller};
use engenho_apimachinery::maintenance::{REBOOTING, SHUT_DOWN};
use engenho_member::api::member_name;
use engenho_upgrade::members::candidates;
use foundation::failure::{Failure, FailureKind, refused as refusal};
use foundation::finding::Finding;
use revoada::calls::{CallTable, Callers, Deferred, Incoming, Json};
use revoada::mesh_call;
use revoada_core::chain::AccessChange;
use revoada_core::{Class, MemberId, format};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::api::{
    Abort, Drain, GetOperation, Kind, Machine, MachinePlan, Operation, Options, Outcome, Reboot, RebootWithCommand,
    Release, Released, Started, Step, TIMEOUT_S_MAX,
};
use crate::pods::plan::Fate;
use crate::pods::{Snapshot, title};
use crate::rollout::staying;
use crate::{Maintenance, failed, failure, refused};

/// Time for an election, or for gossip to report a member that has just started.
const PATIENCE: Duration = Duration::from_secs(8);
const RETRY: Duration = Duration::from_millis(200);
const CALL_DEADLINE: Duration = Duration::from_secs(60);
/// Time for which `engenho status` shows a failed operation that nobody has acted on.
const FAILURE_SHOWN_MS: u64 = 7 * 24 * 3600 * 1000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Start {
    kind: Kind,
    /// `None` for all members.
    member: Option<MemberId>,
    command: Option<String>,
    options: Options,
    by: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    Start(Start),
    Get,
    /// Without a kind, any operation is aborted, and there need not be one.
    Abort {
        kind: Option<Kind>,
        reason: String,
    },
    Release(MemberId),
}

mesh_call!(Request as Json<65536> => Result<Value, Failure> as Json, "maintenance", Callers::All);

pub(crate) fn register(handlers: &mut Handlers<Maintenance>) {
    handlers.add(Maintenance::drain);
    handlers.add(Maintenance::release);
    handlers.add(Maintenance::reboot);
    handlers.add(Maintenance::reboot_with_command);
    handlers.add(Maintenance::operation);
    handlers.add(Maintenance::abort);
}

pub(crate) fn register_calls(table: &mut CallTable, service: &Deferred<Maintenance>) {
    table.add_deferred(service, answer);
}

async fn answer(service: Arc<Maintenance>, from: Incoming, request: Request) -> Result<Result<Value, Failure>, String> {
    Ok(service.serve(from.peer, request).await)
}

/// The calls, on any member.
impl Maintenance {
    pub(crate) fn require_control(&self) -> Result<(), Failure> {
        self.member
            .require_control()
            .map_err(|error| refused(error.to_string()))
    }

    fn find(&self, member: &str) -> Result<MemberId, Failure> {
        (self.member.find(member)).map_err(|error| failure(FailureKind::Usage, error.to_string()))
    }

    fn names(&self, ids: &[MemberId]) -> Vec<String> {
        ids.iter().map(|id| member_name(&self.member, id)).collect()
    }

    /// Returns the members that are known to run a release without maintenance.
    pub(crate) fn outdated(&self) -> Vec<MemberId> {
        let states = self.member.watch_peer_states().borrow().clone();
        let mut members = Vec::from_iter(self.member.membership_view().members());
        members.retain(|id| {
            let levels = states.get(id).map(|state| state.heartbeat.levels);
            levels.is_some_and(format::Levels::predates_custody)
        });
        members
    }

    /// Returns those of them that can become the leader.
    pub(crate) fn outdated_leaders(&self) -> Vec<MemberId> {
        let mut members = self.outdated();
        members.retain(|id| self.class_of(*id) == Some(Class::Control));
        members
    }

    /// Sends a request to the leader. Each can be repeated.
    async fn ask<T: DeserializeOwned>(&self, request: Request) -> Result<T, Failure> {
        let deadline = Instant::now() + PATIENCE;
        let me = self.member.id();
        loop {
            let no_leader = || {
                let message = "the cluster has no leader: see `engenho status`";
                Err(failure(FailureKind::NoQuorum, message))
            };
            let reply = match self.member.status().leader {
                Some(leader) if leader == me => self.serve(me, request.clone()).await,
                Some(leader) => {
                    (self.member.request(leader, &request, CALL_DEADLINE).await).unwrap_or_else(|_| no_leader())
                }
                None => no_leader(),
            };
            match reply {
                Ok(value) => return serde_json::from_value(value).map_err(|error| failed(error.into())),
                Err(error) if matches!(error.kind, FailureKind::Refused | FailureKind::Usage) => return Err(error),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => sleep(RETRY).await,
            }
        }
    }

    async fn start(
        &self,
        kind: Kind,
        member: Option<MemberId>,
        command: Option<String>,
        options: Options,
    ) -> Result<Started, Failure> {
        let by = format!("{} at {}", caller(), member_name(&self.member, &self.member.id()));
        self.ask(Request::Start(Start {
            kind,
            member,
            command,
            options,
            by,
        }))
        .await
    }

    async fn drain(&self, Drain { member, options }: Drain) -> Result<Started, Failure> {
        let id = member.map_or(Ok(self.member.id()), |member| self.find(&member))?;
        if id != self.member.id() {
            self.require_control()?;
        }
        let outdated = self.names(&self.outdated_leaders());
        if !outdated.is_empty() {
            return Ok(Started {
                outdated,
                ..Started::default()
            });
        }
        self.start(Kind::Drain, Some(id), None, options).await
    }

    async fn reboot(&self, request: Reboot) -> Result<Started, Failure> {
        self.start_reboot(request, None).await
    }

    async fn reboot_with_command(&self, request: RebootWithCommand) -> Result<Started, Failure> {
        self.start_reboot(request.reboot, Some(request.command)).await
    }

    async fn start_reboot(&self, request: Reboot, command: Option<String>) -> Result<Started, Failure> {
        self.require_control()?;
        let member = request.member.map(|member| self.find(&member)).transpose()?;
        let mut outdated = self.outdated();
        outdated.retain(|id| member.is_none_or(|it| it == *id) || self.class_of(*id) == Some(Class::Control));
        if !outdated.is_empty() {
            let names = self.names(&outdated).join(", ");
            return Err(refused(format!(
                "a reboot needs this release on {names}: finish `engenho upgrade` first"
            )));
        }
        self.start(Kind::Reboot, member, command, request.options).await
    }

    async fn release(&self, request: Release) -> Result<Released, Failure> {
        self.require_control()?;
        let id = self.find(&request.member)?;
        // An older leader does not know the request.
        if !self.outdated_leaders().is_empty() {
            return self.release_node(id).await.map_err(failed);
        }
        self.ask(Request::Release(id)).await
    }

    async fn operation(&self, _: GetOperation) -> Result<Option<Operation>, Failure> {
        self.ask(Request::Get).await
    }

    async fn abort(&self, Abort(kind): Abort) -> Result<Operation, Failure> {
        self.require_control()?;
        let kind = Some(kind);
        let reason = format!("{} aborted it", caller());
        self.ask(Request::Abort { kind, reason }).await
    }

    /// Also makes the leader notice the labels of the shutdown.
    pub(crate) async fn abort_for_shutdown(&self) -> Result<Option<Operation>, Failure> {
        let reason = format!("{} shut the cluster down", caller());
        self.ask(Request::Abort { kind: None, reason }).await
    }

    /// Returns the operation that is in progress, as far as the local replica knows.
    pub fn running(&self) -> Option<Operation> {
        self.record.last_known().0.filter(|operation| !operation.is_finished())
    }

    /// Returns the finding about an operation that is in progress or has failed.
    pub fn findings(&self) -> Vec<Finding> {
        let Some(operation) = self.record.last_known().0 else {
            return Vec::new();
        };
        let Operation { kind, by, .. } = &operation;
        let age_ms = self.member.clock().unix_ms().saturating_sub(operation.updated_ms);
        let finding = match &operation.end {
            None => Finding::notice(
                "MaintenanceRunning",
                format!("a {kind} that {by} started is in progress"),
                format!("follow it with `engenho {kind} --watch`"),
            ),
            Some(end) if end.outcome == Outcome::Failed && !end.is_dismissed && age_ms < FAILURE_SHOWN_MS => {
                Finding::warning(
                    "MaintenanceFailed",
                    format!("a {kind} that {by} started has failed"),
                    format!("`engenho {kind} --watch` shows why, and `engenho {kind} --abort` dismisses this"),
                )
            }
            Some(_) => return Vec::new(),
        };
        // `engenho_survival::reboot` excuses the absence of the machine that this subject names.
        let is_away = |step| operation.end.is_none() && matches!(step, Step::Reboot | Step::Recover);
        match operation.current.as_ref().filter(|current| is_away(current.step)) {
            Some(current) if *kind == Kind::Reboot => vec![finding.about_member(&current.name)],
            _ => vec![finding.about_cluster()],
        }
    }
}

/// The leader's side.
impl Maintenance {
    async fn serve(&self, peer: MemberId, request: Request) -> Result<Value, Failure> {
        if self.member.watch_leadership().borrow().is_none() {
            return Err(failure(FailureKind::NoQuorum, "the leader has just changed: try again"));
        }
        let is_control = self.class_of(peer) == Some(Class::Control);
        // Any member may drain itself, which it does before it leaves.
        let is_own_drain = |start: &Start| {
            start.kind == Kind::Drain && start.member == Some(peer) && start.command.is_none() && !start.options.force
        };
        let reply = match request {
            Request::Get => self.record.load().await.map(|(operation, _)| {
                let is_own =
                    |it: &Operation| it.kind == Kind::Drain && it.machines.iter().any(|machine| machine.id == peer);
                json!(operation.filter(|it| is_control || is_own(it)))
            }),
            Request::Start(start) if is_control || is_own_drain(&start) => {
                Box::pin(self.plan_and_store(start)).await.map(|it| json!(it))
            }
            Request::Abort { kind, reason } if is_control => self.end(kind, &reason).await.map(|it| json!(it)),
            Request::Release(id) if is_control => self.release_on_leader(id).await.map(|it| json!(it)),
            _ => return Err(refused("only a control member may do that: run the command on one")),
        };
        self.changed.notify_one();
        reply.map_err(failed)
    }

    async fn plan_and_store(&self, start: Start) -> Result<Started> {
        check(&start)?;
        let (latest, revision) = self.record.load().await?;
        let mut members = candidates(&self.member);
        members.retain(|member| start.member.is_none_or(|id| id == member.id));
        members.sort_by_key(|member| member.order(self.member.id()));
        let now_ms = self.member.clock().unix_ms();
        let machine = |id: MemberId| Machine {
            id,
            name: member_name(&self.member, &id),
            is_done: false,
        };
        let mut operation = Operation {
            id: latest.as_ref().map_or(now_ms, |latest| now_ms.max(latest.id + 1)),
            epoch: self.member.membership_view().version().epoch,
            kind: start.kind,
            by: start.by,
            command: start.command,
            force: start.options.force,
            timeout_s: start.options.timeout_s,
            machines: members.iter().map(|member| machine(member.id)).collect(),
            current: None,
            waiting_for: String::new(),
            warnings: Vec::new(),
            end: None,
            updated_ms: now_ms,
        };
        let snapshot = self.objects.snapshot().await?;
        let mut started = Started::default();
        let mut has_work = start.kind == Kind::Reboot;
        for machine in &operation.machines {
            let (plan, moves) = self.preview(&operation, machine, &snapshot).await;
            started.plan.push(plan);
            has_work |= moves;
        }
        if let Some(running) = latest.filter(|latest| !latest.is_finished()) {
            let overlaps = |one: &Machine| operation.machines.iter().any(|other| other.id == one.id);
            let is_same = (running.kind, &running.command, running.force, running.machines.len())
                == (
                    operation.kind,
                    &operation.command,
                    operation.force,
                    operation.machines.len(),
                );
            if is_same && running.end.is_none() && running.machines.iter().all(overlaps) {
                started.operation = Some(running).filter(|_| !start.options.dry_run);
                return Ok(started);
            }
            if has_work || running.machines.iter().any(overlaps) {
                let kind = running.kind;
                return Err(refusal(format!(
                    "a {kind} is in progress: follow it with `engenho {kind} --watch`, or stop it with --abort"
                )));
            }
        }
        if start.kind == Kind::Reboot {
            self.check_reboot(&operation).await?;
        }
        if start.options.dry_run {
            let voters = Vec::from_iter(candidates(&self.member).into_iter().filter(|it| self.may_vote(it.id)));
            if let (Kind::Drain, [only]) = (start.kind, &voters[..])
                && start.member == Some(only.id)
            {
                return Err(refusal(format!(
                    "no other member could vote in place of {0}: add a control member, or use `engenho reboot {0}`",
                    only.name
                )));
            }
            return Ok(started);
        }
        if !has_work && let [machine] = &operation.machines[..] {
            let Some(node) = snapshot.node(&machine.name) else {
                return Ok(started);
            };
            self.objects.cordon(node).await?;
            self.objects.mark_drained(&machine.name).await?;
            // A pod may have arrived before the cordon.
            if !self
                .preview(&operation, machine, &self.objects.snapshot().await?)
                .await
                .1
            {
                return Ok(started);
            }
        }
        if let Some(command) = operation.command.clone() {
            let on = start
                .member
                .map_or("every member".to_owned(), |id| member_name(&self.member, &id));
            let reason = format!("to run on {on} before a reboot, asked for by {}", operation.by);
            self.member
                .change_access(AccessChange::Command { command }, &reason)
                .await?;
        }
        if let (Kind::Drain, [machine]) = (start.kind, &operation.machines[..]) {
            operation.current = Some(self.current(Kind::Drain, machine.id, &snapshot));
        }
        self.record.save(&mut operation, revision).await?;
        started.operation = Some(operation);
        Ok(started)
    }

    /// Refuses a reboot that would wait from its start, or stop halfway for a reason that is known now.
    async fn check_reboot(&self, operation: &Operation) -> Result<()> {
        if operation.command.is_some() && !format::has_custody(self.member.level()) {
            return Err(refusal(format!(
                "the chain records commands from format level {}: run `engenho upgrade finalize`",
                format::CUSTODY
            )));
        }
        let deadline = Instant::now() + PATIENCE;
        loop {
            let mut machines = operation.machines.iter();
            let Some(reason) = machines.find_map(|machine| self.blocker(operation, machine.id, &machine.name)) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                return Err(refusal(format!(
                    "a reboot must wait for {reason}: see `engenho status`"
                )));
            }
            sleep(RETRY).await;
        }
    }

    async fn is_down(&self, id: MemberId) -> bool {
        let is_alive = || {
            let states = self.member.watch_peer_states().borrow().clone();
            states.get(&id).is_some_and(|state| state.liveness.is_alive())
        };
        if !is_alive() {
            self.member.wait_for_failure_detector().await;
        }
        !is_alive()
    }

    /// Returns the plan of one machine, and whether anything has to move.
    async fn preview(&self, operation: &Operation, machine: &Machine, snapshot: &Snapshot) -> (MachinePlan, bool) {
        let name = machine.name.as_str();
        let mut plan = MachinePlan {
            name: name.to_owned(),
            ..MachinePlan::default()
        };
        if operation.kind == Kind::Drain && self.is_down(machine.id).await {
            (plan.warnings).push(format!("{name} is down, so its pods are left to failover"));
            return (plan, false);
        }
        let addresses = snapshot.addresses_of(name);
        (plan.actions).extend(addresses.iter().map(|address| format!("move the virtual IP {address}")));
        let fates = snapshot.fates(name);
        for (pod, fate) in &fates {
            let title = title(&pod.metadata);
            let action = match fate {
                Fate::Surge => format!("start a replacement of pod {title}, and then stop it"),
                Fate::Evict => format!("stop pod {title}, and then start it on another node"),
                Fate::Together => format!("stop pod {title} with the other pods of its claim, and move them"),
                Fate::Park => format!("stop pod {title} until {name} is back; its other replicas serve"),
                Fate::Resident | Fate::Stay(_) => continue,
            };
            plan.actions.push(action);
            if matches!(fate, Fate::Evict | Fate::Park)
                && !operation.force
                && let Some(budget) = snapshot.blocking_budget(pod)
            {
                plan.warnings.push(format!(
                    "the PodDisruptionBudget {budget} allows no eviction of pod {title} now; --force ignores it"
                ));
            }
        }
        let lingering = snapshot.lingering(name, &fates);
        (plan.actions).extend(lingering.iter().map(|what| format!("wait for {what}")));
        let has_work = !plan.actions.is_empty();
        plan.warnings.extend(staying(&fates, name));
        if operation.kind == Kind::Drain {
            return (plan, has_work);
        }
        if self.moves_role(machine.id) {
            plan.actions.insert(0, "move its vote to another member".to_owned());
        }
        match (&operation.command, self.class_of(machine.id)) {
            (Some(_), Some(Class::Witness)) => plan
                .warnings
                .push(format!("{name} is a witness, which runs no command")),
            (Some(command), _) => plan.actions.push(format!("run {command:?}")),
            (None, _) => {}
        }
        let action = match self.agent.report(machine.id).await {
            Ok(report) if !report.boot.controls_host => "restart only the member, which is not the installed service",
            _ => "reboot the host",
        };
        plan.actions.push(action.to_owned());
        (plan, has_work)
    }

    /// Aborts the operation in progress, or dismisses the failure of the last one.
    async fn end(&self, kind: Option<Kind>, reason: &str) -> Result<Option<Operation>> {
        let (latest, revision) = self.record.load().await?;
        let latest = latest.filter(|latest| kind.is_none_or(|kind| kind == latest.kind));
        let is_open = |it: &Operation| {
            let end = it.end.as_ref();
            end.is_none_or(|end| kind.is_some() && end.outcome == Outcome::Failed && !end.is_dismissed)
        };
        let Some(mut operation) = latest.filter(is_open) else {
            return kind.map_or(Ok(None), |kind| Err(refusal(format!("no {kind} is in progress"))));
        };
        match &mut operation.end {
            Some(end) => end.is_dismissed = true,
            None => operation.finish(Outcome::Aborted, reason),
        }
        self.record.save(&mut operation, revision).await?;
        Ok(Some(operation))
    }

    async fn release_on_leader(&self, id: MemberId) -> Result<Released> {
        let (latest, _) = self.record.load().await?;
        if let Some(operation) = latest.filter(|it| it.machines.iter().any(|it| it.id == id && !it.is_done)) {
            let kind = operation.kind;
            match &operation.end {
                None if kind == Kind::Drain || operation.current.as_ref().is_some_and(|it| it.id == id) => {
                    let message = format!("a {kind} of it is in progress: stop that with `engenho {kind} --abort`");
                    return Err(refusal(message));
                }
                Some(end) if end.outcome == Outcome::Failed && !end.is_dismissed => {
                    self.end(Some(kind), "").await?;
                }
                _ => {}
            }
        }
        self.release_node(id).await
    }

    /// Uncordons a member's Node, and stops waiting for it after a shutdown.
    async fn release_node(&self, id: MemberId) -> Result<Released> {
        let name = member_name(&self.member, &id);
        let is_awaited = self.objects.labelled(SHUT_DOWN).await?.contains(&name);
        if is_awaited {
            self.objects.set_label(&name, SHUT_DOWN, false).await?;
        }
        if self.objects.labelled(REBOOTING).await?.contains(&name) {
            self.objects.set_label(&name, REBOOTING, false).await?;
        }
        let was_drained = self.objects.uncordon(&name).await?;
        if was_drained {
            self.objects.keep_pods(&name).await?;
        }
        Ok(Released {
            was_drained: was_drained || is_awaited,
            is_node: self.class_of(id) == Some(Class::Node),
        })
    }
}

fn check(start: &Start) -> Result<(), Failure> {
    let bytes_max = AccessChange::COMMAND_BYTES_MAX;
    let message = match &start.command {
        _ if !(1..=TIMEOUT_S_MAX).contains(&start.options.timeout_s) => {
            "invalid timeout: choose between 1 s and a day".to_owned()
        }
        _ if start.by.len() > 512 => "the name of the user is too long".to_owned(),
        Some(command) if command.trim().is_empty() || command.contains('\0') || command.len() > bytes_max => {
            format!("invalid command: give a shell command of at most {bytes_max} bytes")
        }
        _ => return Ok(()),
    };
    Err(failure(FailureKind::Usage, message))
}
