//! List consistency: a list is a snapshot of one revision, and is not stale.
//!
//! Kubernetes API concepts, "The resourceVersion parameter": a list without one returns the most recent data,
//! consistent as of its resourceVersion. KEP-2340 (consistent reads from cache) keeps that guarantee.

use super::Violation;
use crate::history::{History, Lineage};
use crate::record::{List, Outcome, Timestamp};

/// Name of the invariant.
pub const NAME: &str = "lists: a list is the state of its revision, no older than what was acknowledged before";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let newest = Newest::new(history);
    for list in &history.record.lists {
        // A response can be in flight while its machine is restored.
        let branches = [list.invoked, list.returned].map(|at| history.branch_at(list.machine, at));
        let first = compare(history.lineage(), list);
        let other = || {
            branches
                .iter()
                .filter_map(|branch| history.lineages.get(branch))
                .any(|lineage| compare(lineage, list).is_none())
        };
        if let Some(message) = first {
            if history.surviving == 1 || !other() {
                return Err(Violation::new(
                    NAME,
                    list.returned,
                    format!("{} {message}", describe(list)),
                ));
            }
            // The list came from a history that was later abandoned.
            continue;
        }
        if let Some((revision, at)) = newest
            .before(list.invoked)
            .filter(|(newest, _)| *newest > list.revision)
            && !history.is_from_abandoned(list.machine, list.returned)
        {
            let message = format!("is older than revision {revision}, acknowledged at {at}");
            return Err(Violation::new(
                NAME,
                list.returned,
                format!("{} {message}", describe(list)),
            ));
        }
    }
    Ok(())
}

fn describe(list: &List) -> String {
    format!(
        "client {}'s list of {} at machine {}, {} .. {}, revision {}",
        list.client, list.prefix, list.machine, list.invoked, list.returned, list.revision
    )
}

fn compare(lineage: &Lineage<'_>, list: &List) -> Option<String> {
    let want = lineage.at_revision(&list.prefix, list.revision);
    for (key, (value, revision)) in &list.items {
        match want.get(key.as_str()) {
            None => return Some(format!("has {key} = {value}, which did not exist at that revision")),
            Some(want) if *want != (value.as_str(), *revision) => {
                let (want, at) = want;
                return Some(format!("has {key} = {value} at {revision}, expected {want} at {at}"));
            }
            Some(_) => {}
        }
    }
    let missing = want.iter().find(|(key, _)| !list.items.contains_key(**key))?;
    Some(format!(
        "lacks {} = {} of revision {}",
        missing.0, missing.1.0, missing.1.1
    ))
}

/// Highest acknowledged revision of the surviving history, over time.
struct Newest(Vec<(Timestamp, u64)>);

impl Newest {
    fn new(history: &History<'_>) -> Self {
        let ops = history.record.ops.iter().filter_map(|op| {
            let Outcome::Written {
                revision: revision @ 1..,
            } = op.outcome
            else {
                return None;
            };
            let mut changes = history.lineage().of_key(&op.key);
            changes
                .any(|c| c.change.revision == revision)
                .then_some((op.returned?, revision))
        });
        let mut all: Vec<_> = ops.collect();
        all.sort_unstable();
        let mut newest = 0;
        for (_, revision) in &mut all {
            newest = newest.max(*revision);
            *revision = newest;
        }
        Self(all)
    }

    fn before(&self, at: Timestamp) -> Option<(u64, Timestamp)> {
        let until = self.0.partition_point(|(returned, _)| *returned < at);
        self.0.get(until.checked_sub(1)?).map(|(at, revision)| (*revision, *at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, assert_only};

    fn listed() -> (TestCluster, usize) {
        let mut cluster = TestCluster::founded();
        cluster.create("/w/a", "v1");
        cluster.create("/w/b", "v2");
        cluster.update("/w/a", "v3");
        cluster.create("/other/a", "v4");
        cluster.list("/w/");
        let n = cluster.record.lists.len() - 1;
        (cluster, n)
    }

    #[test]
    fn list_that_differs_from_its_revision_is_detected() {
        let corruptions: [fn(&mut List); 4] = [
            |list| drop(list.items.remove("/w/b")),
            |list| drop(list.items.insert("/w/c".into(), ("v9".into(), 1))),
            |list| list.items.get_mut("/w/a").unwrap().0 = "v1".into(),
            |list| list.items.get_mut("/w/a").unwrap().1 -= 1,
        ];
        for wrong in corruptions {
            let (cluster, n) = listed();
            let mut record = cluster.finish();
            wrong(&mut record.lists[n]);
            assert_only(&record, NAME);
        }
    }

    #[test]
    fn stale_list_is_detected() {
        let (mut cluster, n) = listed();
        let old = cluster.record.lists[n].clone();
        cluster.update("/w/a", "v5");
        cluster.list("/w/");
        let mut record = cluster.finish();
        let list = record.lists.last_mut().unwrap();
        (list.revision, list.items) = (old.revision, old.items);
        assert_only(&record, NAME);
    }
}
