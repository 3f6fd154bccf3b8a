//! Scenario: certificates expire while members fail and the CA key moves to other members.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "certificates-end",
    problems: &[10],
    issues: "k3s#10865, k3s#8762",
    description: "certificates last 24 s; the leader is down at the first renewal, the founder hands its role and the \
                  CA key to others, and replicas crash at the next renewal; every endpoint always serves a valid \
                  certificate, without a restart",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 6).formation(3, 1).certificates(24);
    s.after(9_000, 12_000).crash(Target::Leader, DiskFate::Kept);
    s.after(2_000, 5_000).start_all();
    // The founder created the CA. After the drain, only other members hold its key.
    s.after(3_000, 5_000).then(Action::Drain {
        target: Target::Machine(0),
    });
    let fate = s.fate();
    s.after(7_000, 9_000).crash(Target::Follower(0), fate);
    s.after(2_000, 4_000).start_all();
    s.after(1_000, 2_000).then(Action::Hold {
        a: Target::Worker(0),
        b: Target::Leader,
    });
    s.after(2_000, 4_000).then(Action::Heal);
    s.after(1_000, 2_000).then(Action::Transfer);
    s.after(4_000, 6_000).crash(Target::Leader, DiskFate::Lost);
    s.after(2_000, 4_000).start_all();
    s.after(6_000, 8_000);
    s.done()
}
