//! Scenario: a Byzantine node in a cluster with three voters, a standby and another node.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "dishonest-node",
    problems: &[],
    issues: "",
    description: "a node sends every kind of mesh message with false claims, including across a leader change; it can \
                  change only its own Node and pod, read only that pod's Secret, and stop no other member",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 6).node(4).node(5).workload(|workload| workload.pause_ms += 150);
    s.then(Action::Settle);
    s.after(200, 1_000).then(Action::Corrupt { machine: 5 });
    s.after(2_000, 4_000).then(Action::Transfer);
    s.after(13_000, 14_000);
    s.done()
}
