//! Pure conversion of store responses into etcd responses.

use bytes::Bytes;
use engenho_etcd_wire::mvccpb;
use engenho_store::{Event, EventKind, KeyValue, OpResult, RangeResponse, TxnResponse};
use tonic::Status;

use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::request_op::Request;
use crate::pb::response_op::Response;
use crate::{pb, request, status};

pub(crate) fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.cast_signed(),
        mod_revision: kv.mod_revision.cast_signed(),
        version: kv.version.cast_signed(),
        value: kv.value,
        lease: kv.lease,
    }
}

pub(crate) fn event(event: &Event, prev_kv: bool) -> mvccpb::Event {
    let kind = match event.kind {
        EventKind::Put => mvccpb::event::EventType::Put,
        EventKind::Delete => mvccpb::event::EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(key_value(event.after())),
        prev_kv: prev_kv.then(|| event.before()).flatten().map(key_value),
    }
}

/// Filters, sorts and limits the result of a [`request::range`] read. As in etcd, `count` covers the unfiltered range.
pub(crate) fn range(
    req: &pb::RangeRequest,
    read: RangeResponse,
    header: Option<pb::ResponseHeader>,
) -> pb::RangeResponse {
    let mut kvs: Vec<_> = read.kvs.into_iter().map(key_value).collect();
    let mut more = read.more;
    if request::is_sorted_or_filtered(req) {
        let within = |revision: i64, min: i64, max: i64| revision >= min && (max == 0 || revision <= max);
        kvs.retain(|kv| {
            within(kv.mod_revision, req.min_mod_revision, req.max_mod_revision)
                && within(kv.create_revision, req.min_create_revision, req.max_create_revision)
        });
        kvs.sort_by(|one, other| {
            let order = match req.sort_target() {
                SortTarget::Key => one.key.cmp(&other.key),
                SortTarget::Version => one.version.cmp(&other.version),
                SortTarget::Create => one.create_revision.cmp(&other.create_revision),
                SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
                SortTarget::Value => one.value.cmp(&other.value),
            };
            if req.sort_order() == SortOrder::Descend {
                order.reverse()
            } else {
                order
            }
        });
        if let Ok(limit @ 1..) = usize::try_from(req.limit) {
            more = kvs.len() > limit;
            kvs.truncate(limit);
        }
        if req.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
    }
    pb::RangeResponse {
        header,
        kvs,
        more,
        count: read.count.cast_signed(),
    }
}

/// Returns true if an operation modified any key.
pub(crate) fn wrote(result: &OpResult) -> bool {
    matches!(
        result,
        OpResult::Put { .. } | OpResult::DeleteRange { deleted: 1.., .. }
    )
}

/// Builds the response to `req` from the result of the transaction that [`request::txn`] produced.
pub(crate) fn txn(
    req: &pb::TxnRequest,
    done: TxnResponse,
    header: Option<pb::ResponseHeader>,
) -> Result<pb::TxnResponse, Status> {
    let mut results = ResultCursor {
        revision: done.revision - u64::from(done.results.iter().any(wrote)),
        last_revision: done.revision,
        left: done.results.into_iter(),
    };
    Ok(pb::TxnResponse {
        header,
        ..results.branch(req, done.succeeded)?
    })
}

/// Cursor over a transaction's operation results, in execution order.
struct ResultCursor {
    left: std::vec::IntoIter<OpResult>,
    /// The revision as of the most recently consumed result.
    revision: u64,
    last_revision: u64,
}

impl ResultCursor {
    fn take(&mut self) -> Result<OpResult, Status> {
        let result = self.left.next().ok_or_else(status::mismatch)?;
        if wrote(&result) {
            self.revision = self.last_revision;
        }
        Ok(result)
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            revision: self.revision.cast_signed(),
            ..Default::default()
        })
    }

    fn branch(&mut self, req: &pb::TxnRequest, succeeded: bool) -> Result<pb::TxnResponse, Status> {
        let ops = if succeeded { &req.success } else { &req.failure };
        let responses = ops.iter().map(|op| {
            Ok(pb::ResponseOp {
                response: Some(self.step(op)?),
            })
        });
        Ok(pb::TxnResponse {
            responses: responses.collect::<Result<_, Status>>()?,
            succeeded,
            header: Some(Default::default()),
        })
    }

    fn step(&mut self, op: &pb::RequestOp) -> Result<Response, Status> {
        Ok(match (&op.request, self.take()?) {
            (Some(Request::RequestRange(req)), OpResult::Range(read)) => {
                Response::ResponseRange(range(req, read, self.header()))
            }
            (Some(Request::RequestTxn(req)), OpResult::Txn { succeeded }) => {
                Response::ResponseTxn(self.branch(req, succeeded)?)
            }
            (_, OpResult::Put { prev, .. }) => Response::ResponsePut(pb::PutResponse {
                header: self.header(),
                prev_kv: prev.map(key_value),
            }),
            (_, OpResult::Txn { .. }) => {
                let sides = [self.take()?, self.take()?];
                self.deletion(sides)?
            }
            (_, whole) => self.deletion([whole])?,
        })
    }

    fn deletion(&self, parts: impl IntoIterator<Item = OpResult>) -> Result<Response, Status> {
        let mut all = pb::DeleteRangeResponse {
            header: self.header(),
            ..Default::default()
        };
        for part in parts {
            let OpResult::DeleteRange { deleted, prevs } = part else {
                return Err(status::mismatch());
            };
            all.deleted += deleted.cast_signed();
            all.prev_kvs.extend(prevs.into_iter().map(key_value));
        }
        Ok(Response::ResponseDeleteRange(all))
    }
}
