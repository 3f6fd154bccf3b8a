//! The restart rules of Erlang/OTP's supervisors, as a state machine over children that take time to start and stop.
//!
//! The step that counts an exit also stops observing that process. So a state that is stored before it is acted on
//! counts each exit once, whichever leader continues from it.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum Strategy {
    #[default]
    OneForOne,
    OneForAll,
    RestForOne,
    SimpleOneForOne,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) enum Restart {
    Permanent,
    Transient,
    Temporary,
}

#[derive(Debug, Clone)]
pub(crate) struct Rules {
    pub strategy: Strategy,
    pub max_restarts: usize,
    pub window_ms: u64,
    pub children: Vec<Child>,
}

#[derive(Debug, Clone)]
pub(crate) struct Child {
    pub name: String,
    pub restart: Restart,
    pub instances: u32,
    /// Identifies its program. `None` while it cannot be started.
    pub revision: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Normal,
    Failure,
    /// An eviction or a reboot. It is handled like a failure, but is not charged to the budget.
    Disruption,
}

/// The observed state of a pod or a child supervisor. The default is one that does not exist.
#[derive(Debug, Clone, Default)]
pub(crate) struct Process {
    pub is_alive: bool,
    pub is_ready: bool,
    /// With a description.
    pub exit: Option<(Exit, String)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Stopped,
    Running,
    GaveUp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SlotState {
    #[default]
    Waiting,
    Starting,
    Running,
    /// It is being stopped, and will start again.
    Restarting,
    Stopping,
    Done,
}

/// One instance of a child. `kinds.yaml` describes the fields here and in [`State`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Slot {
    pub caixa: String,
    pub instance: u32,
    pub state: SlotState,
    pub start: u64,
    pub exited: u64,
    pub revision: String,
}

impl Slot {
    fn is_active(&self) -> bool {
        matches!(self.state, SlotState::Starting | SlotState::Running)
    }

