//! Recorder of observations: the record that invariants check, and the trace that must be identical across runs of a
//! seed.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use engenho_member::api::Stores;
use engenho_store::{Op, Store, StoreCommand, StoreResponse, decode_response};
use parking_lot::Mutex;
use revoada::ApplicationFactory;
use revoada_core::MemberId;
use revoada_core::consensus::{Application, ApplicationSnapshot, LogPosition};
use revoada_mesh::Refusal;
use sim_check::record::{Applied, Change, FaultEvent, Record, Restored, Served, Timestamp};

/// Minimum interval between `Served` observations for each machine and peer.
const SERVED_EVERY_MS: u64 = 500;

/// Storage prefix of the workload's objects.
pub(crate) const PREFIX: &str = "/registry/core/configmaps/";

#[derive(Default)]
struct Inner {
    record: Record,
    trace: String,
    served: BTreeMap<(u16, MemberId), u64>,
    peer_rejected: BTreeMap<(MemberId, &'static str), u64>,
    lease_ends: BTreeMap<i64, Timestamp>,
}

/// Cheaply cloneable handle to the record and the trace. All access is from one thread.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    order: Arc<AtomicU64>,
    inner: Arc<Mutex<Inner>>,
}

impl Recorder {
    /// Returns the simulated milliseconds since the start of the run.
    pub(crate) fn now_ms(&self) -> u64 {
        turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
    }

    /// Returns the next timestamp in the total order of observations.
    pub(crate) fn stamp(&self) -> Timestamp {
        self.stamp_at(self.now_ms())
    }

    /// Like [`Recorder::stamp`], with an explicit time for the runner, which is outside any simulated host.
    pub(crate) fn stamp_at(&self, at_ms: u64) -> Timestamp {
        Timestamp {
            order: self.order.fetch_add(1, Ordering::Relaxed) + 1,
            at_ms,
        }
    }

    /// Adds to the record.
    pub(crate) fn add(&self, add: impl FnOnce(&mut Record)) {
        add(&mut self.inner.lock().record);
    }

    /// Appends a line to the trace.
    pub(crate) fn trace(&self, at: Timestamp, text: std::fmt::Arguments<'_>) {
        use std::fmt::Write as _;
        let mut inner = self.inner.lock();
        // Writing to a string does not fail.
        let _ = writeln!(inner.trace, "{:>6}.{:03} {text}", at.at_ms / 1000, at.at_ms % 1000);
    }

    /// Records an injected fault or operator action.
    pub(crate) fn fault(&self, at_ms: u64, kind: &'static str, message: String, machines: Vec<u16>) {
        let at = self.stamp_at(at_ms);
        self.trace(at, format_args!("FAULT {message}"));
        self.add(|record| {
            record.faults.push(FaultEvent {
                at,
                kind,
                message,
                machines,
            });
        });
    }

    /// Records that `machine` served `peer`.
    pub(crate) fn served(&self, machine: u16, peer: MemberId) {
        let now = self.now_ms();
        let fresh = {
            let mut inner = self.inner.lock();
            let last = inner.served.entry((machine, peer)).or_insert(0);
            let fresh = *last == 0 || now >= *last + SERVED_EVERY_MS;
            if fresh {
                *last = now.max(1);
            }
            fresh
        };
        if fresh {
            let at = self.stamp();
            self.add(|record| record.served.push(Served { at, machine, peer }));
        }
    }

