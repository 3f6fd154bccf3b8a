//! The service KV: ranges, writes, transactions, compaction.

use engenho_store::{ANSWER_BYTES_MAX, Op, OpResult, RangeRequest, Store, StoreCommand, StoreError, TxnResponse};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::pb::request_op::Request as Step;
use crate::pb::response_op::Response as Done;
use crate::replica::Replica;
use crate::unary::{self, Answering};
use crate::{pb, request, response, status};

/// Most bytes of a request that writes; etcd's default.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 * 512 * 1024;

/// Whether a read is one look into memory.
fn is_short(read: &RangeRequest) -> bool {
    read.revision.is_none() && read.range.single().is_some()
}

/// Whether it reads, and all its reads may be stale.
fn is_serializable(asked: &pb::TxnRequest) -> bool {
    let mut ops = asked.success.iter().chain(&asked.failure).peekable();
    ops.peek().is_some() && ops.all(|op| matches!(&op.request, Some(Step::RequestRange(range)) if range.serializable))
}

/// Reads the older revisions that a transaction asked for.
fn complete(store: &Store, mut done: TxnResponse) -> Result<TxnResponse, Status> {
    let (wrote, mut room) = (done.results.iter().any(response::wrote), ANSWER_BYTES_MAX);
    let failed = |error: StoreError| match wrote {
        // None of etcd's errors: clients take those for a transaction that did nothing.
        true => Status::data_loss(format!("engenho: the transaction was done, but {error}")),
        false => status::of_store(error),
    };
    for result in &mut done.results {
        if let OpResult::Deferred(read) = result {
            *result = OpResult::Range(store.range(read).map_err(failed)?);
            room = room.checked_sub(result.bytes()).ok_or_else(|| {
                failed(StoreError::AnswerTooLarge {
                    bytes_max: ANSWER_BYTES_MAX,
                })
            })?;
        }
    }
    Ok(done)
}

impl Replica {
    pub async fn read(&self, asked: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let read = request::range(&asked)?;
        if !asked.serializable {
            self.linearize().await?;
        }
        let is_short = is_short(&read);
        let work = move |store: &Store| {
            let found = store.range(&read).map_err(status::of_store)?;
            // The header says where the store is, whichever revision was read.
            let revision = if read.revision.is_some() {
                store.revision()
            } else {
                found.revision
            };
            Ok((revision, response::range(&asked, found, None)))
        };
        let (revision, answer) = if is_short {
            work(self.store())
        } else {
            self.blocking(work).await
        }?;
        Ok(pb::RangeResponse {
            header: self.header_at(revision),
            ..answer
        })
    }

    pub async fn transact(&self, asked: &pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        let txn = request::txn(asked, self.options.registry_writes)?;
        let bytes = asked.encoded_len();
        if bytes > REQUEST_BYTES_MAX {
            return Err(status::TOO_LARGE.into());
        }
        let mut done = if txn.ops().all(|op| matches!(op, Op::Range(_) | Op::Txn(_))) {
            if !is_serializable(asked) {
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
        response::txn(asked, done, header)
    }

    /// Does one step by itself.
    pub async fn step(&self, step: Step) -> Result<(Option<pb::ResponseHeader>, Option<Done>), Status> {
        let mut done = self.transact(&request::single(step)).await?;
        Ok((done.header, done.responses.pop().and_then(|op| op.response)))
    }

    /// Not by [`Replica::step`]: this keeps far less while it waits.
    fn put(self, asked: pb::PutRequest) -> impl Future<Output = Result<pb::PutResponse, Status>> {
        let bytes = asked.encoded_len();
        let txn = request::put(asked, self.options.registry_writes);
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

    async fn delete_range(self, asked: pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, Status> {
        match self.step(Step::RequestDeleteRange(asked)).await? {
            (header, Some(Done::ResponseDeleteRange(done))) => Ok(pb::DeleteRangeResponse { header, ..done }),
            _ => Err(status::mismatch()),
        }
    }

    async fn compact(self, asked: pb::CompactionRequest) -> Result<pb::CompactionResponse, Status> {
        let revision = request::revision(asked.revision).ok_or(status::COMPACTED)?;
        self.propose(StoreCommand::Compact { revision }).await?;
        self.linearize().await?;
        if asked.physical {
            self.tidied().await?;
        }
        Ok(pb::CompactionResponse { header: self.header() })
    }

    /// Answers a method of the service, if there is one of that name.
    pub fn kv(self, method: &str, body: Body) -> Option<Answering> {
        Some(match method {
            "Range" => unary::call(body, |asked| async move { self.read(asked).await }),
            "Put" => unary::call(body, |asked| self.put(asked)),
            "DeleteRange" => unary::call(body, |asked| self.delete_range(asked)),
            "Txn" => unary::call(body, |asked| async move { self.transact(&asked).await }),
            "Compact" => unary::call(body, |asked| self.compact(asked)),
            _ => return None,
        })
    }
}
