//! Scenario: an operator runs recovery on a replica that was only partitioned.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "recover-beside-a-quorum",
    problems: &[],
    issues: "",
    description: "recovery runs on a partitioned replica, and the partition heals; the side with the quorum rejects \
                  the recovery and continues",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4);
    let machine = s.rng.below(4) as u16;
    s.after(1_000, 2_000).then(Action::RecoverAlone { machine });
    s.done()
}
