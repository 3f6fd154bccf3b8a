//! Durability: no acknowledged write is lost, no rejected write is applied, and no write is applied twice.
//!
//! etcd API guarantees: durability ("any completed operations are durable") and atomicity. Every acknowledged write
//! survives a power loss (docs/DISTRIBUTED.md). Writes abandoned by a recovery are lost by the operator's decision, and
//! count as durable if they are in the abandoned history.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::{Committed, History, Lineage};
use crate::record::{Call, DurableLog, Op, Outcome};

/// Name of the invariant.
pub const NAME: &str = "acknowledged: no acknowledged write is lost, no refused one happens";

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    // Without applied entries there is nothing to compare against.
    if history.entries.is_empty() {
        return Ok(());
    }
    for op in &history.record.ops {
        let value = match &op.call {
            Call::Create { value } | Call::Update { value, .. } => Some(value.as_str()),
            Call::Delete { .. } => None,
            Call::Get => continue,
        };
        match (&op.outcome, value) {
            (Outcome::Written { revision }, _) => written(history, op, value, *revision)?,
            (Outcome::Unknown, _) | (_, None) => {}
            (_, Some(value)) => refused(history, op, value)?,
        }
        if let Some(value) = value {
            once(history, op, value)?;
        }
    }
    only_sent_values(history)?;
    forgotten(history)
}

/// Checks that some replica still has the last acknowledged write of the surviving history at the end: as an applied
/// entry, in a durable log, or in the snapshot that replaced purged entries. Logs have no holes, and other invariants
/// compare their contents.
fn forgotten(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let of_finals = record
        .finals
        .iter()
        .filter(|last| last.running && last.epoch == history.surviving);
    let applied = of_finals.filter_map(|last| last.applied);
    let mut images: BTreeMap<u16, &DurableLog> = BTreeMap::new();
    for image in &record.logs {
        if history.branch(image.machine, image.epoch, image.at) == history.surviving {
            images.insert(image.machine, image);
        }
    }
    let logged = images
        .values()
        .map(|image| image.entries.keys().next_back().copied().unwrap_or(0).max(image.purged));
    // Zero means that no log was readable, unless the run recorded no final states.
    let kept = applied.chain(logged).max().unwrap_or(0);
    if record.finals.is_empty() {
        return Ok(());
    }
    for op in &record.ops {
        let Outcome::Written {
            revision: revision @ 1..,
        } = op.outcome
        else {
            continue;
        };
        let mut changes = history.lineage().of_key(&op.key);
        if let Some(committed) = changes.find(|c| c.change.revision == revision && c.index > kept) {
            let message = format!(
                "{op}\nbut no replica has more than {kept} entries at the end, and the write was entry {}",
                committed.index
            );
            return Err(Violation::new(NAME, record.ended, message));
        }
    }
    Ok(())
}

fn written(history: &History<'_>, op: &Op, value: Option<&str>, revision: u64) -> Result<(), Violation> {
    let is_it = |committed: &&Committed<'_>| {
        let change = committed.change;
        let in_time = op.invoked <= committed.at && op.returned.is_none_or(|returned| committed.at <= returned);
        let same = change.key == op.key && change.value.as_deref() == value;
        // A value identifies its write. A delete without a revision is matched by key only.
        same && (change.revision == revision || revision == 0) && in_time
    };
    let has = |lineage: &Lineage<'_>| lineage.of_key(&op.key).any(|committed| is_it(&committed));
    if history.lineages.values().any(has) {
        return Ok(());
    }
    let at = op.returned.unwrap_or(op.invoked);
    let instead = match value {
        Some(value) => history.lineage().of_value(value).next(),
        None => history
            .lineage()
            .of_key(&op.key)
            .find(|c| c.change.revision == revision),
    };
    let message = match instead {
        Some(committed) => format!(
            "{op}\nbut entry {}, first applied at {}, changed {} to {:?} at revision {}",
            committed.index, committed.at, committed.change.key, committed.change.value, committed.change.revision
        ),
        None => format!("{op}\nbut no replica ever applied it"),
    };
    Err(Violation::new(NAME, at, message))
}

