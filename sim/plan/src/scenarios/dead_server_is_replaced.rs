//! Scenario: voters fail permanently one after another, and a spare replaces each.

use super::Scenario;
use super::script::Script;
use crate::plan::{Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "dead-server-is-replaced",
    problems: &[1],
    issues: "k3s#5581, harvester#5421",
    description: "in a cluster of seven with three voters and a standby, three voters including the leader fail \
                  permanently one after another; each is replaced before the next fails, and quorum is never lost",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 7).zones(2).formation(3, 1);
    let mut victims = [Target::Leader, Target::Follower(0), Target::Follower(1)];
    let first = s.rng.below(3) as usize;
    victims.swap(0, first);
    for victim in victims {
        let fate = s.fate();
        s.after(10_000, 12_000).crash(victim, fate);
    }
    s.after(10_000, 12_000);
    s.done()
}
