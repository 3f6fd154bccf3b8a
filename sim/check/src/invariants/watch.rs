//! Watch consistency: a watch delivers every change exactly once and in order, or fails with 410 Gone.
//!
//! Kubernetes API concepts, "Efficient detection of changes" and "Watch bookmarks". etcd API guarantees for watches:
//! ordered, unique, reliable, atomic, resumable, bookmarkable.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::{Committed, History, Lineage};
use crate::record::{Timestamp, Watch, WatchEnd, WatchEvent, WatchEventKind};

/// Name of the invariant.
pub const NAME: &str = "watch: every change once, in order, without a gap";

/// Maximum time for an open watch to deliver a change after the faults end, in milliseconds.
const DELIVERED_MS: u64 = 5_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    for watch in &history.record.watches {
        let Err((at, first)) = delivered(history.lineage(), watch) else {
            continue;
        };
        // The watch may have followed a history that a recovery abandoned.
        let others = history.lineages.values().rev().skip(1);
        if others.into_iter().all(|lineage| delivered(lineage, watch).is_err()) {
            return Err(Violation::new(NAME, at, format!("{} {first}", describe(watch))));
        }
    }
    resumed(history)?;
    caught_up(history)
}

fn describe(watch: &Watch) -> String {
    format!(
        "client {}'s watch of {} at machine {} from revision {}, opened at {},",
        watch.client, watch.prefix, watch.machine, watch.from, watch.opened
    )
}

/// Returns the revision up to which `watch` claims to have delivered all events.
fn position(watch: &Watch) -> u64 {
    watch
        .seen
        .iter()
        .map(|seen| seen.revision)
        .max()
        .unwrap_or(0)
        .max(watch.from)
}

fn wanted<'f, 'a>(lineage: &'f Lineage<'a>, watch: &Watch) -> impl Iterator<Item = &'f Committed<'a>> {
    let from = lineage.changes.partition_point(|c| c.change.revision <= watch.from);
    lineage.changes[from..]
        .iter()
        .filter(|c| c.change.key.starts_with(&watch.prefix))
}

