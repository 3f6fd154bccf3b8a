//! Scenario: a voter whose only path to another one is relayed and slow.

use super::Scenario;
use super::script::Script;
use crate::layout::Layout;
use crate::layout::Site::{Home, Public, StrictHome};
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "relay-is-far-away",
    problems: &[],
    issues: "",
    description: "one of three voters is up to 400 ms away; when a near one crashes, the cluster needs it, and \
                  accepts writes again",
    plan,
};

pub(super) fn layout(seed: u64) -> Layout {
    Layout {
        strict_home_ms: [190, 120, 60][seed as usize % 3],
        ..Layout::nearby(&[Public, Home(1), StrictHome(2), Home(1)])
    }
}

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4).workload(|workload| workload.pause_ms += 250);
    s.then(Action::Drain {
        target: Target::Machine(0),
    });
    s.after(1_000, 2_000).then(Action::Settle);
    s.after(1_000, 2_000)
        .crash(Target::Leader, DiskFate::Lost)
        .then(Action::ExpectWrite { within_ms: 15_000 });
    s.after(15_000, 15_000);
    s.done()
}
