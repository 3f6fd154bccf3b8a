//! etcd's Lock and Election services.
//!
//! Both are a queue: each contender creates the key `NAME/LEASE`, and the key with the lowest create revision wins.
//! etcd's client-side `concurrency` package uses the same keys, so its users and the users of these services exclude
//! each other.

use bytes::Bytes;
use engenho_etcd_wire::{mvccpb, v3electionpb as election, v3lockpb as lock};
use engenho_store::KeyRange;
use foundation::task;
use futures_util::StreamExt;
use tonic::{Request, Response, Status};

use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::request_op::Request as Step;
use crate::replica::Replica;
use crate::{RpcResult, RpcStream, pb, request, status};

/// TTL, in seconds, of the lease that is granted to a contender without one.
const SESSION_TTL_S: i64 = 60;

fn queue_of(name: &[u8]) -> KeyRange {
    request::span(&[name, b"/"].concat().into(), &[name, b"0"].concat().into())
}

fn put(key: Bytes, value: Bytes, lease: i64) -> Step {
    Step::RequestPut(pb::PutRequest {
        key,
        value,
        lease,
        ..Default::default()
    })
}

fn delete(key: Bytes) -> Step {
    Step::RequestDeleteRange(pb::DeleteRangeRequest {
        key,
        ..Default::default()
    })
}

fn revision_of(header: Option<pb::ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.revision.cast_unsigned())
}

/// Guard that deletes a contender's key if its client disconnects before acquiring the lock or leadership.
struct ContenderGuard(Option<(Replica, election::LeaderKey)>);

impl Drop for ContenderGuard {
    fn drop(&mut self) {
        if let (Some((replica, contender)), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            // One attempt, with a timeout. If it fails, the key is deleted when its lease expires.
            let leaving = async move { replica.if_held(&contender, delete(contender.key.clone())).await };
            task::isolated("etcd contender cleanup", leaving).spawn_on(&runtime);
        }
    }
}

impl Replica {
    /// Runs `step` if the contender's key still has its original create revision.
    async fn if_held(&self, contender: &election::LeaderKey, step: Step) -> Result<pb::TxnResponse, Status> {
        let compare = vec![pb::Compare {
            key: contender.key.clone(),
            target: pb::compare::CompareTarget::Create.into(),
            target_union: Some(pb::compare::TargetUnion::CreateRevision(contender.rev)),
            ..Default::default()
        }];
        self.transact(&pb::TxnRequest {
            compare,
            ..request::single(step)
        })
        .await
    }

    /// Returns the first two contenders in `order` of create revision, up to `max_create_revision` (0 for no limit).
    async fn contenders(
        &self,
        name: &[u8],
        order: SortOrder,
        max_create_revision: i64,
    ) -> Result<pb::RangeResponse, Status> {
        let KeyRange { start, end } = queue_of(name);
        self.read(pb::RangeRequest {
            key: start,
            range_end: end.unwrap_or_default(),
            sort_target: SortTarget::Create.into(),
            sort_order: order.into(),
            max_create_revision,
            limit: 2,
            ..Default::default()
        })
        .await
    }

    /// Waits until `range` may have changed after `revision`.
    async fn changed(&self, range: KeyRange, revision: u64) {
        if let Ok(mut watcher) = self.store().watch(range, revision) {
            // A compaction error also makes the caller check again.
            let _ = watcher.next().await;
        }
    }

    /// Joins a queue and waits until this contender is first.
    async fn contend(&self, name: Bytes, lease: i64, value: Bytes) -> Result<election::CampaignResponse, Status> {
        let expired = || Status::unknown("mutex: session is expired");
        let lease = if lease == 0 {
            self.grant(0, SESSION_TTL_S).await?.id
        } else {
            lease
        };
        let key = Bytes::from([&name, format!("/{lease:x}").as_bytes()].concat());
        // Create the key in a task, so that the guard exists however early the client disconnects.
        let (replica, own) = (
            self.clone(),
            election::LeaderKey {
                name,
                key,
                rev: 0,
                lease,
            },
        );
        let joining = task::isolated("etcd contender registration", async move {
            replica.step(put(own.key.clone(), value, lease)).await?;
            let rev = replica
                .store()
                .get(&own.key)
                .ok_or_else(expired)?
                .create_revision
                .cast_signed();
            let own = election::LeaderKey { rev, ..own };
            Ok::<_, Status>((ContenderGuard(Some((replica, own.clone()))), own))
        });
        let (mut contender, own) = joining.spawn().await.map_err(|_| status::STOPPED)??;
        loop {
            let queue = self.contenders(&own.name, SortOrder::Descend, own.rev).await?;
            if queue.kvs.first().is_none_or(|last| last.key != own.key) {
                return Err(expired());
            }
            let Some(ahead) = queue.kvs.get(1) else {
                contender.0 = None;
                return Ok(election::CampaignResponse {
                    header: queue.header,
                    leader: Some(own),
                });
            };
            let changed = |key: &Bytes| self.changed(KeyRange::key(key.clone()), revision_of(queue.header));
            tokio::select! {
                () = changed(&ahead.key) => {}
                () = changed(&own.key) => {}
            }
        }
    }

