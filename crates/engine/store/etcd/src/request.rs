//! Pure conversion of etcd requests into store requests.

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_store::{Compare, CompareResult, CompareTarget, KeyRange, NestedTxn, Op, RangeRequest, Txn};
use tonic::Status;

use crate::pb::compare::TargetUnion;
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::request_op::Request;
use crate::{object, pb, status};

/// Maximum number of compares or operations in a transaction, including the enclosing ones; etcd's default.
const OPS_MAX: usize = 128;
/// Maximum size of a range bound: one byte more than the longest key, and far below the history's limit for row keys.
const KEY_BYTES_MAX: usize = 16 * 1024 + 1;
/// Key range of this cluster's own Kubernetes objects.
const REGISTRY: &[u8] = storage_key::ROOT.as_bytes();
const AFTER_REGISTRY: &[u8] = b"/registry0";

/// Truncates a range bound without changing how it compares with any valid key.
pub(crate) fn truncate_bound(bound: &Bytes) -> Bytes {
    bound.slice(..bound.len().min(KEY_BYTES_MAX))
}

/// Converts etcd's `key` and `range_end` into a range. An empty end means the single key, and `\0` means no upper
/// bound.
pub(crate) fn span(key: &Bytes, end: &Bytes) -> KeyRange {
    match end.as_ref() {
        [] => KeyRange::key(truncate_bound(key)),
        [0] => KeyRange {
            start: truncate_bound(key),
            end: None,
        },
        _ => KeyRange::span(truncate_bound(key), truncate_bound(end)),
    }
}

/// Validates and converts a range. An inverted range, which is empty in etcd but an error in the store, becomes the
/// range of the empty key.
fn keys(key: &Bytes, end: &Bytes) -> Result<KeyRange, Status> {
    if key.is_empty() {
        return Err(status::EMPTY_KEY.into());
    }
    let range = span(key, end);
    Ok(if range.is_empty() { KeyRange::key("") } else { range })
}

/// Returns the revision, or `None` if `number` is 0 or negative, which etcd treats as unset.
pub(crate) fn revision(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

/// Returns true if the request has revision filters or a sort order other than ascending by key.
pub(crate) fn is_sorted_or_filtered(request: &pb::RangeRequest) -> bool {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    bounds != [0; 4] || request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend
}

/// Converts a Range request into a store read. [`crate::response::range`] builds the response from the result.
pub(crate) fn range(request: &pb::RangeRequest) -> Result<RangeRequest, Status> {
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(status::INVALID_SORT.into());
    }
    Ok(RangeRequest {
        range: keys(&request.key, &request.range_end)?,
        limit: if is_sorted_or_filtered(request) {
            0
        } else {
            usize::try_from(request.limit).unwrap_or(0)
        },
        revision: revision(request.revision),
        keys_only: request.keys_only && request.sort_target() != SortTarget::Value,
        count_only: request.count_only,
    })
}

fn compare(compare: &pb::Compare) -> Result<Compare, Status> {
    use pb::compare::{CompareResult as Result, CompareTarget as Target};
    let mut result = match compare.result() {
        Result::Equal => CompareResult::Equal,
        Result::Greater => CompareResult::Greater,
        Result::Less => CompareResult::Less,
        Result::NotEqual => CompareResult::NotEqual,
    };
    let (number, value) = match (compare.target(), &compare.target_union) {
        (Target::Version, Some(TargetUnion::Version(number)))
        | (Target::Create, Some(TargetUnion::CreateRevision(number)))
        | (Target::Mod, Some(TargetUnion::ModRevision(number)))
        | (Target::Lease, Some(TargetUnion::Lease(number))) => (*number, Bytes::new()),
        (Target::Value, Some(TargetUnion::Value(value))) => (0, value.clone()),
        _ => (0, Bytes::new()),
    };
    // The store compares unsigned numbers. A negative operand is below every version and revision but casts to a number
    // above them, so swap the operator.
    if number < 0 && compare.target() != Target::Lease {
        result = match result {
            CompareResult::Greater => CompareResult::Less,
            CompareResult::Less => CompareResult::Greater,
            same => same,
        };
    }
    let target = match compare.target() {
        Target::Version => CompareTarget::Version(number.cast_unsigned()),
        Target::Create => CompareTarget::Create(number.cast_unsigned()),
        Target::Mod => CompareTarget::Mod(number.cast_unsigned()),
        Target::Lease => CompareTarget::Lease(number),
        Target::Value => CompareTarget::Value(value),
    };
    Ok(Compare {
        range: keys(&compare.key, &compare.range_end)?,
        target,
        result,
    })
}

/// Wraps one operation in a transaction.
pub(crate) fn single(step: Request) -> pb::TxnRequest {
    pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(step) }],
        ..Default::default()
    }
}

