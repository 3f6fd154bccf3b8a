//! Leaders die while a Deployment is rolled out, a Job runs and a namespace is deleted.

use super::Scenario;
use super::script::Script;
use crate::plan::{Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "leader-dies-mid-rollout",
    pains: &[],
    pain: "",
    what: "an operator rolls out two versions of a deployment, runs a job and deletes a full namespace while leaders die \
           one after another; all of it ends, and no pod is created twice",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4).formation(3, 1).workload(|workload| {
        workload.clients = 1;
        workload.leases = 0;
        workload.rollout = 200;
    });
    for _ in 0..s.rng.between(2, 3) {
        let disk = s.fate();
        s.after(200, 700).crash(Target::Leader, disk);
        s.after(1_000, 3_000).start_all();
    }
    s.done()
}