fn refused(history: &History<'_>, op: &Op, value: &str) -> Result<(), Violation> {
    let happened = history
        .lineages
        .values()
        .find_map(|lineage| lineage.of_value(value).next());
    let Some(committed) = happened else { return Ok(()) };
    let message = format!(
        "{op}\nbut it was applied: entry {}, first applied at {}",
        committed.index, committed.at
    );
    Err(Violation::new(NAME, committed.at, message))
}

fn once(history: &History<'_>, op: &Op, value: &str) -> Result<(), Violation> {
    for lineage in history.lineages.values() {
        let mut all = lineage.of_value(value);
        if let (Some(first), Some(again)) = (all.next(), all.next()) {
            let message = format!("{op}\nwas applied twice: entries {} and {}", first.index, again.index);
            return Err(Violation::new(NAME, again.at, message));
        }
    }
    Ok(())
}

/// Checks that every committed value of a workload key was sent by a client before it was committed.
fn only_sent_values(history: &History<'_>) -> Result<(), Violation> {
    let mut keys: BTreeMap<&str, BTreeMap<&str, &Op>> = BTreeMap::new();
    for op in &history.record.ops {
        let values = keys.entry(op.key.as_str()).or_default();
        if let Call::Create { value } | Call::Update { value, .. } = &op.call {
            values.insert(value, op);
        }
    }
    for (key, values) in &keys {
        for committed in history.lineages.values().flat_map(|lineage| lineage.of_key(key)) {
            let Some(value) = committed.change.value.as_deref().filter(|value| !value.is_empty()) else {
                continue;
            };
            if values.get(value).is_none_or(|op| committed.at < op.invoked) {
                let message = format!(
                    "entry {} changed {key} to {value}, which no client had sent",
                    committed.index
                );
                return Err(Violation::new(NAME, committed.at, message));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, assert_only, valid_record};

    #[test]
    fn acknowledged_write_that_was_never_applied_is_detected() {
        let mut record = valid_record();
        let last = record.ops.last().unwrap();
        let (client, machine, at) = (last.client, last.machine, last.returned.unwrap());
        let revision = record.applied.last().unwrap().revision;
        let returned = Some(record.next());
        record.ops.push(Op {
            client,
            machine,
            key: "/lost/a".into(),
            call: Call::Create { value: "lost".into() },
            invoked: at,
            returned,
            outcome: Outcome::Written { revision },
        });
        assert_only(&record, NAME);
    }

    #[test]
    fn acknowledged_write_missing_from_all_replicas_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.create("/w/a", "v1");
        let mut record = cluster.finish();
        assert_eq!(forgotten(&History::new(&record)), Ok(()));
        let index = record.applied.last().unwrap().index;
        for image in &mut record.logs {
            image.entries.retain(|at, _| *at < index);
        }
        assert_eq!(forgotten(&History::new(&record)), Ok(()), "it is still applied");
        for last in &mut record.finals {
            last.applied = Some(index - 1);
        }
        assert!(forgotten(&History::new(&record)).is_err());
    }

    #[test]
    fn rejected_write_that_was_applied_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.create("/w/a", "v1");
        let mut record = cluster.finish();
        let op = record.ops.last_mut().unwrap();
        op.outcome = Outcome::Refused { code: 503 };
        assert_only(&record, NAME);
    }

    #[test]
    fn write_applied_twice_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.create("/w/a", "v1");
        cluster.commit(vec![("/w/a", None)]);
        cluster.commit(vec![("/w/a", Some("v1"))]);
        let mut record = cluster.finish();
        record.ops.last_mut().unwrap().outcome = Outcome::Unknown;
        record.ops.last_mut().unwrap().returned = None;
        assert_only(&record, NAME);
    }

    #[test]
    fn value_that_no_client_sent_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.create("/w/a", "v1");
        cluster.commit(vec![("/w/a", Some("from nowhere"))]);
        assert_only(&cluster.finish(), NAME);
    }
}
