//! Clients of etcd in the random world of a seed.

use super::Scenario;
use crate::plan::Plan;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "etcd-clients",
    pains: &[],
    pain: "",
    what: "clients of etcd read, write and delete through any member under random faults, with odd seeds by the leader's \
           lease; their history is linearizable",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut plan = crate::random(seed);
    SCENARIO.name.clone_into(&mut plan.name);
    plan.workload.etcd_clients = 6;
    plan.workload.lease_reads = seed % 2 == 1;
    plan
}
