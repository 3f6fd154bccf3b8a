//! Lifecycle procedures (upgrades, lost logs, restores, mistaken recoveries) and their per-machine state.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use engenho_features::{Features, KubernetesVersion};
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::LocalApi;
use engenho_member::{kubernetes, settings};
use parking_lot::Mutex;
use revoada::member::AbsentMembers;
use revoada::{AdminError, Member};
use revoada_core::Role;
use revoada_core::format::{self, Levels};
use sim_check::record::FinalVersion;
use sim_plan::plan::{Action, DiskFate, LogDamage, Plan, Target};

use super::host::{Host, HostCommand};
use super::recorder::Recorder;
use super::runner::World;

/// Timeout of one step of a procedure.
const STEP_MS: u64 = 60_000;

/// Time for which a cluster must stay converged to count as settled.
const SETTLED_MS: u64 = 500;

/// Time between taking a snapshot and the crash that precedes its restore.
const AFTER_BACKUP_MS: u64 = 1_500;

/// Time for which a separately recovered member and the quorum can reach each other.
const MEETING_MS: u64 = 5_000;

/// Per-machine lifecycle state that survives restarts.
pub(crate) struct State {
    has_old_binary: AtomicBool,
    /// True if the plan raises the Kubernetes version. Other plans gossip no versions.
    upgrades_kubernetes: bool,
    /// True if the machine must recover, or has recovered, as a separate cluster.
    is_separate: AtomicBool,
    has_recovered: AtomicBool,
    /// Epoch and contents of the saved snapshot.
    backup: Mutex<Option<(u64, Vec<u8>)>>,
}

impl State {
    pub(crate) fn new(machine: u16, plan: &Plan) -> Self {
        let upgrade = Action::Upgrade { machine };
        Self {
            has_old_binary: AtomicBool::new(plan.steps.iter().any(|step| step.action == upgrade)),
            upgrades_kubernetes: plan
                .steps
                .iter()
                .any(|step| matches!(step.action, Action::UpgradeKubernetes { .. })),
            is_separate: AtomicBool::new(false),
            has_recovered: AtomicBool::new(false),
            backup: Mutex::default(),
        }
    }

    /// Installs the new binary, which takes effect at the next start.
    pub(crate) fn upgrade(&self) {
        self.has_old_binary.store(false, Ordering::Relaxed);
    }

    /// Returns the format levels of the installed binary.
    pub(crate) fn levels(&self) -> Levels {
        match self.has_old_binary.load(Ordering::Relaxed) {
            true => Levels {
                max: format::BASE,
                ..format::SUPPORTED
            },
            false => format::SUPPORTED,
        }
    }

    /// Returns the installed binary's announcement.
    pub(crate) fn announcement(&self) -> NodeAnnouncement {
        let has_versions = self.upgrades_kubernetes && !self.has_old_binary.load(Ordering::Relaxed);
        NodeAnnouncement {
            kubernetes: has_versions.then(|| kubernetes::report(Features::UNRECORDED.version().minor())),
            ..NodeAnnouncement::default()
        }
    }

    pub(crate) fn is_separate(&self) -> bool {
        self.is_separate.load(Ordering::Relaxed)
    }
}

/// Saves a snapshot of the member's state in `host`.
pub(crate) async fn back_up(host: &Host, member: &Member) -> anyhow::Result<()> {
    let (mut image, _) = member.export_state().await.context("the member has no replica")?;
    let mut saved = Vec::new();
    image.export(&mut saved)?;
    *host.lifecycle.backup.lock() = Some((image.membership_view()?.version().epoch, saved));
    Ok(())
}

/// Raises the format level to the base. A simulated cluster stays at the first level until a step needs more.
pub(crate) async fn reach_base_level(member: &Member) -> Result<u32, AdminError> {
    member
        .raise_level_to(format::BASE, AbsentMembers::TrustLastHeartbeat)
        .await
}

/// Raises the Kubernetes version to the newest, and records the acknowledgement.
pub(crate) async fn upgrade_kubernetes(recorder: &Recorder, member: &Member) -> anyhow::Result<()> {
    let newest = *KubernetesVersion::SERVED.last().context("no version is served")?;
    reach_base_level(member).await?;
    kubernetes::raise(member, newest, "told to".to_owned()).await?;
    recorder.add(|record| record.upgraded_to = Some(newest.minor()));
    Ok(())
}

/// Records the member's Kubernetes version at the end of the run, and the one that the plan must reach.
pub(crate) fn record_version(host: &Host, recorder: &Recorder, member: &Member, local: &LocalApi) {
    let end = FinalVersion {
        at: recorder.stamp(),
        recorded: settings::minor_version(&member.membership_view()),
        served: local.minor_version(),
    };
    recorder.add(|record| {
        if host.lifecycle.upgrades_kubernetes {
            record.planned_version = KubernetesVersion::SERVED.last().map(|newest| newest.minor());
        }
        record.final_versions.insert(host.number, end);
    });
}

/// Runs a forced recovery and stays on the mesh. The member serves no clients.
pub(crate) async fn run_separate(host: &Host, member: &Member) -> Infallible {
    while member.recover(true).await.is_err() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    host.lifecycle.has_recovered.store(true, Ordering::Relaxed);
    std::future::pending().await
}