    /// Records that `machine` rejected `peer`.
    pub(crate) fn peer_rejected(&self, machine: u16, peer: MemberId, refusal: Refusal) {
        let name: &'static str = match refusal {
            Refusal::Expelled => "expelled",
            Refusal::Left => "left",
            Refusal::Fenced => "fenced",
            Refusal::Unknown => "unknown",
            _ => "other",
        };
        let first = {
            let mut inner = self.inner.lock();
            let count = inner.peer_rejected.entry((peer, name)).or_insert(0);
            *count += 1;
            *count == 1
        };
        if first {
            let at = self.stamp();
            self.trace(at, format_args!("m{machine} rejects {}: {name}", peer.short()));
        }
    }

    /// Returns how often `peer` was rejected for the reason `name`.
    pub(crate) fn rejection_count(&self, peer: MemberId, name: &'static str) -> u64 {
        self.inner.lock().peer_rejected.get(&(peer, name)).copied().unwrap_or(0)
    }

    fn lease_ended(&self, id: i64, at: Timestamp) {
        self.inner.lock().lease_ends.entry(id).or_insert(at);
    }

    /// Ends the recording and returns the record and the trace.
    pub(crate) fn finish(&self) -> (Record, String) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        for lease in &mut inner.record.leases {
            lease.ended = inner.lease_ends.get(&lease.id).copied();
        }
        (std::mem::take(&mut inner.record), std::mem::take(&mut inner.trace))
    }
}

/// Application factory whose stores record every applied entry.
pub(crate) struct RecordingStores {
    pub stores: Arc<Stores>,
    pub recorder: Recorder,
    pub machine: u16,
    pub incarnations: Arc<AtomicU32>,
    pub applied: Arc<AtomicU64>,
}

impl ApplicationFactory for RecordingStores {
    fn open(&self, dir: &Path) -> std::io::Result<Arc<dyn Application>> {
        let inner = self.stores.open(dir)?;
        let store = self
            .stores
            .current()
            .ok_or_else(|| std::io::Error::other("the store is gone"))?;
        // The directory name `raft/epoch-N` identifies the epoch.
        let epoch = dir
            .file_name()
            .and_then(|name| name.to_str())
            .and_then(|name| name.strip_prefix("epoch-"))
            .and_then(|number| number.parse().ok())
            .unwrap_or(0);
        Ok(Arc::new(Recording {
            inner,
            store,
            recorder: self.recorder.clone(),
            machine: self.machine,
            incarnation: self.incarnations.fetch_add(1, Ordering::Relaxed) + 1,
            applied: Arc::clone(&self.applied),
            epoch,
        }))
    }

    fn close(&self) {
        self.stores.close();
    }
}

struct Recording {
    inner: Arc<dyn Application>,
    store: Arc<Store>,
    recorder: Recorder,
    machine: u16,
    incarnation: u32,
    applied: Arc<AtomicU64>,
    epoch: u64,
}

