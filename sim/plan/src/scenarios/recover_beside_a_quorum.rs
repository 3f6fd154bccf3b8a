//! An operator recovers a replica that was only cut off.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "recover-beside-a-quorum",
    pains: &[],
    pain: "",
    what: "a replica that is cut off is recovered, and its link returns; the side with the quorum refuses that and goes on",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4);
    let machine = s.rng.below(4) as u16;
    s.after(1_000, 2_000).then(Action::RecoverAlone { machine });
    s.done()
}
