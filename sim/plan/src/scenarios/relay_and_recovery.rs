//! Scenario: a recovery behind NAT.

use super::Scenario;
use super::script::Script;
use crate::layout::Layout;
use crate::layout::Site::{Home, Public, StrictHome};
use crate::plan::{Action, DiskFate, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "relay-and-recovery",
    problems: &[],
    issues: "",
    description: "a home with a majority of the voters fails, and a survivor in another home recovers; the relay \
                  follows it, a third home joins, and the old voters are fenced when they return",
    plan,
};

pub(super) fn layout(_: u64) -> Layout {
    Layout::nearby(&[Public, StrictHome(1), Home(2), Home(2), Home(2), Home(3)])
}

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 6)
        .later(1)
        .workload(|workload| workload.pause_ms += 250);
    s.after(1_000, 2_000).crash_all(2..5, DiskFate::Lost);
    s.after(5_000, 6_000).then(Action::Recover { machine: 1 });
    s.after(5_000, 6_000).then(Action::Join { machine: 5 });
    for machine in 2..5 {
        s.after(3_000, 4_000).then(Action::Return { machine });
    }
    s.after(3_000, 4_000);
    s.done()
}
