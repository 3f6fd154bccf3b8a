//! Scenario: all machines change address at once.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "all-addresses-change",
    problems: &[5],
    issues: "k3s#11778, k3s#5991, rke2#3176",
    description: "all machines restart at new addresses at once, then only the leader, then all while one is down; \
                  members find each other by key and none is evicted",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5).zones(2);
    s.after(2_000, 5_000).then(Action::Readdress { target: None });
    s.after(6_000, 9_000).then(Action::Readdress {
        target: Some(Target::Leader),
    });
    // The machine that is down ends up with no valid peer address, and no peer has its new one.
    let away = s.rng.below(5) as u16;
    let fate = s.fate();
    s.after(4_000, 6_000).crash(Target::Machine(away), fate);
    s.after(500, 1_500).then(Action::Readdress { target: None });
    s.after(6_000, 9_000).start(away);
    s.after(3_000, 4_000);
    s.done()
}