    /// Waits for the next leader value after `last`: the same leader's next proclamation, or the next leader's first
    /// value.
    async fn next_proclamation(
        &self,
        name: &[u8],
        last: Option<&mvccpb::KeyValue>,
    ) -> Result<election::LeaderResponse, Status> {
        let mut seen = 0;
        if let Some(last) = last {
            seen = last.mod_revision;
            if let Ok(mut watcher) = self
                .store()
                .watch(KeyRange::key(last.key.clone()), seen.cast_unsigned())
                && let Ok(batch) = watcher.next().await
                && let Some(event) = batch
                    .events
                    .first()
                    .filter(|event| event.kind == engenho_store::EventKind::Put)
            {
                return Ok(election::LeaderResponse {
                    header: self.header_at(event.mod_revision),
                    kv: crate::response::event(event, false).kv,
                });
            }
        }
        loop {
            let queue = self.contenders(name, SortOrder::Ascend, 0).await?;
            match queue.kvs.into_iter().next().filter(|first| first.mod_revision != seen) {
                None => self.changed(queue_of(name), revision_of(queue.header)).await,
                kv => {
                    return Ok(election::LeaderResponse {
                        header: queue.header,
                        kv,
                    });
                }
            }
        }
    }
}

#[tonic::async_trait]
impl lock::lock_server::Lock for Replica {
    async fn lock(&self, request: Request<lock::LockRequest>) -> RpcResult<lock::LockResponse> {
        let req = request.into_inner();
        let won = self.contend(req.name, req.lease, Bytes::new()).await?;
        Ok(Response::new(lock::LockResponse {
            header: won.header,
            key: won.leader.unwrap_or_default().key,
        }))
    }

    async fn unlock(&self, request: Request<lock::UnlockRequest>) -> RpcResult<lock::UnlockResponse> {
        let (header, _) = self.step(delete(request.into_inner().key)).await?;
        Ok(Response::new(lock::UnlockResponse { header }))
    }
}

fn named(leader: Option<election::LeaderKey>) -> Result<election::LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

#[tonic::async_trait]
impl election::election_server::Election for Replica {
    type ObserveStream = RpcStream<election::LeaderResponse>;

    async fn campaign(&self, request: Request<election::CampaignRequest>) -> RpcResult<election::CampaignResponse> {
        let req = request.into_inner();
        self.contend(req.name, req.lease, req.value).await.map(Response::new)
    }

    async fn proclaim(&self, request: Request<election::ProclaimRequest>) -> RpcResult<election::ProclaimResponse> {
        let req = request.into_inner();
        let leader = named(req.leader)?;
        let done = self
            .if_held(&leader, put(leader.key.clone(), req.value, leader.lease))
            .await?;
        if !done.succeeded {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(Response::new(election::ProclaimResponse { header: done.header }))
    }

    async fn leader(&self, request: Request<election::LeaderRequest>) -> RpcResult<election::LeaderResponse> {
        let queue = self.contenders(&request.get_ref().name, SortOrder::Ascend, 0).await?;
        let first = queue
            .kvs
            .into_iter()
            .next()
            .ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(election::LeaderResponse {
            header: queue.header,
            kv: Some(first),
        }))
    }

    async fn observe(&self, request: Request<election::LeaderRequest>) -> RpcResult<Self::ObserveStream> {
        let begun = (self.clone(), request.into_inner().name, None);
        let responses = futures_util::stream::try_unfold(begun, |(replica, name, last)| async move {
            let next = replica.next_proclamation(&name, last.as_ref()).await?;
            Ok(Some((next.clone(), (replica, name, next.kv))))
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn resign(&self, request: Request<election::ResignRequest>) -> RpcResult<election::ResignResponse> {
        let leader = named(request.into_inner().leader)?;
        let done = self.if_held(&leader, delete(leader.key.clone())).await?;
        Ok(Response::new(election::ResignResponse { header: done.header }))
    }
}
