//! etcd's KV service: Range, Put, DeleteRange, Txn and Compact.

use engenho_store::{
    Op, OpResult, RESPONSE_BYTES_MAX, RangeRequest, RangeResponse, Store, StoreCommand, StoreError, TxnResponse,
};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::pb::request_op::Request as Step;
use crate::pb::response_op::Response as Done;
use crate::replica::Replica;
use crate::unary::{self, ResponseFuture};
use crate::{pb, request, response, status};

/// Maximum size of a write request; the default of etcd's `--max-request-bytes`.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 * 512 * 1024;

/// Returns true if a read is a single in-memory lookup.
fn is_point_read(read: &RangeRequest) -> bool {
    read.revision.is_none() && read.range.single().is_some()
}

/// Returns true if a transaction has operations and all of them are serializable (possibly stale) reads.
fn is_serializable(req: &pb::TxnRequest) -> bool {
    let mut ops = req.success.iter().chain(&req.failure).peekable();
    ops.peek().is_some() && ops.all(|op| matches!(&op.request, Some(Step::RequestRange(range)) if range.serializable))
}

/// Runs `read`, and also returns the revision for its header: the store's at the start, whichever revision is read. By
/// the end, a compaction may have overtaken the read, which would have failed at any later revision.
fn with_header_revision(
    store: &Store,
    read: impl FnOnce() -> Result<RangeResponse, StoreError>,
) -> Result<(u64, RangeResponse), StoreError> {
    let current = store.revision();
    read().map(|found| (current.max(found.revision), found))
}

/// Runs a transaction's deferred reads at older revisions.
fn complete(store: &Store, mut done: TxnResponse) -> Result<TxnResponse, Status> {
    let (wrote, mut budget) = (done.results.iter().any(response::wrote), RESPONSE_BYTES_MAX);
    let failed = |error: StoreError| match wrote {
        // Avoid etcd's own errors here, because clients would assume that the transaction had no effect.
        true => Status::data_loss(format!(
            "engenho: the transaction was committed, but one of its reads failed: {error}"
        )),
        false => status::of_store(error),
    };
    for result in &mut done.results {
        if let OpResult::Deferred(read) = result {
            *result = OpResult::Range(store.range(read).map_err(failed)?);
            budget = budget.checked_sub(result.bytes()).ok_or_else(|| {
                failed(StoreError::AnswerTooLarge {
                    bytes_max: RESPONSE_BYTES_MAX,
                })
            })?;
        }
    }
    Ok(done)
}

impl Replica {
    pub(crate) async fn read(&self, req: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let read = request::range(&req)?;
        if !req.serializable {
            self.linearize().await?;
        }
        let is_point_read = is_point_read(&read);
        let work = move |store: &Store| {
            let (revision, found) = with_header_revision(store, || store.range(&read)).map_err(status::of_store)?;
            Ok((revision, response::range(&req, found, None)))
        };
        let (revision, reply) = if is_point_read {
            work(self.store())
        } else {
            self.blocking(work).await
        }?;
        Ok(pb::RangeResponse {
            header: self.header_at(revision),
            ..reply
        })
    }

    pub(crate) async fn transact(&self, req: &pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        let txn = request::txn(req, self.options.registry_writes)?;
        let bytes = req.encoded_len();
        if bytes > REQUEST_BYTES_MAX {
            return Err(status::TOO_LARGE.into());
        }
        let mut done = if txn.ops().all(|op| matches!(op, Op::Range(_) | Op::Txn(_))) {
            if !is_serializable(req) {
                self.linearize().await?;
            }
            self.blocking(move |store| store.evaluate(&txn).map_err(status::of_store))
                .await?
        } else {
            self.queue.commit(txn, bytes).await?
        };
        if done
            .results
            .iter()
            .any(|result| matches!(result, OpResult::Deferred(_)))
        {
            done = self.blocking(move |store| complete(store, done)).await?;
        }
        let header = self.header_at(done.revision);
        response::txn(req, done, header)
    }

    /// Runs a single operation as a transaction.
    pub(crate) async fn step(&self, step: Step) -> Result<(Option<pb::ResponseHeader>, Option<Done>), Status> {
        let mut done = self.transact(&request::single(step)).await?;
        Ok((done.header, done.responses.pop().and_then(|op| op.response)))
    }

    /// Handles a Put. Avoids [`Replica::step`], so that the future holds far less memory while it waits.
    fn put(self, req: pb::PutRequest) -> impl Future<Output = Result<pb::PutResponse, Status>> {
        let bytes = req.encoded_len();
        let txn = request::put(req, self.options.registry_writes);
        async move {
            let txn = txn?;
            if bytes > REQUEST_BYTES_MAX {
                return Err(status::TOO_LARGE.into());
            }
            let mut done = self.queue.commit(txn, bytes).await?;
            let Some(OpResult::Put { prev, .. }) = done.results.pop() else {
                return Err(status::mismatch());
            };
            Ok(pb::PutResponse {
                header: self.header_at(done.revision),
                prev_kv: prev.map(response::key_value),
            })
        }
    }

    async fn delete_range(self, req: pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, Status> {
        match self.step(Step::RequestDeleteRange(req)).await? {
            (header, Some(Done::ResponseDeleteRange(done))) => Ok(pb::DeleteRangeResponse { header, ..done }),
            _ => Err(status::mismatch()),
        }
    }

    async fn compact(self, req: pb::CompactionRequest) -> Result<pb::CompactionResponse, Status> {
        let revision = request::revision(req.revision).ok_or(status::COMPACTED)?;
        self.propose(StoreCommand::Compact { revision }).await?;
        self.linearize().await?;
        if req.physical {
            self.wait_for_compaction().await?;
        }
        Ok(pb::CompactionResponse { header: self.header() })
    }

    /// Dispatches a KV method. Returns `None` for an unknown method.
    pub(crate) fn kv(self, method: &str, body: Body) -> Option<ResponseFuture> {
        Some(match method {
            "Range" => unary::call(body, |req| async move { self.read(req).await }),
            "Put" => unary::call(body, |req| self.put(req)),
            "DeleteRange" => unary::call(body, |req| self.delete_range(req)),
            "Txn" => unary::call(body, |req| async move { self.transact(&req).await }),
            "Compact" => unary::call(body, |req| self.compact(req)),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engenho_store::{KeyRange, StoreOptions, Txn, testing};
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn read_reports_a_revision_at_which_it_was_possible() {
        let dir = tempfile::tempdir().unwrap();
        let client = testing::client_with(StoreOptions::with_history(dir.path()));
        let store = &client.store;
        let commit = |command| {
            let committed = client.propose(&command, None, Duration::MAX).now_or_never();
            committed.unwrap().unwrap();
            store.revision()
        };
        let put = || {
            commit(StoreCommand::Txn(Txn {
                success: vec![Op::put("a", "1")],
                ..Txn::default()
            }))
        };
        let latest = RangeRequest::new(KeyRange::prefix("a"));
        let (old, revision) = (latest.clone().at(put()), put());

        let overtaken = with_header_revision(store, || {
            let found = store.range(&old);
            commit(StoreCommand::Compact { revision });
            put();
            found
        });
        assert_eq!(overtaken.unwrap().0, revision);
        assert!(matches!(store.range(&old), Err(StoreError::Compacted { .. })));

        let after_a_write = with_header_revision(store, || {
            put();
            store.range(&latest)
        });
        assert_eq!(after_a_write.unwrap().0, revision + 2);
    }
}
