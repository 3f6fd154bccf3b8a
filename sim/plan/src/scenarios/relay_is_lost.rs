//! Scenario: the only public member fails.

use super::Scenario;
use super::script::Script;
use crate::layout::Layout;
use crate::layout::Site::{Home, Public, StrictHome};
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "relay-is-lost",
    problems: &[],
    issues: "",
    description: "three homes lose their only relay; punched links last, exactly the members that status named are \
                  cut off, and all come back with the relay, also after a change of address",
    plan,
};

pub(super) fn layout(seed: u64) -> Layout {
    let last = [Home(3), StrictHome(2)][seed as usize % 2];
    Layout::nearby(&[Public, Home(1), StrictHome(2), Home(1), last])
}

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5).workload(|workload| workload.pause_ms += 250);
    s.then(Action::Settle);
    s.after(6_000, 7_000).crash(Target::Machine(0), DiskFate::Lost);
    s.after(14_000, 15_000)
        .start(0)
        .then(Action::ExpectWrite { within_ms: 15_000 });
    s.after(3_000, 4_000).then(Action::Readdress {
        target: Some(Target::Machine(2)),
    });
    s.after(3_000, 4_000);
    s.done()
}
