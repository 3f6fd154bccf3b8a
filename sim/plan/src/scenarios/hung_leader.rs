//! Scenario: the leader's disk hangs in a cluster without a spare, and the next leader restarts.

use super::Scenario;
use super::script::Script;
use crate::health::HealthFault::HangDisk;
use crate::plan::{Action, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "hung-leader",
    problems: &[],
    issues: "",
    description: "the leader's disk hangs, there is no spare, and the next leader restarts; writes resume each time, \
                  and the hung replica stops serving",
    plan: |seed| script(seed).done(),
};

pub(super) fn script(seed: u64) -> Script {
    let mut s = Script::of(SCENARIO.name, seed, 3).light_workload();
    let (target, within_ms) = (Target::Leader, 12_000);
    s.after(1_000, 2_000).fault(HangDisk(target));
    s.after(3_000, 3_000).then(Action::ExpectWrite { within_ms });
    s.after(13_000, 14_000).then(Action::Restart { target, down_ms: 500 });
    s.after(3_000, 3_000).then(Action::ExpectWrite { within_ms });
    s.after(16_000, 16_000).exercises("handover").exercises("freshness");
    s
}
