//! Random plans with hung disks: among the other faults, and in half of the plans also alone, for long enough to see
//! the cluster's reaction.

use crate::health::{HealthFault, HealthPlan};
use crate::plan::{Action, DiskFate, DiskFault, Plan, Step, Target};
use crate::rng::Rng;

/// Duration of the last part, which exceeds the time in which a hung voter must be replaced.
const ALONE_MS: u64 = 32_000;

const TARGETS: [Target; 8] = [
    Target::Leader,
    Target::Leader,
    Target::Leader,
    Target::Follower(0),
    Target::Follower(1),
    Target::Standby(0),
    Target::Worker(0),
    Target::InTransition,
];

struct Builder<'a> {
    rng: &'a mut Rng,
    plan: &'a mut Plan,
    health: HealthPlan,
}

/// Returns the health faults, and adds the steps that accompany them to `plan`.
pub(super) fn add_faults(rng: &mut Rng, plan: &mut Plan) -> HealthPlan {
    // These plans are long, and most of a run's processor time goes into requests.
    plan.workload.pause_ms += 300;
    let health = HealthPlan::default();
    let mut builder = Builder { rng, plan, health };
    builder.among_other_faults();
    if builder.rng.chance(50) {
        let settled_ms = builder.plan.faults_end_ms;
        builder.plan.faults_end_ms += ALONE_MS;
        builder.step(settled_ms, Action::Settle);
        builder.alone(settled_ms + 1_000);
    }
    builder.plan.steps.sort_by_key(|step| step.at_ms);
    builder.health.faults.sort_by_key(|(at_ms, _)| *at_ms);
    builder.health
}

impl Builder<'_> {
    fn step(&mut self, at_ms: u64, action: Action) {
        if at_ms < self.plan.faults_end_ms {
            self.plan.steps.push(Step { at_ms, action });
        }
    }

    fn fault(&mut self, at_ms: u64, fault: HealthFault) {
        if at_ms < self.plan.faults_end_ms {
            self.health.faults.push((at_ms, fault));
        }
    }

    fn target(&mut self) -> Target {
        self.rng.pick(&TARGETS).copied().unwrap_or(Target::Leader)
    }

    fn among_other_faults(&mut self) {
        let latest_ms = self.plan.faults_end_ms / 2;
        for _ in 0..self.rng.between(1, 3) {
            let (at_ms, target) = (self.rng.between(100, latest_ms), self.target());
            self.fault(at_ms, HealthFault::HangDisk(target));
            let end_ms = at_ms + self.rng.between(2_000, 25_000);
            self.fault(end_ms, HealthFault::RepairOneDisk);
            self.maybe_change_leader(at_ms);
        }
        if self.rng.chance(25) {
            let (at_ms, target) = (self.rng.below(latest_ms), self.target());
            self.fault(at_ms, HealthFault::DropProbes(target));
        }
    }

    fn maybe_change_leader(&mut self, hung_ms: u64) {
        let (at_ms, target) = (hung_ms + self.rng.below(12_000), Target::Leader);
        match self.rng.below(6) {
            0 => self.step(at_ms, Action::Transfer),
            1 => self.step(at_ms, Action::Restart { target, down_ms: 500 }),
            2 => {
                let (disk, down_ms) = (DiskFate::Torn, self.rng.between(300, 4_000));
                self.step(at_ms, Action::Crash { target, disk });
                self.step(at_ms + down_ms, Action::Start { target: None });
            }
            _ => {}
        }
    }

    fn alone(&mut self, at_ms: u64) {
        match self.rng.below(5) {
            0 => {
                for _ in 0..self.rng.between(1, 3) {
                    let (target, fault) = (self.target(), DiskFault::Slow(self.rng.between(100, 4_000) as u16));
                    self.step(at_ms, Action::Disk { target, fault });
                }
            }
            1 => {
                let count = self.plan.machines.len() as u64;
                let first = self.rng.below(count);
                for n in 0..self.rng.between(count / 2 + 1, count) {
                    let target = Target::Machine(((first + n) % count) as u16);
                    let (start_ms, end_ms) = (self.rng.below(250), self.rng.between(13_000, 17_500));
                    self.fault(at_ms + start_ms, HealthFault::HangDisk(target));
                    self.fault(at_ms + end_ms, HealthFault::RepairOneDisk);
                }
            }
            n => {
                let target = if n == 2 { Target::Leader } else { Target::Follower(0) };
                self.fault(at_ms, HealthFault::HangDisk(target));
                self.maybe_change_leader(at_ms);
            }
        }
    }
}
