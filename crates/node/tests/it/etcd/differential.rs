//! Differential test against etcd: random requests must produce the same responses, errors and watch events.

use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_harness::etcd::{self, Channel};
use engenho_harness::{Cluster, eventually, eventually_every};
use pb::compare::TargetUnion;
use pb::request_op::Request;

use super::{AFTER, FIRST, SeededRng, follow, touch};
use crate::support::{READY, binary, side_by_side};

const REQUESTS: usize = 3_000;

/// Generates random requests that refer to recent revisions, up to `now`.
struct Requests {
    rng: SeededRng,
    now: i64,
}

impl Requests {
    fn end(&mut self) -> Bytes {
        match self.rng.below(3) {
            0 => Bytes::new(),
            1 => self.rng.key(),
            _ => AFTER.into(),
        }
    }

    fn revision(&mut self, one_in: u8) -> i64 {
        if self.rng.one_in(one_in) {
            (self.now + 1 - self.rng.below(20)).max(1)
        } else {
            0
        }
    }

    fn range(&mut self) -> pb::RangeRequest {
        let sort_order = self.rng.below(3) as i32;
        pb::RangeRequest {
            key: self.rng.key(),
            range_end: self.end(),
            limit: self.rng.below(4),
            revision: self.revision(4),
            sort_order,
            // Sort only by value, which is unique. etcd does not define the order of equal versions or revisions.
            sort_target: if sort_order > 0 && self.rng.one_in(2) {
                pb::range_request::SortTarget::Value.into()
            } else {
                0
            },
            serializable: self.rng.one_in(2),
            keys_only: self.rng.one_in(4),
            count_only: self.rng.one_in(8),
            min_mod_revision: self.revision(8),
            max_mod_revision: self.revision(8),
            min_create_revision: self.revision(8),
            max_create_revision: self.revision(8),
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let target = self.rng.below(5);
        let union = match target {
            0 => TargetUnion::Version(self.rng.below(5) - 1),
            1 => TargetUnion::CreateRevision(self.revision(2)),
            2 => TargetUnion::ModRevision(self.revision(2)),
            3 => TargetUnion::Value("5".into()),
            _ => TargetUnion::Lease(self.rng.below(3)),
        };
        pb::Compare {
            result: self.rng.below(4) as i32,
            target: target as i32,
            key: self.rng.key(),
            range_end: self.end(),
            target_union: Some(union),
        }
    }

    fn step(&mut self, may_write: bool, may_nest: bool) -> Request {
        let (key, prev_kv) = (self.rng.key(), self.rng.one_in(2));
        match self.rng.below(10) {
            0..=4 if may_write => {
                let (ignore_value, ignore_lease) = (self.rng.one_in(12), self.rng.one_in(12));
                let value = if ignore_value {
                    Bytes::new()
                } else {
                    format!("{}{key:?}", self.rng.below(10)).into()
                };
                let lease = if !ignore_lease && self.rng.one_in(4) {
                    self.rng.below(3)
                } else {
                    0
                };
                Request::RequestPut(pb::PutRequest {
                    key,
                    value,
                    lease,
                    prev_kv,
                    ignore_value,
                    ignore_lease,
                })
            }
            5 if may_write => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                range_end: self.end(),
                prev_kv,
            }),
            6 | 7 if may_nest => Request::RequestTxn(self.txn(may_write)),
            _ => Request::RequestRange(self.range()),
        }
    }

    /// Generates a transaction. In a branch with nested transactions only one step writes; see docs/ETCD.md for keys
    /// that are written twice.
    fn txn(&mut self, may_write: bool) -> pb::TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let mut branch = || {
            let (writer, may_nest) = (self.rng.below(2), self.rng.one_in(2));
            let step = |place| pb::RequestOp {
                request: Some(self.step(may_write && (place == writer || !may_nest), may_nest)),
            };
            (0..3).map(step).collect()
        };
        pb::TxnRequest {
            compare,
            success: branch(),
            failure: branch(),
        }
    }
}

/// Returns a response's revision, and the response as text without its header.
macro_rules! shown {
    ($call:expr) => {
        match $call.await.map(tonic::Response::into_inner) {
            Ok(mut answer) => (super::revision(answer.header.take()), format!("{answer:?}")),
            Err(error) => (0, format!("{:?}: {}", error.code(), error.message())),
        }
    };
}

async fn ask(channel: &Channel, request: Request) -> (i64, String) {
    let mut kv = pb::kv_client::KvClient::new(channel.clone());
    match request {
        Request::RequestRange(request) => shown!(kv.range(request)),
        Request::RequestPut(request) => shown!(kv.put(request)),
        Request::RequestDeleteRange(request) => shown!(kv.delete_range(request)),
        Request::RequestTxn(request) => shown!(kv.txn(request)),
    }
}

async fn lease(channel: &Channel, id: i64, is_revoked: bool) -> (i64, String) {
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    match is_revoked {
        true => shown!(leases.lease_revoke(pb::LeaseRevokeRequest { id })),
        false => shown!(leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 3_600 })),
    }
}

#[test]
fn responses_match_etcd() {
    if let Some(reason) = etcd::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let real = etcd::start(cluster.root(), 1)?;
        let (ours, theirs) = (cluster.members[0].etcd()?, etcd::connect(&real[0].url)?);
        let mut now = 0;
        eventually_every(
            "the controllers have nothing left to write",
            READY,
            Duration::from_secs(6),
            async || {
                let before = std::mem::replace(&mut now, touch(&ours, "other").await?);
                ensure!(now == before + 1, "revision {now}");
                Ok(())
            },
        )
        .await?;
        while eventually("etcd answers", READY, async || touch(&theirs, "other").await).await? < now {}

        let mut requests = Requests {
            rng: SeededRng::new(0),
            now,
        };
        for number in 0..REQUESTS {
            let request = requests.step(true, true);
            let (got, wanted) = if number % 20 == 0 {
                let (id, is_revoked) = (1 + requests.rng.below(2), requests.rng.one_in(3));
                tokio::join!(lease(&ours, id, is_revoked), lease(&theirs, id, is_revoked))
            } else {
                tokio::join!(ask(&ours, request.clone()), ask(&theirs, request.clone()))
            };
            ensure!(
                got == wanted,
                "request {number}: {request:?}\nengenho: {got:?}\netcd: {wanted:?}"
            );
            requests.now = requests.now.max(got.0);
        }
        let mut events = [Vec::new(), Vec::new()];
        for (channel, events) in [&ours, &theirs].into_iter().zip(&mut events) {
            touch(channel, FIRST).await?;
            follow(channel, events).await?;
        }
        let differing = events[0].iter().zip(&events[1]).find(|(got, wanted)| got != wanted);
        ensure!(differing.is_none() && events[0].len() > REQUESTS / 4, "{differing:?}");
        drop(real);
        cluster.finish().await
    });
}
