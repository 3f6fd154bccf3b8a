//! Secondary indexes by label and by `spec.nodeName`, so that a selective list reads only the objects that can match.
//!
//! A resource gets an index at its first such list. Writes do not maintain it: each list first applies the events since
//! the previous one. The index holds hashes, so it returns candidates that the selector still has to test.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use engenho_apimachinery::json_cursor::Cursor;
use engenho_store::{EventKind, KeyRange, RangeRequest, RangeResponse, Watcher};
use memchr::memmem::Finder;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::base::object;
use crate::base::projection::Projection;
use crate::base::selector::Selector;
use crate::storage::Storage;

/// A range with at most this many objects is scanned instead.
const SCANNED_MAX: usize = 64;

/// Maximum number of indexed resources. The least recently used index is dropped.
const INDEXES_MAX: usize = 32;

/// The key of the node name among the terms. No label can have it.
const NODE_NAME: &str = "";

static LABELS: LazyLock<Projection> = LazyLock::new(|| Projection::of(["metadata.labels"]));
static NODE_NAME_KEY: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""nodeName""#));

/// The hash of a key and its value.
type Term = u32;

fn term(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Term {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((key.as_ref(), value.as_ref())) as Term
}

/// Returns the terms of an object, or `None` if it cannot be decoded.
fn terms(json: &[u8]) -> Option<Box<[Term]>> {
    let mut terms = plain_labels(json).or_else(|| decoded_labels(json))?;
    terms.extend(node_names(json).map(|node| term(NODE_NAME, node)));
    Some(terms.into())
}

/// Returns the terms of the labels without decoding them, or `None` unless all are strings without escapes.
fn plain_labels(json: &[u8]) -> Option<Vec<Term>> {
    let (mut cursor, mut terms) = (Cursor::new(json), Vec::new());
    for wanted in ["metadata", "labels"] {
        cursor.eat(b'{').then_some(())?;
        loop {
            if !cursor.has_more(b'}') {
                return Some(terms);
            }
            if cursor.name()? == wanted.as_bytes() {
                break;
            }
            cursor.value()?;
        }
    }
    cursor.eat(b'{').then_some(())?;
    while cursor.has_more(b'}') {
        let key = cursor.name()?;
        let value = json[cursor.value()?].strip_prefix(b"\"")?.strip_suffix(b"\"")?;
        terms.push((!value.contains(&b'\\')).then(|| term(key, value))?);
    }
    Some(terms)
}

fn decoded_labels(json: &[u8]) -> Option<Vec<Term>> {
    let fields = LABELS.decode(json).ok()?;
    let labels = fields["metadata"]["labels"].as_object().into_iter().flatten();
    Some(
        labels
            .filter_map(|(key, _)| Some(term(key, object::label(&fields, key)?)))
            .collect(),
    )
}

/// Returns the value of every field called `nodeName`, at any depth. A search is much faster than parsing up to the
/// spec, and a surplus term only adds a candidate.
fn node_names(json: &[u8]) -> impl Iterator<Item = String> {
    NODE_NAME_KEY.find_iter(json).filter_map(|at| {
        let value = json[at + NODE_NAME_KEY.needle().len()..]
            .trim_ascii_start()
            .strip_prefix(b":")?;
        String::deserialize(&mut serde_json::Deserializer::from_slice(value)).ok()
    })
}

/// The requirements of a selector that an index can answer. A matching object has one term of each.
pub(crate) struct Query(Vec<Vec<Term>>);

impl Query {
    /// Returns `None` if there are no such requirements. `by_node` tells whether `spec.nodeName` is served as stored.
    pub(crate) fn of(selector: &Selector, by_node: bool) -> Option<Self> {
        let labels = selector.labels.required_sets();
        let labels = labels.map(|(key, values)| values.iter().map(|value| term(key, value)).collect());
        let node = selector
            .fields
            .exact("spec.nodeName")
            .filter(|node| by_node && !node.is_empty());
        let requirements: Vec<_> = labels.chain(node.map(|node| vec![term(NODE_NAME, node)])).collect();
        (!requirements.is_empty()).then_some(Self(requirements))
    }
}

type SharedIndex = Arc<tokio::sync::Mutex<Index>>;

/// The indexes of one API server with their storage prefixes, the most recently used last.
#[derive(Default)]
pub(crate) struct Indexes(Mutex<Vec<(String, SharedIndex)>>);

impl Indexes {
    /// Returns the objects in `range` that can match, at the latest revision. `prefix` is that of the whole resource.
    /// Returns `None` if the caller should scan the range instead.
    pub(crate) async fn read(
        &self,
        storage: &Storage,
        prefix: &str,
        range: &KeyRange,
        query: &Query,
    ) -> Option<RangeResponse> {
        let probe = RangeRequest {
            keys_only: true,
            ..RangeRequest::new(range.clone()).limit(SCANNED_MAX)
        };
        let probed = storage
            .client()
            .store
            .range_page(&probe)
            .ok()
            .filter(|page| page.more)?;
        let (revision, mut versions) = {
            let index = self.of(prefix);
            let mut index = index.lock().await;
            (
                index.update(storage, prefix, probed.revision).await?,
                index.candidates(range, query)?,
            )
        };
        versions.sort_unstable();
        versions.dedup();
        let read = |(key, revision): &(Bytes, u64)| storage.written_at(key, *revision).ok().flatten();
        Some(RangeResponse {
            kvs: versions.iter().map(read).collect::<Option<_>>()?,
            more: false,
            count: versions.len() as u64,
            revision,
        })
    }

    fn of(&self, prefix: &str) -> SharedIndex {
        let mut indexes = self.0.lock();
        let entry = match indexes.iter().rposition(|(known, _)| known == prefix) {
            Some(at) => indexes.remove(at),
            None => (prefix.to_owned(), SharedIndex::default()),
        };
        if indexes.len() == INDEXES_MAX {
            indexes.remove(0);
        }
        let index = Arc::clone(&entry.1);
        indexes.push(entry);
        index
    }
}

#[derive(Default)]
struct Entry {
    key: Bytes,
    revision: u64,
    terms: Box<[Term]>,
}

/// The index of one resource. Objects are numbered by their slot in `entries`.
#[derive(Default)]
struct Index {
    /// At the revision of the index; `None` while the index is incomplete.
    watcher: Option<Watcher>,
    slots: HashMap<Bytes, u32>,
    entries: Vec<Entry>,
    free: Vec<u32>,
    postings: BTreeMap<Term, BTreeSet<u32>>,
}

impl Index {
    /// Advances the index to at least `wanted`, and returns its revision. Cancel-safe.
    async fn update(&mut self, storage: &Storage, prefix: &str, wanted: u64) -> Option<u64> {
        let store = &storage.client().store;
        if store.published() < wanted && !storage.wait_for(wanted).await {
            return None;
        }
        while let Some(mut watcher) = self.watcher.take() {
            let Ok(batch) = watcher.progress() else { break };
            if batch.events.is_empty() && batch.revision < wanted {
                // The events are no longer in memory.
                break;
            }
            for event in &batch.events {
                match event.kind {
                    EventKind::Put => self.put(storage, &event.key, &event.value, event.mod_revision)?,
                    EventKind::Delete => self.remove(&event.key),
                }
            }
            self.watcher = Some(watcher);
            if batch.revision >= wanted {
                return Some(batch.revision);
            }
        }
        let current = storage.list(prefix).ok()?;
        let is_gone = |key: &&Bytes| current.kvs.binary_search_by(|kv| kv.key.cmp(key)).is_err();
        let gone: Vec<Bytes> = self.slots.keys().filter(is_gone).cloned().collect();
        gone.iter().for_each(|key| self.remove(key));
        self.slots.reserve(current.kvs.len() - self.slots.len());
        for kv in &current.kvs {
            self.put(storage, &kv.key, &kv.value, kv.mod_revision)?;
            tokio::task::consume_budget().await;
        }
        self.watcher = store.watch(KeyRange::prefix(prefix.to_owned()), current.revision).ok();
        Some(current.revision)
    }

    /// Indexes a version of an object. Returns `None` if it cannot be decoded, which a scan then reports.
    fn put(&mut self, storage: &Storage, key: &Bytes, value: &Bytes, revision: u64) -> Option<()> {
        let known = self.slots.get(key).map(|slot| &mut self.entries[*slot as usize]);
        if known.as_ref().is_some_and(|entry| entry.revision == revision) {
            return Some(());
        }
        let terms = terms(&storage.open_value(key, value, revision).ok()?)?;
        match known {
            Some(entry) if entry.terms == terms => {
                entry.revision = revision;
                return Some(());
            }
            Some(_) => self.remove(key),
            None => {}
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry::default());
            self.entries.len() as u32 - 1
        });
        for term in &terms {
            self.postings.entry(*term).or_default().insert(slot);
        }
        // The store's key may be a slice of a much larger buffer.
        let key = Bytes::copy_from_slice(key);
        self.slots.insert(key.clone(), slot);
        self.entries[slot as usize] = Entry { key, revision, terms };
        Some(())
    }

    fn remove(&mut self, key: &[u8]) {
        let Some(slot) = self.slots.remove(key) else { return };
        for term in std::mem::take(&mut self.entries[slot as usize]).terms {
            if let Some(posting) = self.postings.get_mut(&term)
                && posting.remove(&slot)
                && posting.is_empty()
            {
                self.postings.remove(&term);
            }
        }
        self.free.push(slot);
    }

    /// Returns the keys and revisions that meet the most selective requirement, or `None` if most objects do.
    fn candidates(&self, range: &KeyRange, query: &Query) -> Option<Vec<(Bytes, u64)>> {
        let postings = |terms: &[Term]| Vec::from_iter(terms.iter().filter_map(|term| self.postings.get(term)));
        let size = |postings: &Vec<&BTreeSet<u32>>| postings.iter().map(|posting| posting.len()).sum::<usize>();
        let best = query.0.iter().map(|terms| postings(terms)).min_by_key(size)?;
        (size(&best) <= self.slots.len() / 2).then(|| {
            let entries = best.into_iter().flatten().map(|slot| &self.entries[*slot as usize]);
            let entries = entries.filter(|entry| range.contains(&entry.key));
            entries.map(|entry| (entry.key.clone(), entry.revision)).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_labels_agree_with_decoded_ones() {
        for (json, is_plain, count) in [
            (
                r#"{"kind":"Pod","metadata":{"name":"labels","labels":{"a":"1","b/c":""},"z":1}}"#,
                true,
                2,
            ),
            (r#"{ "metadata" : { "labels" : { "a" : "1" } } }"#, true, 1),
            (
                r#"{"metadata":{"annotations":{"labels":"x"}},"labels":{"a":"1"}}"#,
                true,
                0,
            ),
            (r#"{"spec":{"metadata":{"labels":{"a":"1"}}}}"#, true, 0),
            (r#"{"metadata":{"labels":null}}"#, false, 0),
            (r#"{"metadata":{"labels":{"a":"\u0031"}}}"#, false, 1),
            (r#"{"metadata":{"labels":{"a\/b":"1"}}}"#, false, 1),
        ] {
            let decoded = decoded_labels(json.as_bytes()).unwrap();
            assert_eq!(decoded.len(), count, "{json}");
            assert_eq!(plain_labels(json.as_bytes()), is_plain.then_some(decoded), "{json}");
        }
        assert_eq!(terms(br#"{"metadata":{"labels":{"a":"1""#), None);
    }

    #[test]
    fn node_name_is_found_after_lookalikes() {
        let json =
            br#"{"a":"{\"nodeName\":\"x\"}","b":"nodeName","c":{"nodeName":{}},"spec":{"nodeName" : "n\u0031"}}"#;
        assert_eq!(Vec::from_iter(node_names(json)), ["n1"]);
    }
}
