//! Scenario: most disks hang together, as on a shared host, and recover one after another.

use super::Scenario;
use super::script::Script;
use crate::health::HealthFault::{HangDisk, RepairOneDisk};
use crate::plan::{Action, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "hung-majority",
    problems: &[],
    issues: "",
    description: "most disks of five hang together, and recover within 5 s of each other; no pod would be moved and no \
                  voter is replaced",
    plan: |seed| script(seed).done(),
};

pub(super) fn script(seed: u64) -> Script {
    let mut s = Script::of(SCENARIO.name, seed, 5).formation(3, 1).light_workload();
    let (first, count) = (s.rng.below(5), s.rng.between(3, 5));
    s.after(1_000, 2_000);
    for n in 0..count {
        s.after(0, 50).fault(HangDisk(Target::Machine(((first + n) % 5) as u16)));
    }
    s.after(13_000, 15_000);
    for _ in 0..count {
        s.fault(RepairOneDisk).after(600, 1_100);
    }
    s.after(2_000, 2_000).then(Action::ExpectWrite { within_ms: 10_000 });
    s.after(10_000, 10_000).exercises("shared faults");
    s
}
