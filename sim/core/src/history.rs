//! One simulated history: grow a cluster, inject faults, end them, and check that the cluster converges.

use std::collections::BTreeMap;
use std::fmt;

use revoada_core::model::{Model, ModelEvent, TICK_MS};

use crate::fault::{Bounds, Fault, any_formation, end_all, inject};
use crate::invariants::{self, Monitor, Violation};
use sim_plan::Rng;

/// Time allowed for convergence after the faults end, excluding cooldowns.
const HEAL_MS: u64 = 60_000;

/// Additional time allowed for spreading voters across zones.
const SPREAD_MS: u64 = 150_000;

/// Time allowed for a member to be promoted again after its cooldown.
const RECALL_MS: u64 = 10_000;

/// Length of the final period, in which no role may change.
const QUIET_MS: u64 = 60_000;

/// Parameters of one history.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// Seed of all random choices.
    pub seed: u64,
    /// Minimum number of machines.
    pub members_min: u64,
    /// Maximum number of machines.
    pub members_max: u64,
    /// Enables recording of an event trace.
    pub trace: bool,
}

impl Setup {
    /// Returns a setup whose cluster size also depends on `seed`: usually 3 to 12 members, one in ten up to 30, and one
    /// in fifty 50 to 200, which exposes a quadratic planner or a missing bound.
    pub fn drawn(seed: u64) -> Self {
        let (members_min, members_max) = match Rng::new(seed ^ 0x05e7_0b5e).below(50) {
            0 => (50, 200),
            1..=5 => (13, 30),
            _ => (3, 12),
        };
        Self {
            seed,
            members_min,
            members_max,
            trace: false,
        }
    }
}

/// Statistics of a history that passed.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Number of injected faults by kind.
    pub faults: BTreeMap<Fault, u64>,
    /// Number of committed transitions.
    pub transitions: u64,
    /// Height of the chain.
    pub blocks: u64,
    /// Simulated time.
    pub simulated_ms: u64,
    /// Event trace; empty unless [`Setup::trace`] is set.
    pub trace: String,
}

/// A history that violated an invariant.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Seed that reproduces the failure.
    pub seed: u64,
    /// Time of the violation, in milliseconds since the start.
    pub at_ms: u64,
    /// The violated invariant.
    pub violation: Violation,
    /// Event trace up to the violation; empty unless [`Setup::trace`] is set.
    pub trace: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at_s = self.at_ms as f64 / 1000.0;
        write!(
            f,
            "seed {} at {at_s:.1} s: {}: {}",
            self.seed, self.violation.invariant, self.violation.message
        )
    }
}

struct History {
    model: Model,
    rng: Rng,
    monitor: Monitor,
    report: Report,
    tracing: bool,
    midway: bool,
}

/// Runs the history of one seed.
pub fn run(setup: &Setup) -> Result<Report, Box<Failure>> {
    let mut rng = Rng::new(setup.seed);
    let bounds = Bounds {
        members_max: setup.members_max as usize,
        zones: rng.between(1, 3),
    };
    let mut model = Model::found("m0", "z0");
    // Signing dominates the run time, so only every 16th seed seals its blocks.
    model.sealing = setup.seed.is_multiple_of(16);
    model.load = rng.below(10);
    let monitor = Monitor::default();
    let mut history = History {
        model,
        rng,
        monitor,
        report: Report::default(),
        tracing: setup.trace,
        midway: false,
    };
    let outcome = history.simulate(setup, bounds);
    let at_ms = history.model.now_ms;
    let mut report = history.report;
    report.simulated_ms = at_ms;
    match outcome {
        Ok(()) => Ok(report),
        Err(violation) => Err(Box::new(Failure {
            seed: setup.seed,
            at_ms,
            violation,
            trace: report.trace,
        })),
    }
}

