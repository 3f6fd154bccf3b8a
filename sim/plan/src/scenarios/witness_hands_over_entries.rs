//! Scenario: at format level 3 a witness never leads, and entries that only it holds still reach a control member.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, EXPECT_WRITE_MS, LogDamage, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "witness-hands-over-entries",
    problems: &[],
    issues: "",
    description: "a witness is rebuilt; one control member is partitioned while the other commits with the witness, \
                  which takes a snapshot; after all lose power, the first control member and the witness continue \
                  without losing a write",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3).witness().workload(|workload| workload.pause_ms += 300);
    // The founder is the leader, so with an even seed it is left with uncommitted entries.
    let (behind, witness) = ((seed % 2) as u16, Target::Machine(2));
    s.then(Action::Finalize { target: Target::Leader });
    s.after(1_000, 1_500).then(Action::LoseLog {
        target: witness,
        damage: LogDamage::Missing,
    });
    s.then(Action::Settle);
    s.after(500, 1_000).partition(&[&[behind], &[1 - behind, 2]]);
    s.after(4_000, 5_000).then(Action::Snapshot { target: witness });
    s.after(1_000, 1_500).crash_all(0..3, DiskFate::Lost).then(Action::Heal);
    s.after(500, 1_000).start(behind).start(2).expect_write();
    s.after(EXPECT_WRITE_MS, EXPECT_WRITE_MS);
    s.done()
}
