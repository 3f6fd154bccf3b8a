//! Volume failover, in two models: `data` for the replicas and `leases` for the pods.

mod data;
mod disk;
mod leases;
mod machine;
mod shared;

use std::collections::BTreeMap;

use engenho_replication::{Cluster, NodeFacts, Peer, Record, Wish, plan};

use self::data::{Budget, Data, Start};
use self::leases::{Copies, Leases};
use crate::{Bounds, Bug, Report, Suite, explore};

const ONE_WRITER: &str = "one writer";
const ONE_POD: &str = "one pod";
const NO_LOST_WRITE: &str = "no acknowledged write is lost";
const PROGRESS: &str = "progress after healing";

const NAMES: [&str; 3] = ["a", "b", "c"];
const PLANS_MAX: usize = 16;

const fn bug(name: &'static str, caught_by: &'static str) -> Bug {
    Bug { name, caught_by }
}

/// The checks of volume failover.
pub const SUITE: Suite = Suite {
    name: "volumes",
    check,
    bugs: &[
        bug("lease-never-expires", ONE_POD),
        bug("lease-from-any-copy", ONE_POD),
        bug("grant-after-detach", ONE_POD),
        bug("forget-grants", ONE_POD),
        bug("skip-lease-wait", ONE_POD),
        bug("ignore-renewals", ONE_POD),
        bug("confirm-with-device", ONE_POD),
        bug("join-without-wait", ONE_POD),
        bug("no-fence", ONE_WRITER),
        bug("obey-old-session", ONE_WRITER),
        bug("first-answer-wins", NO_LOST_WRITE),
        bug("skip-flush", NO_LOST_WRITE),
        bug("drop-without-commit", NO_LOST_WRITE),
        bug("promote-early", NO_LOST_WRITE),
        bug("skip-joined-target", NO_LOST_WRITE),
        bug("trust-rebooted", NO_LOST_WRITE),
        bug("no-resend", PROGRESS),
        bug("drop-last-copy", PROGRESS),
    ],
};

/// Explores both models. With a planted bug, it stops at the first violation.
pub fn check(bounds: Bounds, bug: Option<&'static str>) -> Vec<Report> {
    let leases = |copies, tick_ms, ticks, restarts| {
        let case = format!("leases: {copies:?}, {ticks} ticks of {tick_ms} ms, {restarts} restarts");
        let model = Leases {
            copies,
            tick_ms,
            ticks,
            restarts,
            bug,
        };
        explore(&case, model)
    };
    let data = |nodes, start, [writes, moves, faults, repairs, checkpoints]: [u8; 5]| {
        let budget = Budget {
            writes,
            moves,
            faults,
            repairs,
            checkpoints,
        };
        let case = format!("data: {nodes} nodes, {start:?}, {budget:?}");
        explore(&case, Data::new(nodes, start, budget, bug))
    };
    let small: [&dyn Fn() -> Report; 4] = [
        &|| leases(Copies::Two, 7_000, 4, 1),
        &|| leases(Copies::Three, 7_000, 3, 0),
        &|| leases(Copies::Joining, 7_000, 4, 0),
        &|| data(2, Start::Healthy, [1, 1, 0, 0, 0]),
    ];
    let larger: [&dyn Fn() -> Report; 10] = [
        &|| data(2, Start::Healthy, [1, 1, 1, 0, 0]),
        &|| data(2, Start::Stale, [1, 1, 0, 0, 0]),
        &|| data(2, Start::Stale, [1, 0, 1, 0, 0]),
        &|| data(2, Start::Healthy, [1, 0, 2, 0, 0]),
        &|| data(2, Start::Healthy, [1, 0, 1, 1, 1]),
        &|| data(2, Start::Healthy, [2, 1, 0, 0, 1]),
        &|| data(3, Start::Healthy, [1, 1, 0, 0, 0]),
        &|| leases(Copies::Two, 7_000, 5, 2),
        &|| leases(Copies::Three, 7_000, 4, 1),
        &|| leases(Copies::Joining, 7_000, 5, 1),
    ];
    let larger = larger.into_iter().filter(|_| matches!(bounds, Bounds::Full));
    let mut reports = Vec::<Report>::new();
    for case in small.into_iter().chain(larger) {
        reports.push(case());
        if bug.is_some() && reports.iter().any(|report| !report.violations.is_empty()) {
            break;
        }
    }
    reports
}

/// Plants a bug, or none, on this thread.
fn enable(_bug: Option<&'static str>) {
    #[cfg(feature = "mutations")]
    engenho_replication::mutation::set(_bug);
}

fn index_of(name: &str) -> usize {
    NAMES
        .iter()
        .position(|known| *known == name)
        .expect("a node of the model")
}

/// Returns a cluster in which only the first two nodes get new copies, and none is rebuilt.
fn cluster(now_ms: u64, is_alive: impl Fn(usize) -> bool) -> Cluster {
    let facts = |node: usize| NodeFacts {
        alive: is_alive(node),
        eligible: node < 2,
        free_bytes: 1,
        peer: Peer {
            key: NAMES[node].to_owned(),
            address: String::new(),
        },
        ..NodeFacts::default()
    };
    Cluster {
        guarded: true,
        now_ms,
        rebuild_after_ms: 1 << 40,
        nodes: (0..NAMES.len())
            .map(|node| (NAMES[node].to_owned(), facts(node)))
            .collect(),
        ..Cluster::default()
    }
}

/// Plans until the record stays the same. Returns it if it has changed.
fn plan_fully(
    record: &Record,
    reports: &BTreeMap<String, engenho_replication::Report>,
    wish: &Wish,
    cluster: &Cluster,
) -> Option<Record> {
    let mut changed: Option<Record> = None;
    for _ in 0..PLANS_MAX {
        let last = changed.as_ref().unwrap_or(record);
        let next = plan(last, reports, wish, cluster).record;
        if next.revision == last.revision {
            return changed;
        }
        changed = Some(next);
    }
    panic!("the planner does not come to rest: {changed:?}");
}
