//! Scenario: a node takes over from the relay.

use super::Scenario;
use super::script::Script;
use crate::layout::Layout;
use crate::layout::Site::{Home, Public, StrictHome};
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "relay-is-replaced",
    problems: &[],
    issues: "",
    description: "the relay between two homes fails and a public node takes over; writes resume, and a machine in a \
                  third home joins through that node",
    plan,
};

pub(super) fn layout(_: u64) -> Layout {
    Layout::nearby(&[Public, Home(1), StrictHome(2), Public, StrictHome(3)])
}

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5)
        .node(3)
        .later(1)
        .workload(|workload| workload.pause_ms += 250);
    s.then(Action::Settle);
    s.after(6_000, 7_000)
        .crash(Target::Machine(0), DiskFate::Lost)
        .then(Action::ExpectWrite { within_ms: 12_000 });
    s.after(14_000, 15_000).then(Action::Join { machine: 4 });
    // The quorum survives this only if the new machine has replaced the dead voter.
    s.after(12_000, 13_000)
        .crash(Target::Machine(1), DiskFate::Kept)
        .then(Action::ExpectWrite { within_ms: 12_000 });
    s.after(12_000, 12_000);
    s.done()
}
