//! Scenario: etcd clients under the faults of a random plan.

use super::Scenario;
use crate::plan::Plan;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "etcd-clients",
    problems: &[],
    issues: "",
    description: "etcd clients read, write and delete through any member under random faults, with lease reads on odd \
                  seeds; their history is linearizable",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut plan = crate::random(seed);
    SCENARIO.name.clone_into(&mut plan.name);
    plan.workload.etcd_clients = 6;
    plan.workload.lease_reads = seed % 2 == 1;
    plan
}
