//! Which events are written: the same one again raises a count, many similar ones become one, floods are cut off.
//!
//! The figures are those of client-go's `EventCorrelator`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{Kind, Seen};

/// Most objects that are remembered.
const OBJECTS_MAX: usize = 2048;
/// An object may have so many events at once, and one more each [`REFILL_MS`].
const BURST: u64 = 25;
const REFILL_MS: u64 = 300_000;
/// So many events of one reason that differ in their message are told one by one.
const SIMILAR_MAX: usize = 10;
/// What didn't happen for so long is something new when it happens again.
const SIMILAR_MS: u64 = 600_000;
/// Longest message, bytes: that of the API.
const MESSAGE_BYTES_MAX: usize = 1024;

/// What becomes of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Too many of the object: not written.
    Drop,
    /// A new Event of that name.
    New { name: String, message: String },
    /// The Event of that name happened again.
    Again { name: String, message: String, count: i32 },
}

#[derive(Debug)]
struct Written {
    name: String,
    count: i32,
    last_ms: u64,
}

/// What was seen of one object lately.
#[derive(Debug, Default)]
struct Object {
    used: u64,
    refilled_ms: u64,
    last_ms: u64,
    /// By reason and message; the message is empty for many that became one.
    written: BTreeMap<(Kind, Cow<'static, str>, String), Written>,
}

/// What was seen lately.
#[derive(Debug, Default)]
pub(super) struct Correlator {
    objects: BTreeMap<String, Object>,
    number: u64,
}

impl Correlator {
    /// Judges what was recorded at a time, milliseconds since the Unix epoch.
    pub fn take(&mut self, seen: &Seen, now_ms: u64) -> Verdict {
        if self.objects.len() >= OBJECTS_MAX {
            self.forget();
        }
        let reference = &seen.object;
        let key = [
            &reference.namespace,
            &reference.name,
            &reference.uid,
            &reference.field_path,
        ];
        let key = key.map(|part| part.as_deref().unwrap_or_default()).join("\0");
        let object = self.objects.entry(key).or_default();
        let refilled = now_ms.saturating_sub(object.refilled_ms) / REFILL_MS;
        if refilled > 0 {
            object.used = object.used.saturating_sub(refilled);
            object.refilled_ms = now_ms;
        }
        object.last_ms = now_ms;
        if object.used >= BURST {
            return Verdict::Drop;
        }
        object.used += 1;

        object
            .written
            .retain(|_, written| now_ms.saturating_sub(written.last_ms) <= SIMILAR_MS);
        let similar = object.written.keys();
        let similar = similar.filter(|(kind, reason, _)| *kind == seen.kind && *reason == seen.reason);
        let similar = similar.count();
        let same = (seen.kind, seen.reason.clone(), seen.message.clone());
        let is_one_of_many = similar >= SIMILAR_MAX && !object.written.contains_key(&same);
        let (same, message) = if is_one_of_many {
            let message = format!("(combined from similar events): {}", seen.message);
            ((seen.kind, seen.reason.clone(), String::new()), message)
        } else {
            (same, seen.message.clone())
        };
        let message = cut(message);
        if let Some(written) = object.written.get_mut(&same) {
            written.count = written.count.saturating_add(1);
            written.last_ms = now_ms;
            return Verdict::Again {
                name: written.name.clone(),
                message,
                count: written.count,
            };
        }
        self.number += 1;
        // As client-go: the object's name and the time in hexadecimal nanoseconds, made unique by our number.
        let nanos = u128::from(now_ms) * 1_000_000 + u128::from(self.number % 1_000_000);
        let name = format!("{}.{nanos:x}", reference.name.as_deref().unwrap_or_default());
        let written = Written {
            name: name.clone(),
            count: 1,
            last_ms: now_ms,
        };
        object.written.insert(same, written);
        Verdict::New { name, message }
    }

    /// Drops the half of the objects that was not seen for longest.
    fn forget(&mut self) {
        let mut times: Vec<u64> = self.objects.values().map(|object| object.last_ms).collect();
        times.sort_unstable();
        let middle = times[times.len() / 2];
        let mut room = OBJECTS_MAX / 2;
        self.objects.retain(|_, object| {
            let stays = object.last_ms >= middle && room > 0;
            room -= usize::from(stays);
            stays
        });
    }
}

fn cut(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    message
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;

    fn seen(object: &str, message: &str) -> Seen {
        Seen {
            object: ObjectReference {
                name: Some(object.to_owned()),
                ..ObjectReference::default()
            },
            kind: Kind::Warning,
            reason: "BackOff".into(),
            message: message.to_owned(),
            at_ms: 0,
        }
    }

    #[test]
    fn the_same_again_counts_and_many_become_one() {
        let mut correlator = Correlator::default();
        let Verdict::New { name, .. } = correlator.take(&seen("a", "m0"), 1_000) else {
            panic!("the first one is new")
        };
        assert!(name.starts_with("a."));
        let again = correlator.take(&seen("a", "m0"), 2_000);
        assert!(matches!(again, Verdict::Again { count: 2, name: same, .. } if same == name));
        for number in 1..10 {
            let verdict = correlator.take(&seen("a", &format!("m{number}")), 3_000);
            assert!(matches!(verdict, Verdict::New { .. }));
        }
        let combined = correlator.take(&seen("a", "m10"), 4_000);
        assert!(matches!(combined, Verdict::New { message, .. } if message.starts_with("(combined from similar")));
        let combined = correlator.take(&seen("a", "m11"), 4_000);
        assert!(matches!(combined, Verdict::Again { count: 2, .. }));
        // After a while it is news again.
        let news = correlator.take(&seen("a", "m0"), 5_000 + SIMILAR_MS);
        assert!(matches!(news, Verdict::New { .. }));
    }

    #[test]
    fn a_flood_is_cut_off_and_nothing_grows_for_ever() {
        let mut correlator = Correlator::default();
        let verdicts: Vec<_> = (0..40).map(|_| correlator.take(&seen("a", "m"), 1_000_000)).collect();
        assert_eq!(verdicts.iter().filter(|v| **v != Verdict::Drop).count() as u64, BURST);
        assert_ne!(correlator.take(&seen("a", "m"), 1_000_000 + REFILL_MS), Verdict::Drop);
        for number in 0..3 * OBJECTS_MAX {
            correlator.take(&seen(&number.to_string(), "m"), 2_000_000);
        }
        assert!(correlator.objects.len() <= OBJECTS_MAX);
    }
}
