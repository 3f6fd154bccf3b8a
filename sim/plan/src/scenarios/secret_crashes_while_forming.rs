//! Scenario: machines with a join secret crash while they form their cluster.

use super::Scenario;
use super::script::Script;
use crate::founding::FoundingStep::{self, AwaitFounder, AwaitMembers, Boot, Crash, Pause};
use crate::plan::{DiskFate, Plan};
use crate::rng::Rng;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "secret-crashes-while-forming",
    problems: &[],
    issues: "",
    description: "machines with one join secret lose power while they promise, create the cluster and join it; they \
                  form one cluster",
    plan,
};

fn plan(seed: u64) -> Plan {
    Script::of(SCENARIO.name, seed, 4).done()
}

pub(super) fn steps(rng: &mut Rng) -> Vec<FoundingStep> {
    let crash = |rng: &mut Rng, machine: u16, after_ms_max: u64| {
        let fate = [DiskFate::Kept, DiskFate::Lost, DiskFate::Torn][rng.below(3) as usize];
        [Pause(rng.below(after_ms_max)), Crash(machine, fate), Boot(machine)]
    };
    let mut steps = Vec::from_iter((0..4).map(Boot));
    for _ in 0..4 {
        let machine = rng.below(3) as u16;
        steps.extend(crash(rng, machine, 80));
    }
    steps.push(AwaitFounder);
    steps.extend(crash(rng, 0, 60));
    for _ in 0..6 {
        let machine = rng.below(4) as u16;
        steps.extend(crash(rng, machine, 700));
    }
    steps.push(AwaitMembers(Vec::from_iter(0..4)));
    steps
}
