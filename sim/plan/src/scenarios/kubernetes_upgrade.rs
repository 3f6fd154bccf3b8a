//! Scenario: the Kubernetes version is raised under load, crashes and a partition.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "kubernetes-upgrade",
    problems: &[],
    issues: "",
    description: "an operator raises the Kubernetes version beside an old binary, while the leader crashes, and in a \
                  partition, and then the power may fail; no write is lost, and every member ends at the new version",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5).formation(3, 1);
    let raise = |target| Action::UpgradeKubernetes { target };
    // Refused, because the last machine still has the old binary.
    s.after(500, 1_000).then(raise(Target::Machine(0)));
    s.after(3_500, 4_000).then(Action::Upgrade { machine: 4 });
    let disk = s.fate();
    s.after(4_000, 5_000).then(raise(Target::Leader));
    s.after(1, 80).crash(Target::Leader, disk);
    s.after(2_000, 3_000).start_all();
    s.after(3_000, 4_000).partition(&[&[0, 1, 2], &[3, 4]]);
    s.after(1, 500).then(raise(Target::Machine(1)));
    s.after(2_000, 3_000).then(Action::Heal);
    if seed.is_multiple_of(2) {
        s.after(1, 500).crash_all(0..5, disk);
        s.after(500, 1_000).start_all();
    }
    s.after(6_000, 7_000).then(raise(Target::Leader));
    s.after(5_000, 5_000);
    s.done()
}
