//! Scenario: heavy gossip loss and asymmetric partitions.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Network, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "gossip-lost",
    problems: &[13],
    issues: "kairos-provider#909",
    description: "machines join under packet loss while workers are partitioned in one direction; members later catch \
                  up on lost gossip, none is stranded, and none is treated as dead on gossip alone",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 7).later(2);
    let normal = s.network();
    let loss_permille = s.rng.between(60, 150) as u16;
    s.after(1_000, 2_000).then(Action::Weather {
        network: Network { loss_permille, ..normal },
    });
    s.after(300, 1_500).then(Action::Join { machine: 5 });
    s.after(1_000, 3_000).then(Action::OneWay {
        from: Target::Leader,
        to: Target::Worker(0),
    });
    s.after(300, 1_500).then(Action::Join { machine: 6 });
    s.after(3_000, 5_000).then(Action::OneWay {
        from: Target::Worker(1),
        to: Target::Leader,
    });
    s.then(Action::Transfer);
    s.after(4_000, 6_000).then(Action::Heal);
    s.after(2_000, 3_000).then(Action::Weather { network: normal });
    s.after(2_000, 3_000);
    s.done()
}