impl World<'_> {
    /// Executes one step of the plan. Procedures advance simulated time.
    pub(super) fn execute_step(&mut self, action: &Action) -> anyhow::Result<()> {
        let was_played = match action {
            Action::Settle => self.settle(action)?,
            Action::RecoverAlone { machine } => self.recover_alone(action, *machine)?,
            Action::Restore { target } => self.restore(action, *target)?,
            _ => {
                self.act(action);
                true
            }
        };
        if !was_played {
            self.note(self.now_ms(), "no-target", format!("{action} (no target)"), Vec::new());
        }
        Ok(())
    }

    fn note_action(&self, action: &Action, machines: Vec<u16>) {
        self.note(self.now_ms(), action.kind(), action.to_string(), machines);
    }

    /// Steps the simulation until `is_done` returns true. Returns false on timeout, and leaves reporting the hang to
    /// the invariants.
    fn wait_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) -> anyhow::Result<bool> {
        let deadline = self.now_ms() + STEP_MS;
        while self.now_ms() < deadline {
            if is_done(self) {
                return Ok(true);
            }
            self.step()?;
        }
        Ok(false)
    }

    fn is_settled(&self) -> bool {
        self.is_converged() && self.joining.is_empty() && self.deferred.is_empty()
    }

    fn settle(&mut self, action: &Action) -> anyhow::Result<bool> {
        let started = self.end_faults();
        self.note_action(action, started);
        let mut unsettled_ms = self.now_ms();
        self.wait_until(|world| {
            let now = world.now_ms();
            if now.is_multiple_of(1_000) {
                world.start_all();
            }
            if !world.is_settled() {
                unsettled_ms = now;
            }
            now >= unsettled_ms + SETTLED_MS
        })
    }

    /// Returns true if the voters other than `machine` are a majority and no voter is being rebuilt.
    fn can_spare(&self, machine: u16) -> bool {
        let voters = self.with_role(&[Role::Voter, Role::Witness]);
        let is_intact = voters.iter().all(|voter| !self.status(*voter).rebuilding);
        is_intact && (voters.len() >= 3 || !voters.contains(&machine))
    }

    fn is_replica(&self, machine: u16) -> bool {
        self.is_running(machine) && self.status(machine).role.is_some_and(Role::is_replica)
    }

    pub(super) fn lose_log(&mut self, target: Target, damage: LogDamage) -> Option<Vec<u16>> {
        let machine = self.resolve(target)?;
        if !self.is_replica(machine) || !self.can_spare(machine) {
            return None;
        }
        self.crash(machine, DiskFate::Kept);
        self.hosts[usize::from(machine)].disk.damage_logs(damage);
        Some(vec![machine])
    }

    fn recover_alone(&mut self, action: &Action, machine: u16) -> anyhow::Result<bool> {
        let host = Arc::clone(&self.hosts[usize::from(machine)]);
        // From format level 3 on a witness cannot recover.
        let may_recover = !host.plan.witness
            || !self
                .plan
                .steps
                .iter()
                .any(|step| matches!(step.action, Action::Finalize { .. }));
        let is_possible = self.wait_until(|world| world.is_settled())?
            && may_recover
            && self.is_replica(machine)
            && self.can_spare(machine);
        let Some(member) = self.status(machine).member.filter(|_| is_possible) else {
            return Ok(false);
        };
        self.crash(machine, DiskFate::Kept);
        self.note_action(action, vec![machine]);
        for other in (0..self.hosts.len() as u16).filter(|other| *other != machine) {
            self.hold(machine, other);
        }
        host.lifecycle.is_separate.store(true, Ordering::Relaxed);
        host.expelled.store(true, Ordering::Relaxed);
        (*host.gone.lock(), host.status.lock().ended) = (true, true);
        // The other members and the record treat the machine as down.
        self.sim.bounce(host.name());
        let has_recovered = self.wait_until(|_| host.lifecycle.has_recovered.load(Ordering::Relaxed))?;
        anyhow::ensure!(has_recovered, "timed out waiting for m{machine} to recover");
        self.heal();
        self.until(self.now_ms() + MEETING_MS)?;
        self.crash(machine, DiskFate::Kept);
        self.note_action(
            &Action::Expel {
                target: Target::Machine(machine),
            },
            vec![machine],
        );
        self.wait_until(|world| {
            if world.now_ms().is_multiple_of(1_000) {
                world.send_to_any(HostCommand::Expel(member));
            }
            !world.is_admitted(member)
        })?;
        Ok(true)
    }

    fn restore(&mut self, action: &Action, target: Target) -> anyhow::Result<bool> {
        let is_settled = self.wait_until(|world| world.is_settled())?;
        let saver = self
            .resolve(target)
            .filter(|machine| is_settled && self.is_replica(*machine));
        let Some((machine, Some(member))) = saver.map(|machine| (machine, self.status(machine).member)) else {
            return Ok(false);
        };
        let host = Arc::clone(&self.hosts[usize::from(machine)]);
        // If another member is the only voter, it would have a quorum and reject the restore.
        let voters = self.with_role(&[Role::Voter, Role::Witness]);
        if host.plan.witness || (voters.len() == 1 && voters != [machine]) {
            return Ok(false);
        }
        host.send(HostCommand::Backup);
        self.wait_until(|_| host.lifecycle.backup.lock().is_some())?;
        self.until(self.now_ms() + AFTER_BACKUP_MS)?;
        let (epoch, saved) = host.lifecycle.backup.lock().take().context("no snapshot was saved")?;
        let mut members: Vec<u16> = (0..self.hosts.len() as u16).collect();
        members.retain(|other| self.is_running(*other) && self.status(*other).member.is_some());
        let (targets, disk) = (members.iter().copied().map(Target::Machine).collect(), DiskFate::Kept);
        self.act(&Action::CrashMany { targets, disk });
        host.disk.replace();
        revoada::backup::import(
            host.disk.current().arc(),
            &host.member_dir(),
            member,
            epoch,
            &mut &saved[..],
        )?;
        self.note_action(action, vec![machine]);
        members.sort_by_key(|other| *other != machine);
        for other in members {
            self.start(other);
            self.wait_until(|world| world.status(other).epoch > epoch)?;
        }
        Ok(true)
    }
}
