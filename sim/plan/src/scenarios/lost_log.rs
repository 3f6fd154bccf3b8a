//! Scenario: a voter returns without its log while the only other copy of some writes is down.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, LogDamage, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "lost-log",
    problems: &[],
    issues: "",
    description: "a voter loses writes that only it and the leader had, and the leader crashes; it must not elect the \
                  voter that lacks those writes",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3);
    s.after(1_000, 2_000).partition(&[&[0, 1]]);
    let (target, damage) = (Target::Machine(1), LogDamage::Missing);
    s.after(2_000, 3_000).then(Action::LoseLog { target, damage });
    s.crash(Target::Machine(0), DiskFate::Kept).then(Action::Heal).start(1);
    s.after(6_000, 8_000).start_all();
    s.after(2_000, 3_000);
    s.done()
}
