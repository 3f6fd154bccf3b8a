//! Scenario: half of the members are nodes that gossip false health reports and drop probes.

use super::Scenario;
use super::script::Script;
use crate::health::HealthFault::{DropProbes, HangDisk, LieAboutHealth};
use crate::plan::{Action, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "nodes-lie-about-health",
    problems: &[],
    issues: "",
    description: "four nodes drop probes and gossip false reports on themselves and others; no control member is \
                  condemned for it, and a voter whose disk hangs is still replaced",
    plan: |seed| script(seed).done(),
};

pub(super) fn script(seed: u64) -> Script {
    let mut s = (4..8).fold(Script::of(SCENARIO.name, seed, 8), Script::node).light_workload();
    s.then(Action::Settle);
    for node in 4..8 {
        s.after(0, 300).fault(DropProbes(Target::Machine(node))).fault(LieAboutHealth(node));
    }
    s.after(1_000, 3_000).fault(HangDisk(Target::Follower(0)));
    s.after(15_000, 15_000).exercises("replacement");
    s
}
