//! Upgrades, lost logs, restores and mistaken recoveries: what the operator does, and what the machines keep for it.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::Role;
use revoada_core::format::{self, Levels};
use sim_plan::plan::{Action, DiskFate, LogDamage, Plan, Target};

use super::host::{Cell, Order};
use super::runner::World;

/// Longest wait for one step of a procedure.
const STEP_MS: u64 = 60_000;

/// A cluster has settled when it has been whole for this long.
const SETTLED_MS: u64 = 500;

/// Time from a snapshot to the crash before its restore.
const AFTER_BACKUP_MS: u64 = 1_500;

/// Time for which a recovered member and the quorum can reach each other.
const MEETING_MS: u64 = 5_000;

/// A machine's part in these events.
pub struct State {
    has_old_binary: AtomicBool,
    /// It is to recover alone, or has.
    is_separate: AtomicBool,
    has_recovered: AtomicBool,
    /// Its saved state, and the epoch of that.
    backup: Mutex<Option<(u64, Vec<u8>)>>,
}

impl State {
    pub fn new(machine: u16, plan: &Plan) -> Self {
        let upgrade = Action::Upgrade { machine };
        Self {
            has_old_binary: AtomicBool::new(plan.steps.iter().any(|step| step.action == upgrade)),
            is_separate: AtomicBool::new(false),
            has_recovered: AtomicBool::new(false),
            backup: Mutex::default(),
        }
    }

    /// Installs the new binary, for the next start.
    pub fn upgrade(&self) {
        self.has_old_binary.store(false, Ordering::Relaxed);
    }

    /// Returns the format levels of the installed binary.
    pub fn levels(&self) -> Levels {
        match self.has_old_binary.load(Ordering::Relaxed) {
            true => Levels::default(),
            false => format::SUPPORTED,
        }
    }

    pub fn is_separate(&self) -> bool {
        self.is_separate.load(Ordering::Relaxed)
    }
}

/// Saves the member's state in its cell.
pub async fn back_up(cell: &Cell, member: &Member) -> anyhow::Result<()> {
    let (mut image, _) = member.export_state().await.context("it has no replica")?;
    let mut saved = Vec::new();
    image.export(&mut saved)?;
    *cell.lifecycle.backup.lock() = Some((image.known()?.version().epoch, saved));
    Ok(())
}

/// Recovers, and stays on the mesh. No client reaches this member.
pub async fn run_separate(cell: &Cell, member: &Member) -> Infallible {
    while member.recover(true).await.is_err() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    cell.lifecycle.has_recovered.store(true, Ordering::Relaxed);
    std::future::pending().await
}

impl World<'_> {
    /// Carries out one step of the plan. Procedures take simulated time.
    pub(super) fn carry_out(&mut self, action: &Action) -> anyhow::Result<()> {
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
            self.note(
                self.now_ms(),
                "nobody there",
                format!("{action} (nobody there)"),
                Vec::new(),
            );
        }
        Ok(())
    }

    fn note_action(&self, action: &Action, machines: Vec<u16>) {
        self.note(self.now_ms(), action.kind(), action.to_string(), machines);
    }

    /// Runs the world until `is_done`, and returns false if that takes too long. What hangs is for the invariants to find.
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
        self.is_whole() && self.joining.is_empty() && self.later.is_empty()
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

    /// Returns whether the voters other than `machine` are a majority, and none of them is being rebuilt.
    fn can_spare(&self, machine: u16) -> bool {
        let voters = self.with_role(&[Role::Voter, Role::Witness]);
        let is_intact = voters.iter().all(|voter| !self.view(*voter).rebuilding);
        is_intact && (voters.len() >= 3 || !voters.contains(&machine))
    }

    fn is_replica(&self, machine: u16) -> bool {
        self.is_running(machine) && self.view(machine).role.is_some_and(Role::is_replica)
    }

    pub(super) fn lose_log(&mut self, target: Target, damage: LogDamage) -> Option<Vec<u16>> {
        let machine = self.resolve(target)?;
        if !self.is_replica(machine) || !self.can_spare(machine) {
            return None;
        }
        self.crash(machine, DiskFate::Kept);
        self.cells[usize::from(machine)].disk.damage_logs(damage);
        Some(vec![machine])
    }

    fn recover_alone(&mut self, action: &Action, machine: u16) -> anyhow::Result<bool> {
        let cell = Arc::clone(&self.cells[usize::from(machine)]);
        // From format level 3 on a witness cannot recover.
        let may_recover = !cell.plan.witness
            || !self
                .plan
                .steps
                .iter()
                .any(|step| matches!(step.action, Action::Finalize { .. }));
        let is_possible = self.wait_until(|world| world.is_settled())?
            && may_recover
            && self.is_replica(machine)
            && self.can_spare(machine);
        let Some(member) = self.view(machine).member.filter(|_| is_possible) else {
            return Ok(false);
        };
        self.crash(machine, DiskFate::Kept);
        self.note_action(action, vec![machine]);
        for other in (0..self.cells.len() as u16).filter(|other| *other != machine) {
            self.hold(machine, other);
        }
        cell.lifecycle.is_separate.store(true, Ordering::Relaxed);
        cell.expelled.store(true, Ordering::Relaxed);
        (*cell.gone.lock(), cell.view.lock().ended) = (true, true);
        // To the others and to the record it stays down.
        self.sim.bounce(cell.name());
        let has_recovered = self.wait_until(|_| cell.lifecycle.has_recovered.load(Ordering::Relaxed))?;
        anyhow::ensure!(has_recovered, "m{machine} never recovered");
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
                world.order_someone(Order::Expel(member));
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
        let Some((machine, Some(member))) = saver.map(|machine| (machine, self.view(machine).member)) else {
            return Ok(false);
        };
        let cell = Arc::clone(&self.cells[usize::from(machine)]);
        // Another member that is the only voter would have a quorum, and refuse.
        let voters = self.with_role(&[Role::Voter, Role::Witness]);
        if cell.plan.witness || (voters.len() == 1 && voters != [machine]) {
            return Ok(false);
        }
        cell.order(Order::Backup);
        self.wait_until(|_| cell.lifecycle.backup.lock().is_some())?;
        self.until(self.now_ms() + AFTER_BACKUP_MS)?;
        let (epoch, saved) = cell.lifecycle.backup.lock().take().context("no snapshot was saved")?;
        let mut members: Vec<u16> = (0..self.cells.len() as u16).collect();
        members.retain(|other| self.is_running(*other) && self.view(*other).member.is_some());
        let (targets, disk) = (members.iter().copied().map(Target::Machine).collect(), DiskFate::Kept);
        self.act(&Action::CrashMany { targets, disk });
        cell.disk.replace();
        revoada::backup::import(
            cell.disk.current().arc(),
            &cell.member_dir(),
            member,
            epoch,
            &mut &saved[..],
        )?;
        self.note_action(action, vec![machine]);
        members.sort_by_key(|other| *other != machine);
        for other in members {
            self.start(other);
            self.wait_until(|world| world.view(other).epoch > epoch)?;
        }
        Ok(true)
    }
}
