//! Scenario: a majority crashes at once and returns without operator action.

use super::Scenario;
use super::script::Script;
use crate::plan::Plan;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "majority-comes-back",
    problems: &[3],
    issues: "k3s#11992, microk8s#3204",
    description: "three of five voters crash at once and restart later; no write commits and no role changes in \
                  between, and every acknowledged write survives",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5);
    let first = s.rng.below(5) as u16;
    let lost = [0, 1, 2].map(|n| (first + n) % 5);
    let fate = s.fate();
    s.after(3_000, 6_000).crash_all(lost, fate);
    for machine in lost {
        s.after(5_000, 8_000).start(machine);
    }
    s.after(2_000, 3_000);
    s.done()
}