impl Recording {
    /// Returns the keys that `payload` may change.
    fn keys(&self, payload: &[u8]) -> Vec<Bytes> {
        match StoreCommand::decode(payload) {
            Ok(StoreCommand::Txn(txn)) => {
                let ops = txn.success.iter().chain(&txn.failure);
                let keys = ops.filter_map(|op| match op {
                    Op::Put { key, .. } | Op::Update { key, .. } => Some(key.clone()),
                    Op::DeleteRange { range, .. } => range.single().cloned(),
                    Op::Range(_) | Op::Txn(_) => None,
                });
                let mut keys: Vec<Bytes> = keys.collect();
                keys.sort();
                keys.dedup();
                keys
            }
            Ok(StoreCommand::LeaseRevoke { id } | StoreCommand::LeaseExpire { id, .. }) => {
                self.store.lease_keys(id).unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }
}

/// Returns the changes made by a batch of transactions. Each writes only if its compares succeed, and several in
/// one entry may write the same key.
fn batch_changes(payload: &[u8], response: &[u8]) -> Vec<Change> {
    let Ok(Ok(StoreResponse::Batch(results))) = decode_response(response) else {
        return Vec::new();
    };
    let Ok(StoreCommand::Batch(txns)) = StoreCommand::decode(payload) else {
        return Vec::new();
    };
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut changes = Vec::new();
    for (txn, done) in txns.iter().zip(results) {
        let Some(done) = done.ok().filter(|done| done.succeeded) else {
            continue;
        };
        for op in &txn.0[0].success {
            let (key, value) = match op {
                Op::Put { key, value, .. } if key.starts_with(PREFIX.as_bytes()) => {
                    (key, Some(value_of(value).unwrap_or_default()))
                }
                Op::Put { key, .. } if key.starts_with(b"/registry/") => (key, Some(String::new())),
                Op::Put { key, value, .. } => (key, Some(text(value))),
                Op::DeleteRange { range, .. } if range.single().is_some() => (&range.start, None),
                _ => continue,
            };
            changes.push(Change {
                key: text(key),
                value,
                revision: done.revision,
            });
        }
    }
    changes
}

/// Extracts the workload's value from a stored object.
pub(crate) fn value_of(stored: &[u8]) -> Option<String> {
    let object: serde_json::Value = serde_json::from_slice(stored).ok()?;
    Some(object.get("data")?.get("v")?.as_str()?.to_owned())
}

impl Application for Recording {
    fn check(&self, payload: &[u8]) -> Result<(), String> {
        self.inner.check(payload)
    }

    fn begin_epoch(&self, unix_ms: u64) {
        self.inner.begin_epoch(unix_ms);
    }

    fn apply(&self, at: LogPosition, payload: &[u8]) -> Bytes {
        let keys = self.keys(payload);
        let ends = match StoreCommand::decode(payload) {
            Ok(StoreCommand::LeaseRevoke { id } | StoreCommand::LeaseExpire { id, .. }) => {
                self.store.lease_keys(id).map(|_| id)
            }
            _ => None,
        };
        let before: Vec<bool> = keys.iter().map(|key| self.store.get(key).is_some()).collect();
        let revision_before = self.store.revision();
        let response = self.inner.apply(at, payload);
        self.applied.store(at.index, Ordering::Relaxed);
        let revision = self.store.revision();
        let mut changes = batch_changes(payload, &response);
        if revision > revision_before {
            for (key, was_there) in keys.iter().zip(before) {
                let now = self.store.get(key);
                let name = String::from_utf8_lossy(key).into_owned();
                let ours = name.starts_with(PREFIX);
                match now {
                    Some(kv) if kv.mod_revision > revision_before => changes.push(Change {
                        value: Some(if ours {
                            value_of(&kv.value).unwrap_or_default()
                        } else {
                            String::new()
                        }),
                        key: name,
                        revision: kv.mod_revision,
                    }),
                    None if was_there => changes.push(Change {
                        value: None,
                        key: name,
                        revision,
                    }),
                    _ => {}
                }
            }
        }
        let stamp = self.recorder.stamp();
        if let Some(id) = ends.filter(|id| self.store.lease_keys(*id).is_none()) {
            self.recorder.lease_ended(id, stamp);
        }
        let payload = *blake3::hash(payload).as_bytes();
        let response_hash = *blake3::hash(&response).as_bytes();
        self.recorder.trace(
            stamp,
            format_args!(
                "m{} applies {}.{} {:02x}{:02x} -> {:02x}{:02x} at {revision}",
                self.machine, at.term, at.index, payload[0], payload[1], response_hash[0], response_hash[1]
            ),
        );
        self.recorder.add(|record| {
            record.applied.push(Applied {
                at: stamp,
                machine: self.machine,
                incarnation: self.incarnation,
                epoch: self.epoch,
                index: at.index,
                term: at.term,
                payload,
                response: response_hash,
                revision,
                changes,
                fence: None,
            });
        });
        response
    }

    fn applied(&self, index: u64) {
        self.inner.applied(index);
    }

    fn image(&self) -> Box<dyn ApplicationSnapshot> {
        self.inner.image()
    }

    fn restore(&self, index: u64, input: &mut dyn Read) -> std::io::Result<()> {
        self.inner.restore(index, input)?;
        self.applied.store(index, Ordering::Relaxed);
        let at = self.recorder.stamp();
        let revision = self.store.revision();
        self.recorder.trace(
            at,
            format_args!("m{} restores a snapshot of {index} at {revision}", self.machine),
        );
        self.recorder.add(|record| {
            record.restored.push(Restored {
                at,
                machine: self.machine,
                incarnation: self.incarnation,
                epoch: self.epoch,
                index,
                revision,
            });
        });
        Ok(())
    }
}
