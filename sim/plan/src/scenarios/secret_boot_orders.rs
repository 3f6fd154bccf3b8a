//! Scenario: machines with a join secret boot in any order, across partitions.

use super::Scenario;
use super::script::Script;
use crate::founding::FoundingStep::{self, AwaitMembers, Boot, Partition, Pause};
use crate::plan::Plan;
use crate::rng::Rng;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "secret-boot-orders",
    problems: &[],
    issues: "",
    description: "five machines with one join secret, three of them listed, boot in a random order while partitions \
                  change; they form one cluster",
    plan,
};

fn plan(seed: u64) -> Plan {
    Script::of(SCENARIO.name, seed, 5).done()
}

pub(super) fn steps(rng: &mut Rng) -> Vec<FoundingStep> {
    let (mut off, mut steps) = (Vec::from_iter(0..5), Vec::new());
    while !off.is_empty() {
        let (left, right): (Vec<u16>, Vec<u16>) = (0..5).partition(|_| rng.below(4) == 0);
        let machine = off.swap_remove(rng.below(off.len() as u64) as usize);
        steps.extend([Partition(vec![left, right]), Boot(machine), Pause(rng.below(5_000))]);
    }
    steps.extend([Partition(Vec::new()), AwaitMembers(Vec::from_iter(0..5))]);
    steps
}
