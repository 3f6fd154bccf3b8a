//! etcd's requests as the store's. Pure.

use bytes::Bytes;
use engenho_store::{Compare, CompareResult, CompareTarget, KeyRange, NestedTxn, Op, RangeRequest, Txn};
use tonic::Status;

use crate::pb::compare::TargetUnion;
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::request_op::Request;
use crate::{pb, status};

/// Most compares or steps of a transaction, those around it included; etcd's default.
const OPS_MAX: usize = 128;
/// Most bytes of a key that is looked for: one more than any key has, and far less than the history's rows can.
const KEY_BYTES_MAX: usize = 16 * 1024 + 1;
/// The keys of this cluster's own Kubernetes objects.
const REGISTRY: &[u8] = b"/registry/";
const AFTER_REGISTRY: &[u8] = b"/registry0";

/// A bound of a range that is no longer than it has to be to stand to every key as it stood.
pub(crate) fn cut(bound: &Bytes) -> Bytes {
    bound.slice(..bound.len().min(KEY_BYTES_MAX))
}

/// The keys that `key` and `range_end` name: one key without an end, all from it on with an end of one zero byte.
pub(crate) fn span(key: &Bytes, end: &Bytes) -> KeyRange {
    match end.as_ref() {
        [] => KeyRange::key(cut(key)),
        [0] => KeyRange {
            start: cut(key),
            end: None,
        },
        _ => KeyRange::span(cut(key), cut(end)),
    }
}

/// The store refuses a range that ends before it begins, etcd finds nothing in it: as in that of the empty key.
fn keys(key: &Bytes, end: &Bytes) -> Result<KeyRange, Status> {
    if key.is_empty() {
        return Err(status::EMPTY_KEY.into());
    }
    let range = span(key, end);
    Ok(if range.is_empty() { KeyRange::key("") } else { range })
}

/// A revision, if one is meant.
pub(crate) fn revision(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

/// Whether the answer is something else than the first keys of the range in their order.
pub(crate) fn is_arranged(request: &pb::RangeRequest) -> bool {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    bounds != [0; 4] || request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend
}

/// What has to be read; [`crate::response::range`] makes the answer of it.
pub(crate) fn range(request: &pb::RangeRequest) -> Result<RangeRequest, Status> {
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(status::INVALID_SORT.into());
    }
    Ok(RangeRequest {
        range: keys(&request.key, &request.range_end)?,
        limit: if is_arranged(request) {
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
    // Counts and revisions are above every negative number, and below what that is without its sign.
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

/// A transaction of one step.
pub(crate) fn single(step: Request) -> pb::TxnRequest {
    pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(step) }],
        ..Default::default()
    }
}

/// The transaction that `request` asks for, checked as far as that needs no state.
pub(crate) fn txn(request: &pb::TxnRequest, registry_writes: bool) -> Result<NestedTxn, Status> {
    let mut tree = Tree {
        txns: Vec::with_capacity(1),
        registry_writes,
    };
    tree.add(request, OPS_MAX)?;
    let txn = NestedTxn(tree.txns);
    txn.validate(OPS_MAX).map_err(status::of_store)?;
    Ok(txn)
}

/// What [`txn`] makes of a transaction of this one write.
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
            revision_splice: None,
        }
    })
}

struct Tree {
    txns: Vec<Txn>,
    registry_writes: bool,
}

impl Tree {
    /// Gives its place. Each level takes at least one of `ops_max`, which bounds the recursion.
    fn add(&mut self, request: &pb::TxnRequest, ops_max: usize) -> Result<usize, Status> {
        let ops = request
            .compare
            .len()
            .max(request.success.len())
            .max(request.failure.len());
        let ops_left = ops_max.checked_sub(ops).ok_or(status::TOO_MANY_OPS)?;
        let place = self.txns.len();
        self.txns.push(Txn::default());
        let mut branch = |ops: &[pb::RequestOp]| -> Result<Vec<Op>, Status> {
            ops.iter().map(|op| self.step(op, ops_left)).collect()
        };
        self.txns[place] = Txn {
            compares: request.compare.iter().map(compare).collect::<Result<_, _>>()?,
            success: branch(&request.success)?,
            failure: branch(&request.failure)?,
        };
        Ok(place)
    }

    fn step(&mut self, op: &pb::RequestOp, ops_max: usize) -> Result<Op, Status> {
        match op.request.as_ref().ok_or(status::KEY_NOT_FOUND)? {
            Request::RequestRange(request) => range(request).map(Op::Range),
            Request::RequestPut(request) => write(request.clone(), self.registry_writes),
            Request::RequestDeleteRange(request) => self.delete(request),
            Request::RequestTxn(request) => self.add(request, ops_max).map(Op::Txn),
        }
    }

    /// A range around the cluster's own objects becomes a transaction of two deletions, one on each side of them.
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
