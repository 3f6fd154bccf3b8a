//! Scenario: leaders that serve lease reads are isolated or transfer leadership.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "reads-by-lease",
    problems: &[],
    issues: "",
    description: "leaders serve lease reads and are isolated, some during a leadership transfer; no read is stale",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3).workload(|workload| {
        (workload.clients, workload.etcd_clients, workload.keys) = (6, 6, 1);
        (workload.pause_ms, workload.reads_percent) = (60, 85);
        workload.lease_reads = true;
    });
    for round in 0..4 {
        s.after(2_000, 3_000);
        if round % 2 == 1 {
            s.then(Action::Transfer);
        }
        s.after(1, 20).then(Action::IsolateLeader);
        s.after(2_000, 3_000).then(Action::Heal);
    }
    s.done()
}
