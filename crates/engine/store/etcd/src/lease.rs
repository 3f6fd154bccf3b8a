//! etcd's Lease service. Keep-alives go through the Raft log, so every replica can report a lease's remaining TTL.

use engenho_store::{StoreCommand, StoreResponse};
use foundation::task;
use futures_util::{StreamExt, TryStreamExt};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::replica::Replica;
use crate::{RpcResult, RpcStream, pb, status};

/// Minimum TTL in seconds, as with etcd's defaults. It is longer than a leader election.
const TTL_S_MIN: i64 = 2;
/// Maximum number of keep-alives in flight per stream.
const KEEP_ALIVES_MAX: usize = 64;

impl Replica {
    pub(crate) async fn grant(&self, id: i64, ttl_s: i64) -> Result<pb::LeaseGrantResponse, Status> {
        self.check_quota(0).await?;
        match self
            .propose(StoreCommand::LeaseGrant {
                id,
                ttl_s: ttl_s.max(TTL_S_MIN),
            })
            .await?
        {
            StoreResponse::LeaseGrant { revision, id, ttl_s } => Ok(pb::LeaseGrantResponse {
                header: self.header_at(revision),
                id,
                ttl: ttl_s,
            }),
            _ => Err(status::mismatch()),
        }
    }

    async fn keep_alive(self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let (header, ttl) = match self.propose(StoreCommand::LeaseKeepAlive { id }).await {
            Ok(StoreResponse::LeaseKeepAlive { revision, ttl_s }) => (self.header_at(revision), ttl_s),
            Ok(_) => return Err(status::mismatch()),
            // Report a TTL of 0 and keep the stream open for the client's other leases.
            Err(gone) if gone.code() == Code::NotFound => (self.header(), 0),
            Err(failure) => return Err(failure),
        };
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Replica {
    type LeaseKeepAliveStream = RpcStream<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(&self, request: Request<pb::LeaseGrantRequest>) -> RpcResult<pb::LeaseGrantResponse> {
        let pb::LeaseGrantRequest { id, ttl } = request.into_inner();
        self.grant(id, ttl).await.map(Response::new)
    }

    async fn lease_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> RpcResult<pb::LeaseRevokeResponse> {
        let id = request.get_ref().id;
        let StoreResponse::LeaseRevoke { revision, .. } = self.propose(StoreCommand::LeaseRevoke { id }).await? else {
            return Err(status::mismatch());
        };
        self.applied(revision).await?;
        Ok(Response::new(pb::LeaseRevokeResponse {
            header: self.header_at(revision),
        }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let replica = self.clone();
        // Spawn tasks, so that proposals finish even if the client does not read its responses.
        let kept = request.into_inner().map_ok(move |req| {
            let keeping = task::isolated("etcd lease keep-alive", replica.clone().keep_alive(req.id));
            let keeping = tokio_util::task::AbortOnDropHandle::new(keeping.spawn());
            async move { keeping.await.map_err(|_| status::STOPPED)? }
        });
        Ok(Response::new(kept.try_buffered(KEEP_ALIVES_MAX).boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> RpcResult<pb::LeaseTimeToLiveResponse> {
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        self.linearize().await?;
        let lease = self.store().lease(id);
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            header: self.header(),
            id,
            ttl: lease.map_or(-1, |lease| lease.remaining().as_secs().cast_signed()),
            granted_ttl: lease.map_or(0, |lease| lease.ttl_s),
            keys: keys.then(|| self.store().lease_keys(id)).flatten().unwrap_or_default(),
        }))
    }

    async fn lease_leases(&self, _: Request<pb::LeaseLeasesRequest>) -> RpcResult<pb::LeaseLeasesResponse> {
        self.linearize().await?;
        let mut leases = self.store().leases();
        leases.sort_by_key(engenho_store::LeaseInfo::remaining);
        let leases = leases.iter().map(|lease| pb::LeaseStatus { id: lease.id }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse {
            header: self.header(),
            leases,
        }))
    }
}
