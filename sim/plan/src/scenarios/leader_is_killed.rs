//! Scenario: failover time on a quiet LAN, after a process crash and after a power loss.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, Network, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "leader-is-killed",
    problems: &[],
    issues: "",
    description: "leaders that serve lease reads fail on a quiet LAN; writes resume within 0.5 s of a process crash \
                  and within 1.3 s of a power loss",
    plan,
};

fn plan(seed: u64) -> Plan {
    let machines = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut s = Script::of(SCENARIO.name, seed, machines).workload(|workload| {
        // With few keys, every write before the deadline can end in a conflict.
        (workload.clients, workload.keys) = (16, 2_000);
        (workload.pause_ms, workload.reads_percent) = (100, 20);
        workload.lease_reads = true;
    });
    let network = Network {
        latency_max_ms: 1,
        ..s.network()
    };
    s.then(Action::Weather { network });
    for (disk, within_ms) in [(DiskFate::Kept, 500), (DiskFate::Lost, 1_300), (DiskFate::Kept, 500)] {
        s.after(4_000, 5_000).crash(Target::Leader, disk);
        s.then(Action::ExpectWrite { within_ms });
        s.after(1_500, 2_000).start_all();
    }
    s.done()
}