fn delivered(lineage: &Lineage<'_>, watch: &Watch) -> Result<(), (Timestamp, String)> {
    let mut wanted = wanted(lineage, watch).peekable();
    let mut last = watch.from;
    for seen in &watch.seen {
        if seen.revision < last {
            return Err((seen.at, format!("went back to {seen} after {last}")));
        }
        last = seen.revision;
        if seen.kind == WatchEventKind::Bookmark {
            if let Some(missing) = wanted.next_if(|next| next.change.revision <= seen.revision) {
                return Err((seen.at, format!("skipped {} before {seen}", name(missing))));
            }
            continue;
        }
        match wanted.next() {
            None => return Err((seen.at, format!("saw {seen}, which was never committed"))),
            Some(next) if !is_of(next, seen) => {
                let want = name(next);
                return Err((seen.at, format!("saw {seen}, expected {want}")));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

fn is_of(committed: &Committed<'_>, seen: &WatchEvent) -> bool {
    let change = committed.change;
    let same = match (&seen.kind, change.value.as_deref()) {
        (WatchEventKind::Added { key, value }, Some(want)) => !committed.existed && *key == change.key && value == want,
        (WatchEventKind::Modified { key, value }, Some(want)) => {
            committed.existed && *key == change.key && value == want
        }
        (WatchEventKind::Deleted { key }, None) => *key == change.key,
        _ => false,
    };
    same && seen.revision == change.revision
}

fn name(committed: &Committed<'_>) -> String {
    let change = committed.change;
    let (kind, value) = match (&change.value, committed.existed) {
        (None, _) => ("DELETED", String::new()),
        (Some(value), true) => ("MODIFIED", format!(" = {value}")),
        (Some(value), false) => ("ADDED", format!(" = {value}")),
    };
    format!("{kind} {}{value} at revision {}", change.key, change.revision)
}

/// Checks that each watch resumes where the client's previous one ended, unless that one ended with 410 Gone.
fn resumed(history: &History<'_>) -> Result<(), Violation> {
    let mut before: BTreeMap<(u32, &str), &Watch> = BTreeMap::new();
    let mut watches: Vec<&Watch> = history.record.watches.iter().collect();
    watches.sort_by_key(|watch| watch.opened);
    for watch in watches {
        let Some(last) = before.insert((watch.client, &watch.prefix), watch) else {
            continue;
        };
        if last.end != WatchEnd::Gone && watch.from > position(last) {
            let message = format!(
                "{} leaves a gap: the previous watch, opened at {}, reached revision {} and did not end with 410 Gone",
                describe(watch),
                last.opened,
                position(last)
            );
            return Err(Violation::new(NAME, watch.opened, message));
        }
    }
    Ok(())
}

/// Checks that open watches delivered all sufficiently old changes by the end of the run.
fn caught_up(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let due_ms = record.ended.at_ms.saturating_sub(DELIVERED_MS);
    if record.faults_end.at_ms > due_ms {
        return Ok(());
    }
    for watch in &record.watches {
        let halted = |last: &&crate::record::FinalState| {
            last.machine == watch.machine && (last.halted.is_some() || !last.running)
        };
        if watch.end != WatchEnd::Open || watch.opened.at_ms > due_ms || record.finals.iter().any(|last| halted(&last))
        {
            continue;
        }
        let reached = position(watch);
        let missing = wanted(history.lineage(), watch).find(|c| c.change.revision > reached && c.at.at_ms <= due_ms);
        if let Some(missing) = missing {
            let message = format!(
                "{} never delivered {}, committed at {}, before the run ended at {}",
                describe(watch),
                name(missing),
                missing.at,
                record.ended
            );
            return Err(Violation::new(NAME, missing.at, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, assert_only};

    fn watched() -> TestCluster {
        let mut cluster = TestCluster::founded();
        cluster.create("/w/a", "v1");
        cluster.watch("/w/");
        cluster.create("/w/b", "v2");
        cluster.create("/other/b", "v3");
        cluster.update("/w/a", "v4");
        cluster.delete("/w/b");
        cluster
    }

    #[test]
    fn dropped_duplicated_or_wrong_events_are_detected() {
        let corruptions: [fn(&mut Watch); 6] = [
            // A dropped event, a duplicate event and two swapped events.
            |watch| drop(watch.seen.remove(1)),
            |watch| watch.seen.insert(1, watch.seen[1].clone()),
            |watch| watch.seen.swap(0, 1),
            |watch| {
                watch.seen[0].kind = WatchEventKind::Modified {
                    key: "/w/b".into(),
                    value: "v2".into(),
                }
            },
            |watch| {
                watch.seen[1].kind = WatchEventKind::Modified {
                    key: "/w/a".into(),
                    value: "v2".into(),
                }
            },
            |watch| watch.seen[2].revision += 1,
        ];
        for wrong in corruptions {
            let mut record = watched().finish();
            wrong(record.watches.last_mut().unwrap());
            assert_only(&record, NAME);
        }
    }

    #[test]
    fn bookmark_that_skips_an_event_is_detected() {
        let mut record = watched().finish();
        let watch = record.watches.last_mut().unwrap();
        let last = watch.seen.last_mut().unwrap();
        last.kind = WatchEventKind::Bookmark;
        assert_only(&record, NAME);
    }

    #[test]
    fn undelivered_event_on_open_watch_is_detected() {
        let mut record = watched().finish();
        record.watches.last_mut().unwrap().seen.pop();
        assert_only(&record, NAME);
        // After a watch closes, the client is responsible for resuming.
        record.watches.last_mut().unwrap().end = WatchEnd::Closed;
        assert!(crate::check_all(&record).is_empty());
    }

    #[test]
    fn gap_between_resumed_watches_is_detected() {
        let mut record = watched().finish();
        let mut first = record.watches.pop().unwrap();
        let mut second = first.clone();
        let cut = first.seen.split_off(1);
        first.end = WatchEnd::Closed;
        second.opened = cut[0].at;
        (second.from, second.seen) = (cut[0].revision, cut[1..].to_vec());
        record.watches.extend([first, second]);
        assert_only(&record, NAME);
        let n = record.watches.len() - 2;
        record.watches[n].end = WatchEnd::Gone;
        assert!(crate::check_all(&record).is_empty());
    }
}
