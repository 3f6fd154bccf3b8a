//! Scenario: the founder is reinstalled with an empty disk while it is cut off.

use super::Scenario;
use super::script::Script;
use crate::founding::FoundingStep::{self, AwaitFormation, AwaitMembers, Boot, Partition, Pause, Reinstall};
use crate::plan::Plan;
use crate::rng::Rng;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "secret-founder-is-reinstalled",
    problems: &[],
    issues: "",
    description: "the founder and then a second listed machine are reinstalled behind a partition; they create no \
                  cluster, and join once it heals",
    plan,
};

fn plan(seed: u64) -> Plan {
    Script::of(SCENARIO.name, seed, 5).done()
}

pub(super) fn steps(rng: &mut Rng) -> Vec<FoundingStep> {
    let all = || AwaitMembers(Vec::from_iter(0..5));
    let mut steps = Vec::from_iter((0..5).map(Boot));
    steps.extend([all(), AwaitFormation]);
    steps.extend([Partition(vec![vec![0], vec![1, 2, 3, 4]]), Reinstall(0)]);
    steps.push(Pause(rng.between(4_000, 8_000)));
    steps.extend([Reinstall(1), Partition(vec![vec![0, 1], vec![2, 3, 4]]), Pause(15_000)]);
    steps.extend([Partition(Vec::new()), all()]);
    steps
}
