//! Scenario: asymmetric partition between two halves of the cluster.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "two-partitions-one-way",
    problems: &[],
    issues: "",
    description: "messages from one half of six machines to the other are dropped, then the reverse, then messages to \
                  a majority; at most one leader at a time can commit, and roles change only on its side",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 6).formation(5, 1);
    let turn = s.rng.below(6) as u16;
    let [a, b, c, d, e, f] = [0, 1, 2, 3, 4, 5].map(|n| (n + turn) % 6);
    s.after(3_000, 5_000).silence(&[a, b, c], &[d, e, f]);
    s.after(6_000, 8_000).then(Action::Heal);
    s.after(3_000, 4_000).silence(&[d, e, f], &[a, b, c]);
    s.after(2_000, 3_000).then(Action::Formation { voters: 3, standbys: 1 });
    s.after(4_000, 5_000).then(Action::Heal);
    s.after(3_000, 4_000).silence(&[a, b], &[c, d, e, f]);
    s.after(6_000, 8_000).then(Action::Heal);
    s.after(1_000, 2_000);
    s.done()
}