    pub(crate) fn is_ending(&self) -> bool {
        matches!(self.state, SlotState::Restarting | SlotState::Stopping)
    }

    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.state, SlotState::Running | SlotState::Done)
    }

    fn stop(&mut self, starts_again: bool) {
        self.state = match (self.is_active() || self.is_ending(), starts_again) {
            (true, true) => SlotState::Restarting,
            (true, false) => SlotState::Stopping,
            (false, true) => SlotState::Waiting,
            (false, false) => SlotState::Done,
        };
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct State {
    pub phase: Phase,
    pub run: String,
    pub starts: u64,
    pub restarts: u64,
    pub recent_restarts: Vec<u64>,
    pub last_exit: String,
    pub children: Vec<Slot>,
}

impl State {
    /// Returns the slots whose process must not be stopped now. Children stop in reverse order.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &Slot> {
        let last = self
            .children
            .iter()
            .rfind(|slot| slot.is_ending())
            .map(|slot| &slot.caixa);
        self.children
            .iter()
            .filter(move |slot| slot.is_active() || (slot.is_ending() && Some(&slot.caixa) != last))
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.phase == Phase::Running || self.children.iter().any(Slot::is_ending)
    }

    /// Takes one step. `run` is `None` if the supervisor must stop. After it has given up, only another `run` starts it.
    pub(crate) fn advance(
        &mut self,
        rules: &Rules,
        run: Option<&str>,
        observe: impl Fn(&Slot) -> Process,
        now_ms: u64,
    ) {
        match run {
            Some(run) if self.phase == Phase::Running => self.run = run.to_owned(),
            Some(run) if !self.is_alive() && (self.phase == Phase::Stopped || self.run != run) => {
                (self.phase, self.run, self.recent_restarts) = (Phase::Running, run.to_owned(), Vec::new());
                self.children
                    .iter_mut()
                    .for_each(|slot| (slot.state, slot.start) = (SlotState::Waiting, 0));
            }
            None if self.phase == Phase::Running => self.shut_down(Phase::Stopped),
            _ => {}
        }
        let ranks = self.follow_spec(rules);
        for at in 0..ranks.len() {
            let slot = &mut self.children[at];
            if !slot.is_active() {
                continue;
            }
            let process = observe(slot);
            let has_vanished = slot.state == SlotState::Running && !process.is_alive;
            match process
                .exit
                .or_else(|| has_vanished.then(|| (Exit::Failure, "was deleted".to_owned())))
            {
                Some(exit) => self.handle_exit(rules, &ranks, at, exit, now_ms),
                None if process.is_ready => slot.state = SlotState::Running,
                None => {}
            }
        }
        if self.phase == Phase::Running {
            self.replace_outdated(rules, &ranks);
        }
        for slot in self
            .children
            .iter_mut()
            .filter(|slot| slot.is_ending() && !observe(slot).is_alive)
        {
            slot.state = if slot.state == SlotState::Restarting {
                SlotState::Waiting
            } else {
                SlotState::Done
            };
        }
        self.start_waiting(rules);
    }

    fn shut_down(&mut self, phase: Phase) {
        self.phase = phase;
        self.children.iter_mut().for_each(|slot| slot.stop(false));
    }

    /// Gives each instance of each child a slot. Returns the index of each slot's child.
    fn follow_spec(&mut self, rules: &Rules) -> Vec<usize> {
        let (before, mut ranks) = (std::mem::take(&mut self.children), Vec::new());
        let state = if self.phase == Phase::Running {
            SlotState::Waiting
        } else {
            SlotState::Done
        };
        for (rank, child) in rules.children.iter().enumerate() {
            let mut known = before.iter().filter(|slot| slot.caixa == child.name).cloned();
            for instance in 0..child.instances {
                self.children.push(known.next().unwrap_or_else(|| Slot {
                    caixa: child.name.clone(),
                    instance,
                    state,
                    ..Slot::default()
                }));
                ranks.push(rank);
            }
        }
        ranks
    }

    fn handle_exit(
        &mut self,
        rules: &Rules,
        ranks: &[usize],
        at: usize,
        (exit, description): (Exit, String),
        now_ms: u64,
    ) {
        let (slot, restart) = (&mut self.children[at], rules.children[ranks[at]].restart);
        let starts_again = restart == Restart::Permanent || (restart == Restart::Transient && exit != Exit::Normal);
        slot.exited = slot.start;
        slot.stop(starts_again);
        if !starts_again {
            return;
        }
        self.last_exit = format!("{} {description}", slot.caixa);
        if exit != Exit::Disruption {
            self.restarts += 1;
            self.recent_restarts
                .retain(|then| then.abs_diff(now_ms) <= rules.window_ms);
            self.recent_restarts.push(now_ms);
            if self.recent_restarts.len() > rules.max_restarts {
                return self.shut_down(Phase::GaveUp);
            }
        }
        for (slot, &rank) in self.children.iter_mut().zip(ranks) {
            let is_affected =
                rules.strategy == Strategy::OneForAll || (rules.strategy == Strategy::RestForOne && rank > ranks[at]);
            if is_affected && slot.state != SlotState::Waiting {
                slot.stop(rules.children[rank].restart != Restart::Temporary);
            }
        }
    }

    /// Rolls out changed programs. Running instances are replaced one at a time, while all others are up.
    fn replace_outdated(&mut self, rules: &Rules, ranks: &[usize]) {
        let mut is_calm = self.children.iter().all(Slot::is_settled);
        for (slot, &rank) in self.children.iter_mut().zip(ranks) {
            let is_outdated = rules.children[rank]
                .revision
                .as_ref()
                .is_some_and(|revision| *revision != slot.revision);
            if is_outdated && (slot.state == SlotState::Starting || std::mem::take(&mut is_calm)) {
                slot.stop(true);
            }
        }
    }

    /// Starts a child once all earlier ones are up and none is stopping.
    fn start_waiting(&mut self, rules: &Rules) {
        let is_independent = matches!(rules.strategy, Strategy::OneForOne | Strategy::SimpleOneForOne);
        let mut is_due = !self.children.iter().any(Slot::is_ending);
        for child in &rules.children {
            let mut is_up = child.instances > 0 || child.revision.is_some();
            for slot in self.children.iter_mut().filter(|slot| slot.caixa == child.name) {
                if let Some(revision) = &child.revision
                    && slot.state == SlotState::Waiting
                    && (is_due || (is_independent && slot.start > 0))
                {
                    self.starts += 1;
                    (slot.state, slot.start, slot.revision) = (SlotState::Starting, self.starts, revision.clone());
                }
                is_up &= slot.is_settled();
            }
            is_due &= is_up;
        }
    }
}
