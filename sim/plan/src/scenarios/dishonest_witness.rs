//! Scenario: a Byzantine witness in a cluster with two control members and a node.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "dishonest-witness",
    problems: &[],
    issues: "",
    description: "a witness sends every kind of mesh message with false claims and forges responses, including while \
                  one of the two control members is down; it changes nothing, obtains no Secret or key, and stops no \
                  other member",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4).node(2).witness().workload(|workload| workload.pause_ms += 150);
    let (machine, fate) = (s.rng.below(2) as u16, s.fate());
    s.then(Action::Settle);
    s.after(200, 1_000).then(Action::Corrupt { machine: 3 });
    // Keep the machine down long enough for the witness to send all its forged messages.
    s.after(4_000, 6_000).crash(Target::Machine(machine), fate);
    s.after(14_000, 15_000).start(machine);
    s.after(10_000, 11_000);
    s.done()
}
