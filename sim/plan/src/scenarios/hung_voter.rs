//! Scenario: the disks of a voter and a worker hang, and the leader changes meanwhile.

use super::Scenario;
use super::script::Script;
use crate::health::HealthFault::HangDisk;
use crate::plan::{Action, DiskFate, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "hung-voter",
    problems: &[],
    issues: "",
    description: "the disks of a voter and a worker hang, and the leader crashes or hands over; the standby replaces \
                  the voter within 30 s, and the chain has the reason",
    plan: |seed| script(seed).done(),
};

pub(super) fn script(seed: u64) -> Script {
    let mut s = Script::of(SCENARIO.name, seed, 5).formation(3, 1).light_workload();
    s.after(1_000, 2_000).fault(HangDisk(Target::Follower(0))).fault(HangDisk(Target::Worker(0)));
    let before_ms = s.rng.between(500, 10_000);
    s.after(before_ms, before_ms);
    match seed % 2 {
        0 => s.crash(Target::Leader, DiskFate::Lost).after(500, 500).start_all(),
        _ => s.then(Action::Transfer).after(500, 500),
    };
    s.after(28_500 - before_ms, 28_500 - before_ms).exercises("replacement");
    s
}