impl History {
    fn simulate(&mut self, setup: &Setup, bounds: Bounds) -> Result<(), Violation> {
        let members = self.rng.between(setup.members_min, setup.members_max);
        if self.rng.chance(50) {
            let formation = any_formation(&mut self.rng);
            self.model
                .propose(revoada_core::command::MeshCommand::SetFormation { formation });
            self.trace_line(format_args!("formation {formation:?}"));
        }
        for n in 1..members {
            let zone = format!("z{}", self.rng.below(bounds.zones));
            let witness = self.rng.chance(8);
            self.model.join(&format!("m{n}"), &zone, witness);
            self.trace_line(format_args!(
                "join m{n} in {zone}{}",
                if witness { " as a witness" } else { "" }
            ));
            let pause_ms = if self.rng.chance(30) {
                self.rng.below(60) * TICK_MS
            } else {
                0
            };
            self.pass(pause_ms)?;
        }
        for _ in 0..self.rng.between(5, 40) {
            let pause_ms = match self.rng.below(10) {
                0..=3 => self.rng.between(1, 10) * TICK_MS,
                4..=8 => self.rng.between(10, 80) * TICK_MS,
                _ => self.rng.between(80, 300) * TICK_MS,
            };
            self.pass(pause_ms)?;
            let fault = Fault::any(&mut self.rng);
            if let Some(line) = inject(fault, &mut self.model, &mut self.rng, bounds) {
                *self.report.faults.entry(fault).or_default() += 1;
                self.midway |= fault == Fault::KillLeaderMidway;
                self.monitor.on_fault(&self.model, fault);
                self.trace_line(format_args!("* {line}"));
            }
        }
        self.midway = false;
        end_all(&mut self.model);
        self.monitor.on_fault(&self.model, Fault::Heal);
        self.trace_line(format_args!("* all faults end"));
        self.pass(self.cooling_ms() + HEAL_MS)?;
        self.cool_down()?;
        invariants::liveness::formation_is_reached(&self.model)?;
        self.pass(SPREAD_MS)?;
        self.cool_down()?;
        invariants::liveness::formation_is_reached(&self.model)?;
        self.monitor.settled();
        self.pass(QUIET_MS)?;
        invariants::liveness::is_quiet(&self.monitor)?;
        invariants::chain::replicas_are_equal(&self.model)?;
        invariants::chain::verifies(&self.model)?;
        if let Some(state) = self.model.state() {
            self.report.blocks = state.blocks().len() as u64;
        }
        Ok(())
    }

    /// Advances simulated time. The step grows while the model is idle, because idle planner rounds make up most of a
    /// history.
    fn pass(&mut self, duration_ms: u64) -> Result<(), Violation> {
        let end_ms = self.model.now_ms + duration_ms;
        let mut idle_steps = 0;
        while self.model.now_ms < end_ms {
            let step_ms = match idle_steps {
                0..5 => TICK_MS,
                5..25 => 5 * TICK_MS,
                _ => 10 * TICK_MS,
            };
            self.model.pass(step_ms.min(end_ms - self.model.now_ms));
            let happenings = std::mem::take(&mut self.model.events);
            idle_steps = if happenings.is_empty() { idle_steps + 1 } else { 0 };
            let stepped = happenings
                .iter()
                .any(|(_, event)| matches!(event, ModelEvent::Stepped(..) | ModelEvent::Decided(_)));
            for (_, event) in &happenings {
                if self.tracing {
                    let line = self.model.describe(event);
                    self.trace_line(format_args!("{line}"));
                }
            }
            self.report.transitions += self.monitor.observe(&self.model, &happenings)?;
            // Worst case for a crash: the leader has taken a step, and no other member knows its next one.
            if self.midway
                && stepped
                && self.rng.chance(40)
                && let Some(leader) = self.model.raft.leader
            {
                self.midway = false;
                self.model.set_up(&leader, false);
                self.monitor.on_fault(&self.model, Fault::KillLeaderMidway);
                self.trace_line(format_args!("* kill the leader during a transition"));
            }
        }
        Ok(())
    }

    /// Waits for cooldowns to end. A voter that was replaced by one in another zone cools down before it can become a
    /// standby.
    fn cool_down(&mut self) -> Result<(), Violation> {
        match self.cooling_ms() {
            0 => Ok(()),
            cooling_ms => self.pass(cooling_ms + RECALL_MS),
        }
    }

    /// Returns the longest remaining cooldown.
    fn cooling_ms(&self) -> u64 {
        let Some(state) = self.model.state() else { return 0 };
        let until = state
            .members()
            .map(|(id, _)| state.cooling_until_ms(&id))
            .max()
            .unwrap_or(0);
        until.saturating_sub(self.model.unix_ms())
    }

    fn trace_line(&mut self, line: fmt::Arguments<'_>) {
        use fmt::Write;
        if self.tracing {
            let _ = writeln!(self.report.trace, "{:>8.1} {line}", self.model.now_ms as f64 / 1000.0);
        }
    }
}
