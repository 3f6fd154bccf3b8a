//! Scenario: the founder is reinstalled before the other listed machines have joined.

use super::Scenario;
use super::script::Script;
use crate::founding::FoundingStep::{self, AwaitFounder, AwaitMembers, Boot, Crash, Partition, Pause, Reinstall};
use crate::plan::{DiskFate, Plan};
use crate::rng::Rng;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "secret-founder-is-lost-early",
    problems: &[],
    issues: "",
    description: "only an unlisted machine joins before the founder is reinstalled and the others lose power; their \
                  promises prevent a second cluster",
    plan,
};

fn plan(seed: u64) -> Plan {
    Script::of(SCENARIO.name, seed, 4).done()
}

pub(super) fn steps(rng: &mut Rng) -> Vec<FoundingStep> {
    let mut steps = Vec::from_iter((0..4).map(Boot));
    steps.extend([AwaitFounder, Crash(1, DiskFate::Lost), Crash(2, DiskFate::Lost)]);
    steps.extend([AwaitMembers(vec![0, 3]), Pause(rng.below(2_000))]);
    steps.extend([Partition(vec![vec![0, 1, 2], vec![3]]), Reinstall(0), Boot(1), Boot(2)]);
    steps.push(Pause(15_000));
    steps
}
