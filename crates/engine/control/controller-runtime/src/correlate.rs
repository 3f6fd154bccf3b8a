//! Which events are written: the same one again raises a count, many similar ones become one, floods are cut off.
//!
//! The rules and figures are those of client-go's `EventCorrelator`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;

use crate::recorder::EventKind;

/// Most objects, and most events, that are remembered.
const REMEMBERED_MAX: usize = 4096;
/// An object may have so many events at once, and one more each [`REFILL_MS`].
const BURST: u64 = 25;
const REFILL_MS: u64 = 300_000;
/// So many events that differ only in their message within [`SIMILAR_MS`] are told one by one.
const SIMILAR_MAX: usize = 10;
const SIMILAR_MS: u64 = 600_000;
/// Longest message, bytes (upstream's validation allows 1,024).
const MESSAGE_BYTES_MAX: usize = 1024;

/// Something that was recorded.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Seen {
    pub component: &'static str,
    pub account: &'static str,
    pub object: ObjectReference,
    pub kind: EventKind,
    pub reason: &'static str,
    pub message: String,
}

/// What becomes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Too many of the object: not written.
    Drop,
    /// A new Event of that name.
    New { name: String, message: String },
    /// The Event of that name happened again.
    Again { name: String, count: u32, message: String },
}

type Subject = (&'static str, String);
type Similar = (Subject, EventKind, &'static str);

#[derive(Debug, Default)]
struct Bucket {
    used: u64,
    since_ms: u64,
}

#[derive(Debug)]
struct Known {
    name: String,
    count: u32,
    last_ms: u64,
}

#[derive(Debug, Default)]
struct Group {
    messages: Vec<String>,
    last_ms: u64,
}

/// What was seen lately.
#[derive(Debug, Default)]
pub(crate) struct Correlator {
    buckets: BTreeMap<Subject, Bucket>,
    groups: BTreeMap<Similar, Group>,
    known: BTreeMap<(Similar, String), Known>,
    number: u64,
}

impl Correlator {
    /// Judges what was recorded at a time, milliseconds since the Unix epoch.
    pub fn take(&mut self, seen: &Seen, now_ms: u64) -> Verdict {
        self.forget(now_ms);
        let object = &seen.object;
        let subject = [
            &object.kind,
            &object.namespace,
            &object.name,
            &object.uid,
            &object.field_path,
        ];
        let subject = subject.map(|part| part.as_deref().unwrap_or_default()).join("\0");
        let subject = (seen.component, subject);
        let bucket = self.buckets.entry(subject.clone()).or_default();
        let refilled = now_ms.saturating_sub(bucket.since_ms) / REFILL_MS;
        if refilled > 0 {
            bucket.used = bucket.used.saturating_sub(refilled);
            bucket.since_ms = now_ms;
        }
        if bucket.used >= BURST {
            return Verdict::Drop;
        }
        bucket.used += 1;

        let similar = (subject, seen.kind, seen.reason);
        let group = self.groups.entry(similar.clone()).or_default();
        if now_ms.saturating_sub(group.last_ms) > SIMILAR_MS {
            group.messages.clear();
        }
        group.last_ms = now_ms;
        if !group.messages.contains(&seen.message) && group.messages.len() < SIMILAR_MAX {
            group.messages.push(seen.message.clone());
        }
        let is_one_of_many = group.messages.len() >= SIMILAR_MAX;
        let prefix = if is_one_of_many {
            "(combined from similar events): "
        } else {
            ""
        };
        let mut message = format!("{prefix}{}", seen.message);
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let same = if is_one_of_many {
            String::new()
        } else {
            seen.message.clone()
        };
        if let Some(known) = self.known.get_mut(&(similar.clone(), same.clone())) {
            known.count = known.count.saturating_add(1);
            known.last_ms = now_ms;
            return Verdict::Again {
                name: known.name.clone(),
                count: known.count,
                message,
            };
        }
        self.number += 1;
        // As client-go: the object's name and the time in hexadecimal nanoseconds, made unique by our number.
        let nanos = u128::from(now_ms) * 1_000_000 + u128::from(self.number % 1_000_000);
        let name = format!("{}.{nanos:x}", object.name.as_deref().unwrap_or_default());
        let known = Known {
            name: name.clone(),
            count: 1,
            last_ms: now_ms,
        };
        self.known.insert((similar, same), known);
        Verdict::New { name, message }
    }

    /// Forgets what is old once there is too much.
    fn forget(&mut self, now_ms: u64) {
        if self.known.len() >= REMEMBERED_MAX {
            keep_newest(&mut self.known, |known| known.last_ms);
        }
        if self.groups.len() >= REMEMBERED_MAX {
            keep_newest(&mut self.groups, |group| group.last_ms);
        }
        if self.buckets.len() >= REMEMBERED_MAX {
            self.buckets
                .retain(|_, bucket| bucket.used > 1 && now_ms.saturating_sub(bucket.since_ms) < SIMILAR_MS);
            keep_newest(&mut self.buckets, |bucket| bucket.since_ms);
        }
    }
}

/// Drops the older half.
fn keep_newest<K: Ord, V>(map: &mut BTreeMap<K, V>, at: impl Fn(&V) -> u64) {
    let mut times: Vec<u64> = map.values().map(&at).collect();
    times.sort_unstable();
    let middle = times.get(times.len() / 2).copied().unwrap_or_default();
    let mut room = REMEMBERED_MAX / 2;
    map.retain(|_, value| {
        let stays = at(value) >= middle && room > 0;
        room -= usize::from(stays);
        stays
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(object: &str, message: &str) -> Seen {
        Seen {
            component: "c",
            account: "c",
            object: ObjectReference {
                name: Some(object.to_owned()),
                ..ObjectReference::default()
            },
            kind: EventKind::Normal,
            reason: "Because",
            message: message.to_owned(),
        }
    }

    #[test]
    fn the_same_again_counts_and_many_become_one() {
        let mut correlator = Correlator::default();
        let Verdict::New { name, .. } = correlator.take(&seen("a", "m0"), 1_000) else {
            panic!()
        };
        assert!(name.starts_with("a."));
        let again = correlator.take(&seen("a", "m0"), 2_000);
        assert!(matches!(again, Verdict::Again { count: 2, name: same, .. } if same == name));
        for number in 1..9 {
            let verdict = correlator.take(&seen("a", &format!("m{number}")), 3_000);
            assert!(matches!(verdict, Verdict::New { .. }));
        }
        let combined = correlator.take(&seen("a", "m9"), 4_000);
        assert!(matches!(combined, Verdict::New { message, .. } if message.starts_with("(combined from similar")));
        let combined = correlator.take(&seen("a", "m10"), 4_000);
        assert!(matches!(combined, Verdict::Again { count: 2, .. }));
    }

    #[test]
    fn a_flood_is_cut_off_and_nothing_grows_for_ever() {
        let mut correlator = Correlator::default();
        let verdicts: Vec<_> = (0..40).map(|_| correlator.take(&seen("a", "m"), 1_000_000)).collect();
        assert_eq!(verdicts.iter().filter(|v| **v != Verdict::Drop).count() as u64, BURST);
        assert_ne!(correlator.take(&seen("a", "m"), 1_000_000 + REFILL_MS), Verdict::Drop);
        for number in 0..3 * REMEMBERED_MAX {
            correlator.take(&seen(&number.to_string(), "m"), 2_000_000);
        }
        assert!(correlator.known.len() <= REMEMBERED_MAX && correlator.buckets.len() <= REMEMBERED_MAX);
    }
}
