//! The services Lock and Election.
//!
//! Both are a queue: each contender has the key `NAME/LEASE`, and it is the turn of the one that was created first. These
//! are the keys that etcd's client library makes, so those who use the service and those who do it themselves take turns.

use bytes::Bytes;
use engenho_etcd_wire::{mvccpb, v3electionpb as election, v3lockpb as lock};
use engenho_store::KeyRange;
use futures_util::StreamExt;
use tonic::{Request, Response, Status};

use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::request_op::Request as Step;
use crate::replica::Replica;
use crate::{Answer, Answers, pb, request, status};

/// Time to live of the lease of a contender that names none, seconds.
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

/// A place in a queue, which is given up if its client leaves before its turn.
struct Place(Option<(Replica, election::LeaderKey)>);

impl Drop for Place {
    fn drop(&mut self) {
        if let (Some((replica, place)), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            // One write with a deadline. If it fails, the key goes with its lease.
            runtime.spawn(async move { replica.if_held(&place, delete(place.key.clone())).await });
        }
    }
}

impl Replica {
    /// Does `step` if the key still is the one that was created then.
    async fn if_held(&self, place: &election::LeaderKey, step: Step) -> Result<pb::TxnResponse, Status> {
        let compare = vec![pb::Compare {
            key: place.key.clone(),
            target: pb::compare::CompareTarget::Create.into(),
            target_union: Some(pb::compare::TargetUnion::CreateRevision(place.rev)),
            ..Default::default()
        }];
        self.transact(&pb::TxnRequest {
            compare,
            ..request::single(step)
        })
        .await
    }

    /// The first two of a queue in that order, among those that were created up to a revision (0: all).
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
            // Events that are gone are a reason to look again, too.
            let _ = watcher.next().await;
        }
    }

    /// Joins a queue and waits for the turn.
    async fn contend(&self, name: Bytes, lease: i64, value: Bytes) -> Result<election::CampaignResponse, Status> {
        let expired = || Status::unknown("mutex: session is expired");
        let lease = if lease == 0 {
            self.grant(0, SESSION_TTL_S).await?.id
        } else {
            lease
        };
        let key = Bytes::from([&name, format!("/{lease:x}").as_bytes()].concat());
        // A task, so that there is a place to give up however early the client leaves.
        let (replica, own) = (
            self.clone(),
            election::LeaderKey {
                name,
                key,
                rev: 0,
                lease,
            },
        );
        let joining = tokio::spawn(async move {
            replica.step(put(own.key.clone(), value, lease)).await?;
            let rev = replica
                .store()
                .get(&own.key)
                .ok_or_else(expired)?
                .create_revision
                .cast_signed();
            let own = election::LeaderKey { rev, ..own };
            Ok::<_, Status>((Place(Some((replica, own.clone()))), own))
        });
        let (mut place, own) = joining.await.map_err(|_| status::STOPPED)??;
        loop {
            let queue = self.contenders(&own.name, SortOrder::Descend, own.rev).await?;
            if queue.kvs.first().is_none_or(|last| last.key != own.key) {
                return Err(expired());
            }
            let Some(ahead) = queue.kvs.get(1) else {
                place.0 = None;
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

    /// What the leader after `last` proclaims: the same one's next value, or the first of the next.
    async fn proclaimed(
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
    async fn lock(&self, request: Request<lock::LockRequest>) -> Answer<lock::LockResponse> {
        let asked = request.into_inner();
        let won = self.contend(asked.name, asked.lease, Bytes::new()).await?;
        Ok(Response::new(lock::LockResponse {
            header: won.header,
            key: won.leader.unwrap_or_default().key,
        }))
    }

    async fn unlock(&self, request: Request<lock::UnlockRequest>) -> Answer<lock::UnlockResponse> {
        let (header, _) = self.step(delete(request.into_inner().key)).await?;
        Ok(Response::new(lock::UnlockResponse { header }))
    }
}

fn named(leader: Option<election::LeaderKey>) -> Result<election::LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

#[tonic::async_trait]
impl election::election_server::Election for Replica {
    type ObserveStream = Answers<election::LeaderResponse>;

    async fn campaign(&self, request: Request<election::CampaignRequest>) -> Answer<election::CampaignResponse> {
        let asked = request.into_inner();
        self.contend(asked.name, asked.lease, asked.value)
            .await
            .map(Response::new)
    }

    async fn proclaim(&self, request: Request<election::ProclaimRequest>) -> Answer<election::ProclaimResponse> {
        let asked = request.into_inner();
        let leader = named(asked.leader)?;
        let done = self
            .if_held(&leader, put(leader.key.clone(), asked.value, leader.lease))
            .await?;
        if !done.succeeded {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(Response::new(election::ProclaimResponse { header: done.header }))
    }

    async fn leader(&self, request: Request<election::LeaderRequest>) -> Answer<election::LeaderResponse> {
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

    async fn observe(&self, request: Request<election::LeaderRequest>) -> Answer<Self::ObserveStream> {
        let begun = (self.clone(), request.into_inner().name, None);
        let answers = futures_util::stream::try_unfold(begun, |(replica, name, last)| async move {
            let next = replica.proclaimed(&name, last.as_ref()).await?;
            Ok(Some((next.clone(), (replica, name, next.kv))))
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn resign(&self, request: Request<election::ResignRequest>) -> Answer<election::ResignResponse> {
        let leader = named(request.into_inner().leader)?;
        let done = self.if_held(&leader, delete(leader.key.clone())).await?;
        Ok(Response::new(election::ResignResponse { header: done.header }))
    }
}
