//! Scenario: the planner frees the quorum from its relay.

use super::Scenario;
use super::script::Script;
use crate::layout::Layout;
use crate::layout::Site::{Home, Public, StrictHome};
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "relay-stops-mattering",
    problems: &[],
    issues: "",
    description: "the quorum depends on one relay until a second machine joins in one home; it gets a vote, and \
                  writes survive the loss of the relay",
    plan,
};

pub(super) fn layout(_: u64) -> Layout {
    Layout::nearby(&[Public, Home(1), StrictHome(2), Home(1)])
}

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4)
        .later(1)
        .workload(|workload| workload.pause_ms += 250);
    s.then(Action::Join { machine: 3 });
    s.after(70_000, 72_000)
        .crash(Target::Machine(0), DiskFate::Kept)
        .then(Action::ExpectWrite { within_ms: 15_000 });
    s.after(15_000, 15_000);
    s.done()
}
