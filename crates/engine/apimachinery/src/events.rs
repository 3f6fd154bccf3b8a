//! Event correlator: de-duplication, aggregation and rate limiting of Events, after client-go's `EventCorrelator`.
//!
//! A repeated event raises the count of the first one. Many events that differ only in their message are combined into
//! one. A token bucket for each object drops floods.

use std::collections::BTreeMap;

/// Maximum number of entries in each of the correlator's caches.
const CACHE_ENTRIES_MAX: usize = 4096;
/// Size of an object's token bucket.
const BURST: u64 = 25;
/// The bucket gains one token in this interval.
const REFILL_MS: u64 = 300_000;
/// Number of distinct messages of one reason from which events are combined.
const SIMILAR_MAX: usize = 10;
/// A reason's messages are forgotten after this long without an event.
const SIMILAR_MS: u64 = 600_000;
/// Maximum length of a message that the API accepts.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The `type` of an Event. The `Debug` form is the API value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// Expected operation.
    Normal,
    /// A problem that may need attention.
    Warning,
}

/// The fields of an Event that correlation depends on.
#[derive(Debug, Clone, Copy)]
pub struct Occurrence<'a> {
    /// `source.component`.
    pub component: &'a str,
    /// `involvedObject.kind`.
    pub object_kind: Option<&'a str>,
    /// `involvedObject.namespace`.
    pub namespace: Option<&'a str>,
    /// `involvedObject.name`.
    pub name: Option<&'a str>,
    /// `involvedObject.uid`.
    pub uid: Option<&'a str>,
    /// `involvedObject.fieldPath`.
    pub field_path: Option<&'a str>,
    /// `type`.
    pub kind: EventKind,
    /// `reason`.
    pub reason: &'a str,
    /// `message`.
    pub message: &'a str,
}

/// The write that an occurrence results in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write nothing: the object has exceeded its rate limit.
    Drop,
    /// Create an Event.
    Create {
        /// `metadata.name` of the new Event.
        name: String,
        /// The message, truncated to the API's limit.
        message: String,
    },
    /// Patch an existing Event.
    Update {
        /// `metadata.name` of the existing Event.
        name: String,
        /// The new `count`.
        count: i32,
        /// The message, truncated to the API's limit.
        message: String,
    },
}

/// Source and involved object, type and reason: the key of events that differ only in their message.
type GroupKey = (String, EventKind, String);

#[derive(Debug, Default)]
struct TokenBucket {
    used: u64,
    refilled_ms: u64,
}

/// The messages of one group that have an Event of their own.
#[derive(Debug, Default)]
struct Group {
    messages: Vec<String>,
    last_ms: u64,
}

#[derive(Debug)]
struct Written {
    name: String,
    count: i32,
    last_ms: u64,
}

/// Decides for each recorded event whether to create an Event, update one or drop it. Its memory is bounded.
#[derive(Debug, Default)]
pub struct Correlator {
    /// By source and involved object.
    buckets: BTreeMap<String, TokenBucket>,
    groups: BTreeMap<GroupKey, Group>,
    /// By group and message. A group's combined Event has no message in its key.
    written: BTreeMap<(GroupKey, Option<String>), Written>,
    created: u64,
}

impl Correlator {
    /// Records an occurrence at `now_ms`, in milliseconds since the Unix epoch, and returns the write to make.
    pub fn correlate(&mut self, event: &Occurrence<'_>, now_ms: u64) -> Action {
        self.evict(now_ms);
        let subject = [
            Some(event.component),
            event.object_kind,
            event.namespace,
            event.name,
            event.uid,
            event.field_path,
        ];
        let subject = subject.map(Option::unwrap_or_default).join("\0");
        if !self.buckets.entry(subject.clone()).or_default().take(now_ms) {
            return Action::Drop;
        }

        let group_key = (subject, event.kind, event.reason.to_owned());
        let group = self.groups.entry(group_key.clone()).or_default();
        let (own_message, mut message) = if group.admit(event.message, now_ms) {
            (Some(event.message.to_owned()), event.message.to_owned())
        } else {
            (None, format!("(combined from similar events): {}", event.message))
        };
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));

        let key = (group_key, own_message);
        if let Some(written) = self.written.get_mut(&key) {
            written.count = written.count.saturating_add(1);
            written.last_ms = now_ms;
            return Action::Update {
                name: written.name.clone(),
                count: written.count,
                message,
            };
        }
        self.created += 1;
        // As in client-go: the object's name and the time in hexadecimal nanoseconds. The counter makes it unique.
        let nanos = u128::from(now_ms) * 1_000_000 + u128::from(self.created % 1_000_000);
        let name = format!("{}.{nanos:x}", event.name.unwrap_or_default());
        let written = Written {
            name: name.clone(),
            count: 1,
            last_ms: now_ms,
        };
        self.written.insert(key, written);
        Action::Create { name, message }
    }

    /// Shrinks each cache that is full.
    fn evict(&mut self, now_ms: u64) {
        if self.written.len() >= CACHE_ENTRIES_MAX {
            keep_newest(&mut self.written, |written| written.last_ms);
        }
        if self.groups.len() >= CACHE_ENTRIES_MAX {
            keep_newest(&mut self.groups, |group| group.last_ms);
        }
        if self.buckets.len() >= CACHE_ENTRIES_MAX {
            self.buckets
                .retain(|_, bucket| bucket.used > 1 && now_ms.saturating_sub(bucket.refilled_ms) < SIMILAR_MS);
            keep_newest(&mut self.buckets, |bucket| bucket.refilled_ms);
        }
    }
}

