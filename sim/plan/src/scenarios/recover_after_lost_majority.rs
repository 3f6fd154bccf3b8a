//! Scenario: an operator recovers from a lost majority, and the old majority then returns.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "recover-after-lost-majority",
    problems: &[3],
    issues: "k3s#10942, k3s#11992, microk8s#3204",
    description: "a majority of the voters fails, an operator runs recovery on a survivor, a new machine joins, and \
                  the old majority returns, sometimes behind a partition; it is fenced, and exactly one history \
                  remains",
    plan,
};

fn plan(seed: u64) -> Plan {
    let voters: u16 = if seed.is_multiple_of(3) { 3 } else { 5 };
    let mut s = Script::of(SCENARIO.name, seed, voters + 1).later(1);
    let turn = s.rng.below(u64::from(voters)) as u16;
    let all: Vec<u16> = (0..voters).map(|n| (n + turn) % voters).collect();
    let (lost, left) = all.split_at(usize::from(voters / 2 + 1));
    let lost = lost.to_vec();
    let survivor = left[0];
    s.after(4_000, 6_000).crash_all(lost.iter().copied(), DiskFate::Kept);
    // Recover early, while an old leader may still lead the remaining members.
    s.after(3_000, 6_000).then(Action::Recover { machine: survivor });
    s.after(4_000, 6_000).then(Action::Join { machine: voters });
    // The last machine returns only after the others are fenced. Together they would have a quorum and reject the
    // recovery.
    let others: Vec<u16> = (0..=voters).filter(|n| !lost.contains(n)).collect();
    if s.rng.chance(50) {
        s.after(2_000, 3_000).partition(&[&others]);
    }
    for machine in lost[1..].iter().copied() {
        s.after(100, 2_000).then(Action::Return { machine });
    }
    s.after(4_000, 6_000).then(Action::Heal);
    s.after(4_000, 5_000).then(Action::Return { machine: lost[0] });
    s.after(3_000, 4_000);
    s.done()
}
