//! Lifecycle events of random plans: upgrades, restores, mistaken recoveries, lost logs and slow disks. Other faults
//! are scheduled around them.

use super::categories::{Budget, FaultCategory};
use crate::plan::{Action, DiskFate, LogDamage, Plan, Target};
use crate::rng::Rng;

/// Maximum number of machines that start with an old binary. Each uses one step of the plan.
const OLD_MAX: usize = 4;

/// A kind of lifecycle event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Upgrade,
    Restore,
    RecoverAlone,
    LostLog,
    SlowDisks,
}

impl Lifecycle {
    /// Picks one or two events.
    pub(super) fn choose(rng: &mut Rng) -> Vec<Self> {
        let all = [
            Self::Upgrade,
            Self::Restore,
            Self::RecoverAlone,
            Self::LostLog,
            Self::SlowDisks,
        ];
        let count = rng.between(1, 2);
        let mut events: Vec<Self> = (0..count).filter_map(|_| rng.pick(&all).copied()).collect();
        events.dedup();
        events
    }

    /// Returns true if a cluster survives this event combined with `category`. A lost log is rebuilt only while the
    /// other voters are a majority, so no operator action may remove one of them.
    pub(super) fn allows(self, category: FaultCategory) -> bool {
        let removes_voters = [
            FaultCategory::Leaves,
            FaultCategory::Expulsions,
            FaultCategory::Formations,
            FaultCategory::Leadership,
        ];
        self != Self::LostLog || !removes_voters.contains(&category)
    }

    /// Returns the steps of the event, with their offsets in milliseconds.
    pub(super) fn sequence(self, rng: &mut Rng, plan: &Plan, budget: &mut Budget) -> Vec<(u64, Action)> {
        let replicas = [
            Target::Leader,
            Target::Follower(0),
            Target::Follower(1),
            Target::Standby(0),
        ];
        let target = rng.pick(&replicas).copied().unwrap_or(Target::Leader);
        match self {
            Self::Upgrade => upgrade(rng, plan),
            Self::Restore => vec![(0, Action::Settle), (0, Action::Restore { target })],
            Self::RecoverAlone => match budget.departure(rng, plan) {
                Some(machine) => vec![(0, Action::Settle), (0, Action::RecoverAlone { machine })],
                None => Vec::new(),
            },
            Self::LostLog => {
                let damage = if rng.chance(50) {
                    LogDamage::Missing
                } else {
                    LogDamage::FlippedBit
                };
                vec![
                    (0, Action::Settle),
                    (0, Action::LoseLog { target, damage }),
                    (rng.between(100, 5_000), Action::Start { target: None }),
                ]
            }
            Self::SlowDisks => {
                let (by_ms, end_ms) = (rng.between(150, 1_500) as u16, rng.between(4_000, 15_000));
                let (target, disk) = (Target::Leader, DiskFate::Lost);
                vec![
                    (0, Action::SlowDisks { by_ms }),
                    (rng.below(3_000), Action::Crash { target, disk }),
                    (end_ms, Action::DiskHeal),
                    (end_ms, Action::Start { target: None }),
                ]
            }
        }
    }
}

/// Returns a rolling upgrade. The operator tries to finalize once too early, and once at the end.
fn upgrade(rng: &mut Rng, plan: &Plan) -> Vec<(u64, Action)> {
    let members = (0..).zip(&plan.machines).filter(|(_, machine)| machine.at_start);
    let mut old: Vec<u16> = members.map(|(number, _)| number).collect();
    let first = rng.below(old.len() as u64) as usize;
    old.rotate_left(first);
    old.truncate(OLD_MAX);
    let (mut steps, mut at_ms) = (Vec::new(), 0);
    for (n, machine) in old.iter().copied().enumerate() {
        steps.push((at_ms, Action::Upgrade { machine }));
        at_ms += rng.between(1_000, 3_000);
        if n == 0 || n + 1 == old.len() {
            let target = Target::Machine(machine);
            steps.push((at_ms, Action::Finalize { target }));
            at_ms += rng.between(100, 1_000);
        }
    }
    steps
}
