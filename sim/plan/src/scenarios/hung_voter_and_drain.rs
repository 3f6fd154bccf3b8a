//! Scenario: an operator drains a healthy voter while another voter's disk hangs.

use super::Scenario;
use super::script::Script;
use crate::health::HealthFault::HangDisk;
use crate::plan::{Action, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "hung-voter-and-drain",
    problems: &[],
    issues: "",
    description: "one of three voters has a hung disk, and an operator drains another; that one keeps its vote for as \
                  long as the quorum needs it, so writes continue",
    plan: |seed| script(seed).done(),
};

pub(super) fn script(seed: u64) -> Script {
    let mut s = Script::of(SCENARIO.name, seed, 3).light_workload();
    let (hung, target) = (Target::Follower(0), Target::Follower(1));
    s.after(1_000, 2_000).fault(HangDisk(hung));
    s.after(9_000, 12_000).then(Action::Drain { target });
    s.after(3_000, 3_000).then(Action::ExpectWrite { within_ms: 5_000 });
    s.after(5_000, 5_000).exercises("freshness");
    s
}
