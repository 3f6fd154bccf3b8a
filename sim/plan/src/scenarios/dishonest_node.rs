//! A modified node lies to three voters, a standby and another node.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "dishonest-node",
    pains: &[],
    pain: "",
    what: "a node sends every kind of mesh message with false claims, also across a change of leader; it changes only its \
           own Node and pod, reads only that pod's Secret, and stops nobody",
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