/// Converts a Txn request and runs the stateless checks.
pub(crate) fn txn(request: &pb::TxnRequest, registry_writes: bool) -> Result<NestedTxn, Status> {
    let mut tree = TxnBuilder {
        txns: Vec::with_capacity(1),
        registry_writes,
    };
    tree.add(request, OPS_MAX)?;
    let txn = NestedTxn(tree.txns);
    txn.validate(OPS_MAX).map_err(status::of_store)?;
    Ok(txn)
}

/// Converts a Put request into the same transaction that [`txn`] would produce for it.
pub(crate) fn put(request: pb::PutRequest, registry_writes: bool) -> Result<NestedTxn, Status> {
    let txn = NestedTxn(vec![Txn {
        success: vec![write(request, registry_writes)?],
        ..Txn::default()
    }]);
    txn.validate(OPS_MAX).map_err(status::of_store)?;
    Ok(txn)
}

fn write(request: pb::PutRequest, registry_writes: bool) -> Result<Op, Status> {
    let pb::PutRequest {
        key,
        value,
        lease,
        prev_kv,
        ignore_value,
        ignore_lease,
    } = request;
    if ignore_value && !value.is_empty() {
        return Err(status::VALUE_PROVIDED.into());
    }
    if ignore_lease && lease != 0 {
        return Err(status::LEASE_PROVIDED.into());
    }
    if !registry_writes && key.starts_with(REGISTRY) {
        return Err(status::read_only(&key));
    }
    let encoded = key.starts_with(REGISTRY).then(|| object::encode(&value)).flatten();
    if ignore_lease && encoded.is_some() {
        return Err(Status::invalid_argument(
            "engenho: a put with ignore_lease cannot set a Kubernetes object's resourceVersion: pass the lease instead",
        ));
    }
    let (value, revision_splice) = encoded.map_or((value, None), |(json, offset)| (json, Some(offset)));
    Ok(if ignore_value || ignore_lease {
        Op::Update {
            key,
            value: (!ignore_value).then_some(value),
            lease: (!ignore_lease).then_some(lease),
            prev_kv,
        }
    } else {
        Op::Put {
            key,
            value,
            lease,
            prev_kv,
            revision_splice,
        }
    })
}

struct TxnBuilder {
    txns: Vec<Txn>,
    registry_writes: bool,
}

impl TxnBuilder {
    /// Adds a transaction and returns its index. Each nesting level uses at least one of `ops_max`, which bounds the
    /// recursion.
    fn add(&mut self, request: &pb::TxnRequest, ops_max: usize) -> Result<usize, Status> {
        let ops = request
            .compare
            .len()
            .max(request.success.len())
            .max(request.failure.len());
        let ops_left = ops_max.checked_sub(ops).ok_or(status::TOO_MANY_OPS)?;
        let index = self.txns.len();
        self.txns.push(Txn::default());
        let mut branch = |ops: &[pb::RequestOp]| -> Result<Vec<Op>, Status> {
            ops.iter().map(|op| self.step(op, ops_left)).collect()
        };
        self.txns[index] = Txn {
            compares: request.compare.iter().map(compare).collect::<Result<_, _>>()?,
            success: branch(&request.success)?,
            failure: branch(&request.failure)?,
        };
        Ok(index)
    }

    fn step(&mut self, op: &pb::RequestOp, ops_max: usize) -> Result<Op, Status> {
        match op.request.as_ref().ok_or(status::KEY_NOT_FOUND)? {
            Request::RequestRange(request) => range(request).map(Op::Range),
            Request::RequestPut(request) => write(request.clone(), self.registry_writes),
            Request::RequestDeleteRange(request) => self.delete(request),
            Request::RequestTxn(request) => self.add(request, ops_max).map(Op::Txn),
        }
    }

    /// Converts a DeleteRange. A range that encloses the read-only `/registry/` becomes a nested transaction of two
    /// deletes, one on each side of it.
    fn delete(&mut self, request: &pb::DeleteRangeRequest) -> Result<Op, Status> {
        let delete = |range| Op::DeleteRange {
            range,
            prev_kv: request.prev_kv,
        };
        let range = keys(&request.key, &request.range_end)?;
        let is_apart = range.start >= AFTER_REGISTRY || range.end.as_ref().is_some_and(|end| *end <= REGISTRY);
        if self.registry_writes || is_apart {
            return Ok(delete(range));
        }
        if !KeyRange::span(REGISTRY, AFTER_REGISTRY).within(&range) || range.start.starts_with(b"/registry") {
            return Err(status::read_only(REGISTRY.max(&range.start)));
        }
        let sides = [
            KeyRange::span(range.start, REGISTRY),
            KeyRange {
                start: AFTER_REGISTRY.into(),
                end: range.end,
            },
        ];
        let success = sides
            .map(|side| delete(if side.is_empty() { KeyRange::key("") } else { side }))
            .into();
        self.txns.push(Txn {
            success,
            ..Txn::default()
        });
        Ok(Op::Txn(self.txns.len() - 1))
    }
}
