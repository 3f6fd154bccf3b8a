//! Transaction evaluation: runs compares and operations against the state without modifying it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::command::{
    Compare, CompareResult, CompareTarget, Op, TXN_OPS_HARD_MAX, Txn, splice_revision, validate_branch, validate_tree,
};
use crate::model::{Event, EventKind, KeyRange, RangeRequest, RangeResponse};
use crate::response::{OpResult, StoreError, TxnResponse};
use crate::state::{State, StoredValue, range_of};

/// The response and events of an evaluated transaction.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub response: TxnResponse,
    /// The changes, all at `response.revision`. Empty if nothing was written.
    pub events: Vec<Arc<Event>>,
}

/// Maximum size of the key-value pairs in the response to one log entry. A response must fit in a message between
/// members, and is stored in snapshots.
pub const RESPONSE_BYTES_MAX: usize = 48 << 20;

/// Evaluates the first of `txns` with its nested transactions, and deducts the response size from `budget`. On an
/// error, no part of the transaction may be applied.
pub(crate) fn evaluate(state: &State, txns: &[Txn], budget: &mut usize) -> Result<Outcome, StoreError> {
    validate_tree(txns, TXN_OPS_HARD_MAX)?;
    let held: Vec<bool> = txns
        .iter()
        .map(|txn| txn.compares.iter().all(|compare| holds(state, compare)))
        .collect();
    let succeeded = held[0];
    let ops = selected_ops(txns, &held);
    if txns.len() > 1 {
        validate_branch(ops.iter().copied())?;
    }
    check(state, &ops)?;
    let mut draft = Overlay::over(state);
    let (mut results, mut left) = (Vec::with_capacity(ops.len()), *budget);
    for (index, op) in ops.iter().enumerate() {
        draft.is_last = index + 1 == ops.len();
        let result = draft.step(op, &held)?;
        left = left
            .checked_sub(result.bytes())
            .ok_or(StoreError::AnswerTooLarge { bytes_max: *budget })?;
        results.push(result);
    }
    *budget = left;
    let revision = draft.revision();
    Ok(Outcome {
        response: TxnResponse {
            revision,
            succeeded,
            results,
        },
        events: draft.events,
    })
}

/// Returns the operations of the selected branches, in execution order.
fn selected_ops<'a>(txns: &'a [Txn], held: &[bool]) -> Vec<&'a Op> {
    let branch = |index: usize| {
        if held[index] {
            &txns[index].success
        } else {
            &txns[index].failure
        }
    };
    let mut ahead: Vec<&Op> = branch(0).iter().rev().collect();
    let mut ops = Vec::with_capacity(ahead.len());
    while let Some(op) = ahead.pop() {
        ops.push(op);
        if let Op::Txn(inner) = op {
            ahead.extend(branch(*inner).iter().rev());
        }
    }
    ops
}

/// Returns the events that delete `keys` in one revision.
pub(crate) fn delete_keys(state: &State, keys: impl IntoIterator<Item = Bytes>) -> Vec<Arc<Event>> {
    let mut draft = Overlay::over(state);
    for key in keys {
        draft.delete(&KeyRange::key(key));
    }
    draft.events
}

fn holds(state: &State, compare: &Compare) -> bool {
    let mut keys = state.range(&compare.range).peekable();
    if keys.peek().is_none() {
        return holds_for(None, compare);
    }
    keys.all(|(_, stored)| holds_for(Some(stored), compare))
}

fn holds_for(stored: Option<&StoredValue>, compare: &Compare) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(version) => stored.map_or(0, |stored| stored.version).cmp(version),
        CompareTarget::Create(revision) => stored.map_or(0, |stored| stored.create).cmp(revision),
        CompareTarget::Mod(revision) => stored.map_or(0, |stored| stored.modified).cmp(revision),
        CompareTarget::Lease(lease) => stored.map_or(0, |stored| stored.lease).cmp(lease),
        CompareTarget::Value(value) => match stored {
            Some(stored) => stored.value.cmp(value),
            None => return false,
        },
    };
    match compare.result {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::NotEqual => order != Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
    }
}