impl TokenBucket {
    /// Takes a token. Returns `false` if the bucket is empty.
    fn take(&mut self, now_ms: u64) -> bool {
        let refilled = now_ms.saturating_sub(self.refilled_ms) / REFILL_MS;
        if refilled > 0 {
            self.used = self.used.saturating_sub(refilled);
            self.refilled_ms = now_ms;
        }
        let available = self.used < BURST;
        self.used += u64::from(available);
        available
    }
}

impl Group {
    /// Records a message. Returns `true` if it has an Event of its own, and `false` if it goes into the combined one.
    fn admit(&mut self, message: &str, now_ms: u64) -> bool {
        if now_ms.saturating_sub(self.last_ms) > SIMILAR_MS {
            self.messages.clear();
        }
        self.last_ms = now_ms;
        if self.messages.iter().any(|known| known == message) {
            return true;
        }
        let has_room = self.messages.len() < SIMILAR_MAX - 1;
        if has_room {
            self.messages.push(message.to_owned());
        }
        has_room
    }
}

/// Drops the older half of a cache.
fn keep_newest<K: Ord, V>(map: &mut BTreeMap<K, V>, time_of: impl Fn(&V) -> u64) {
    let mut times: Vec<u64> = map.values().map(&time_of).collect();
    times.sort_unstable();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let mut room = CACHE_ENTRIES_MAX / 2;
    map.retain(|_, value| {
        let stays = time_of(value) >= median && room > 0;
        room -= usize::from(stays);
        stays
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event<'a>(object: &'a str, message: &'a str) -> Occurrence<'a> {
        Occurrence {
            component: "kubelet",
            object_kind: None,
            namespace: None,
            name: Some(object),
            uid: None,
            field_path: None,
            kind: EventKind::Warning,
            reason: "BackOff",
            message,
        }
    }

    #[test]
    fn repeats_are_counted_and_similar_events_combined() {
        let mut correlator = Correlator::default();
        let Action::Create { name, .. } = correlator.correlate(&event("a", "m0"), 1_000) else {
            panic!("the first occurrence creates an Event")
        };
        assert!(name.starts_with("a."));
        let again = correlator.correlate(&event("a", "m0"), 2_000);
        assert!(matches!(again, Action::Update { count: 2, name: same, .. } if same == name));
        for number in 1..9 {
            let action = correlator.correlate(&event("a", &format!("m{number}")), 3_000);
            assert!(matches!(action, Action::Create { message, .. } if message.starts_with('m')));
        }
        let combined = correlator.correlate(&event("a", "m9"), 4_000);
        assert!(matches!(combined, Action::Create { message, .. } if message.starts_with("(combined from similar")));
        let combined = correlator.correlate(&event("a", "m10"), 4_000);
        assert!(matches!(combined, Action::Update { count: 2, .. }));
        let own = correlator.correlate(&event("a", "m0"), 4_000);
        assert!(matches!(own, Action::Update { count: 3, name: same, .. } if same == name));
        // Aggregation ends after a quiet interval.
        let later = correlator.correlate(&event("a", "m11"), 5_000 + SIMILAR_MS);
        assert!(matches!(later, Action::Create { message, .. } if message == "m11"));
    }

    #[test]
    fn floods_are_dropped_and_caches_are_bounded() {
        let mut correlator = Correlator::default();
        let actions = (0..40).map(|_| correlator.correlate(&event("a", "m"), 1_000_000));
        assert_eq!(actions.filter(|action| *action != Action::Drop).count() as u64, BURST);
        let refilled = correlator.correlate(&event("a", "m"), 1_000_000 + REFILL_MS);
        assert_ne!(refilled, Action::Drop);
        for number in 0..3 * CACHE_ENTRIES_MAX {
            correlator.correlate(&event(&number.to_string(), "m"), 2_000_000);
        }
        let sizes = [
            correlator.written.len(),
            correlator.groups.len(),
            correlator.buckets.len(),
        ];
        assert!(sizes.iter().all(|size| *size <= CACHE_ENTRIES_MAX));
    }
}