/// Checks leases and read revisions. Uses only replicated state, so that all replicas reject the same transactions.
fn check(state: &State, ops: &[&Op]) -> Result<(), StoreError> {
    for op in ops {
        match op {
            Op::Put { lease, .. } | Op::Update { lease: Some(lease), .. }
                if *lease != 0 && !state.leases.contains_key(lease) =>
            {
                return Err(StoreError::LeaseNotFound { id: *lease });
            }
            Op::Range(RangeRequest {
                revision: Some(revision),
                ..
            }) => {
                if *revision > state.revision {
                    return Err(StoreError::FutureRevision {
                        revision: *revision,
                        current: state.revision,
                    });
                }
                if *revision < state.compacted {
                    return Err(StoreError::Compacted {
                        revision: *revision,
                        compacted: state.compacted,
                    });
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// The state overlaid with the transaction's own writes.
struct Overlay<'a> {
    state: &'a State,
    writes: BTreeMap<Bytes, Option<StoredValue>>,
    events: Vec<Arc<Event>>,
    /// True for the last operation, whose writes need not be recorded in the overlay. Most transactions have only one.
    is_last: bool,
}

impl<'a> Overlay<'a> {
    fn over(state: &'a State) -> Self {
        Self {
            state,
            writes: BTreeMap::new(),
            events: Vec::new(),
            is_last: false,
        }
    }

    fn write(&mut self, key: &Bytes, stored: Option<StoredValue>) {
        if !self.is_last {
            self.writes.insert(key.clone(), stored);
        }
    }

    fn revision(&self) -> u64 {
        self.state.revision + u64::from(!self.events.is_empty())
    }

    fn get(&self, key: &Bytes) -> Option<&StoredValue> {
        match self.writes.get(key) {
            Some(written) => written.as_ref(),
            None => self.state.kv.get(key).map(|stored| &**stored),
        }
    }

    /// Calls `visit` with each key of `range`, in order.
    fn visit(&self, range: &KeyRange, mut visit: impl FnMut(&Bytes, &StoredValue)) {
        let mut below = self.state.range(range).peekable();
        let mut above = range_of(&self.writes, range).peekable();
        loop {
            let (from_below, from_above) = match (below.peek(), above.peek()) {
                (None, None) => return,
                (Some(_), None) => (true, false),
                (None, Some(_)) => (false, true),
                (Some((low, _)), Some((high, _))) => (low <= high, high <= low),
            };
            let low = if from_below { below.next() } else { None };
            if from_above {
                if let Some((key, Some(stored))) = above.next() {
                    visit(key, stored);
                }
            } else if let Some((key, stored)) = low {
                visit(key, stored);
            }
        }
    }

    fn step(&mut self, op: &Op, held: &[bool]) -> Result<OpResult, StoreError> {
        match op {
            Op::Put {
                key,
                value,
                lease,
                prev_kv,
                revision_splice,
            } => self.put(key, value, *lease, *prev_kv, *revision_splice),
            Op::Update {
                key,
                value,
                lease,
                prev_kv,
            } => {
                let before = self
                    .get(key)
                    .ok_or_else(|| StoreError::KeyNotFound { key: key.clone() })?;
                let value = value.as_ref().unwrap_or(&before.value).clone();
                self.put(key, &value, lease.unwrap_or(before.lease), *prev_kv, None)
            }
            Op::Txn(inner) => Ok(OpResult::Txn {
                succeeded: held[*inner],
            }),
            Op::DeleteRange { range, prev_kv } => {
                let first = self.events.len();
                self.delete(range);
                let deleted = &self.events[first..];
                let prevs = if *prev_kv {
                    deleted.iter().filter_map(|event| event.before()).collect()
                } else {
                    vec![]
                };
                Ok(OpResult::DeleteRange {
                    deleted: deleted.len() as u64,
                    prevs,
                })
            }
            Op::Range(request) => match request.revision {
                Some(revision) if revision < self.state.revision => Ok(OpResult::Deferred(request.clone())),
                Some(_) => Ok(OpResult::Range(Overlay::over(self.state).range(request))),
                None => Ok(OpResult::Range(self.range(request))),
            },
        }
    }

    fn put(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        lease: i64,
        prev_kv: bool,
        splice: Option<u32>,
    ) -> Result<OpResult, StoreError> {
        let revision = self.state.revision + 1;
        let value = match splice {
            None => value.clone(),
            Some(offset) => splice_revision(value, offset, revision).ok_or_else(|| StoreError::BadSplice {
                key: key.clone(),
                offset,
                bytes: value.len(),
            })?,
        };
        let before = self.get(key);
        let stored = StoredValue {
            value: value.clone(),
            create: before.map_or(revision, |before| before.create),
            modified: revision,
            version: before.map_or(1, |before| before.version + 1),
            lease,
        };
        let prev = before.map(StoredValue::previous);
        let returned = if prev_kv {
            before.map(|before| before.key_value(key, false))
        } else {
            None
        };
        self.events.push(Arc::new(Event {
            kind: EventKind::Put,
            key: key.clone(),
            value: value.clone(),
            prev,
            create_revision: stored.create,
            mod_revision: revision,
            version: stored.version,
            lease,
            sub: self.events.len() as u32,
        }));
        self.write(key, Some(stored));
        Ok(OpResult::Put {
            mod_revision: revision,
            bytes: value.len() as u64,
            prev: returned,
        })
    }

    fn delete(&mut self, range: &KeyRange) {
        let mut gone = Vec::new();
        self.visit(range, |key, stored| gone.push((key.clone(), stored.previous())));
        for (key, prev) in gone {
            self.events.push(Arc::new(Event {
                kind: EventKind::Delete,
                key: key.clone(),
                value: Bytes::new(),
                prev: Some(prev),
                create_revision: 0,
                mod_revision: self.state.revision + 1,
                version: 0,
                lease: 0,
                sub: self.events.len() as u32,
            }));
            self.write(&key, None);
        }
    }

    fn range(&self, request: &RangeRequest) -> RangeResponse {
        let mut response = RangeResponse {
            revision: self.revision(),
            ..RangeResponse::default()
        };
        let kept_max = if request.count_only { 0 } else { limit_of(request) };
        self.visit(&request.range, |key, stored| {
            response.count += 1;
            if response.kvs.len() < kept_max {
                response.kvs.push(stored.key_value(key, request.keys_only));
            }
        });
        response.more = !request.count_only && response.count > response.kvs.len() as u64;
        response
    }
}

/// Returns the maximum number of keys in the response.
pub(crate) fn limit_of(request: &RangeRequest) -> usize {
    if request.limit == 0 { usize::MAX } else { request.limit }
}
