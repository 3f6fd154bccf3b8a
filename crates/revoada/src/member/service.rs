//! The `Peer` gRPC service (proposals, ReadIndex, membership view, seal signatures, calls), and replica lookup for the
//! Raft service.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use futures_util::Stream;
use revoada_core::MemberId;
use revoada_core::command::Command;
use tonic::{Request, Response, Status};

use super::Shared;
use super::authorize::Call;
use super::flood::Load;
use super::propose::{Attempt, read_index_at, reply_of, wire_id};
use crate::gossip::SMALL_CLUSTER_MAX;
use crate::membership::{MembershipView, Version};
use crate::raft::network::envelope;
use crate::raft::replica::Replica;
use crate::raft::service::ReplicaSource;
use crate::rpc::pb;

/// Maximum deadline that a caller may request.
const DEADLINE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of blocks signed in one call.
const SEAL_TARGETS_MAX: usize = 256;

/// Pause between two membership views to one peer, for each member beyond a small cluster. A join changes the view three
/// times, and each view has the whole chain.
const VIEW_PAUSE: Duration = Duration::from_millis(5);

/// Implementation of the `Peer` gRPC service.
pub(crate) struct PeerService {
    pub(crate) shared: Arc<Shared>,
}

fn bounded(deadline_ms: u32) -> Duration {
    Duration::from_millis(u64::from(deadline_ms)).clamp(Duration::from_millis(10), DEADLINE_MAX)
}

#[tonic::async_trait]
impl pb::peer_server::Peer for PeerService {
    type KnownStream = Pin<Box<dyn Stream<Item = Result<pb::KnownUpdate, Status>> + Send>>;

    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Result<Response<pb::ProposeReply>, Status> {
        let mut command =
            Command::decode(&request.get_ref().command).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let peer = self.shared.authorize(&request, Call::Propose(&command))?;
        self.shared.charge(peer, Load::LogEntries)?;
        let mut request = request.into_inner();
        // Tickets and cooldowns expire by the time in each command, so an untrusted member's time is replaced.
        if let Command::Mesh { at_ms, .. } = &mut command
            && !self.shared.is_trusted(&peer)
        {
            *at_ms = self.shared.unix_ms();
            request.command = command
                .encode()
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        let attempt = match self.shared.serving(request.epoch) {
            Some(replica) => {
                // Reject an undecodable command. Once committed, it would stop every replica.
                replica
                    .machine
                    .decode(&request.command)
                    .map_err(Status::invalid_argument)?;
                let deadline = bounded(request.deadline_ms);
                self.shared.propose_local(&replica, request.command, deadline).await
            }
            None => Attempt::NotLeader(None),
        };
        Ok(Response::new(reply_of(attempt)))
    }

    async fn read_index(&self, request: Request<pb::ReadIndexRequest>) -> Result<Response<pb::ReadIndexReply>, Status> {
        use pb::read_index_reply::Result as R;
        self.shared.authorize(&request, Call::ReadIndex)?;
        let request = request.into_inner();
        let index = match self.shared.serving(request.epoch) {
            Some(replica) => read_index_at(&self.shared, &replica, bounded(request.deadline_ms)).await,
            None => Err(Attempt::NotLeader(None)),
        };
        let result = match index {
            Ok(index) => R::Index(index),
            Err(Attempt::NotLeader(leader)) => R::NotLeader(pb::NotLeader {
                leader: wire_id(leader),
            }),
            Err(Attempt::NoQuorum) => R::NoQuorum(pb::NoQuorum {}),
            Err(Attempt::Retry(message)) => R::Failure(pb::Failure {
                message,
                outcome_unknown: false,
                conclusive: false,
            }),
            Err(Attempt::Done { .. }) => return Err(Status::internal("a read was answered as a write")),
        };
        Ok(Response::new(pb::ReadIndexReply { result: Some(result) }))
    }

    async fn known(&self, request: Request<pb::KnownRequest>) -> Result<Response<Self::KnownStream>, Status> {
        self.shared.authorize(&request, Call::MembershipView)?;
        let request = request.into_inner();
        let have = Version {
            epoch: request.epoch,
            index: request.version,
        };
        let watch = self.shared.trust.watch();
        let stop = self.shared.stop.clone();
        let first = (watch, have, stop, Duration::ZERO);
        let updates = futures_util::stream::unfold(first, |(mut watch, have, stop, pause)| async move {
            if !pause.is_zero() {
                stop.run_until_cancelled(tokio::time::sleep(pause)).await;
            }
            let newest: Arc<MembershipView> = tokio::select! {
                found = watch.wait_for(|membership| membership.version() > have) => Arc::clone(&*found.ok()?),
                () = stop.cancelled() => return None,
            };
            let version = newest.version();
            let update = pb::KnownUpdate {
                known: Some(envelope(&*newest)),
            };
            let beyond_small = newest.chain().admitted().len().saturating_sub(SMALL_CLUSTER_MAX);
            Some((Ok(update), (watch, version, stop, VIEW_PAUSE * beyond_small as u32)))
        });
        Ok(Response::new(Box::pin(updates)))
    }

    async fn sign_seals(&self, request: Request<pb::SignSealsRequest>) -> Result<Response<pb::SignSealsReply>, Status> {
        self.shared.authorize(&request, Call::SignSeals)?;
        let targets = request.into_inner().targets;
        if targets.len() > SEAL_TARGETS_MAX {
            return Err(Status::invalid_argument(format!(
                "{} blocks to sign, at most {SEAL_TARGETS_MAX}",
                targets.len()
            )));
        }
        let last = targets.iter().map(|target| target.index).max().unwrap_or(0);
        // A follower applies entries slightly after the leader, so wait for the blocks.
        let mut watch = self.shared.trust.watch();
        let _ = tokio::time::timeout(
            Duration::from_secs(2),
            watch.wait_for(|membership| membership.chain().height() >= last),
        )
        .await;
        let signatures = targets
            .iter()
            .map(|target| self.shared.sign_block(target.index, &target.hash))
            .collect();
        Ok(Response::new(pb::SignSealsReply { signatures }))
    }

    async fn call(&self, request: Request<pb::CallRequest>) -> Result<Response<pb::CallReply>, Status> {
        let is_public = self.shared.options.calls.is_public(&request.get_ref().method);
        let peer = self.shared.authorize(&request, Call::Method { is_public })?;
        let request = request.into_inner();
        let reply = match self
            .shared
            .options
            .calls
            .call(peer, &request.method, request.payload)
            .await
        {
            Ok(payload) => pb::CallReply {
                payload,
                error: String::new(),
            },
            Err(error) => pb::CallReply {
                payload: Bytes::new(),
                error,
            },
        };
        Ok(Response::new(reply))
    }
}

/// Looks up this member's replica for the Raft service, and opens it when a leader starts replicating.
pub(crate) struct MemberReplicas {
    pub(crate) shared: Arc<Shared>,
}

#[tonic::async_trait]
impl ReplicaSource for MemberReplicas {
    fn running(&self, epoch: u64) -> Option<Arc<Replica>> {
        // Messages must never reach a replica of another epoch, or one under recovery.
        self.shared
            .serving(epoch)
            .filter(|replica| replica.epoch == self.shared.trust.epoch())
    }

    fn live_replicas(&self) -> Vec<MemberId> {
        let peer_states = self.shared.gossip.peer_states().borrow().clone();
        peer_states
            .iter()
            .filter(|(_, peer_state)| peer_state.liveness.is_alive() && peer_state.heartbeat.replica)
            .map(|(id, _)| *id)
            .collect()
    }

    fn may_lead(&self, peer: MemberId) -> bool {
        self.shared.allows(peer, Call::Lead)
    }

    fn is_leaderless(&self) -> bool {
        self.shared.leaderless_for(super::witness::LEADERLESS)
    }

    fn record_leader_contact(&self) {
        self.shared.contact.record_leader();
        self.shared.trust.guard.record_replication(Duration::ZERO);
    }

    fn halt_for_lost_entry(&self, leader: MemberId, index: u64) {
        let membership = self.shared.trust.membership_view();
        let record = membership.chain().member(&leader);
        let name = record.map_or_else(|| leader.short(), |member| member.name.clone());
        self.shared.halt(format!(
            "the leader {name} lacks acknowledged writes that this member has (log index {index}), so a voter was started \
             from an old copy of its data directory or a VM snapshot: stop this member and run `engenho snapshot save` \
             here to keep those writes; then restore that snapshot, or, to go on without them, {}",
            super::departure::REJOIN
        ));
    }

    async fn start_for(&self, peer: MemberId, epoch: u64) -> Result<Arc<Replica>, String> {
        let shared = &self.shared;
        if shared.stop.is_cancelled() || shared.faults.is_halted() {
            return Err("this member is stopping".into());
        }
        let (follows, has) = (shared.trust.epoch(), shared.trust.membership_view().version().epoch);
        if epoch != follows {
            return Err(format!(
                "a leader of epoch {epoch}, this member follows epoch {follows}"
            ));
        }
        if shared.running().is_some() || has < follows {
            return Err("this member is still moving into the new epoch".into());
        }
        if shared.is_recovering() {
            return Err("this member is being recovered".into());
        }
        if let Some(loss) = shared.loss() {
            return Err(loss.reason);
        }
        if shared.is_disk_full() {
            return Err("this member's disk is full".into());
        }
        self.record_leader_contact();
        if shared.lifecycle.is_locked() {
            return Err("this member is opening or closing its replica".into());
        }
        tracing::info!(leader = %peer.short(), "opening a replica because a leader started replicating to this member");
        // Open in a separate task, because on a slow disk the leader cancels its call before the replica is open.
        let owner = Arc::clone(shared);
        let open = async move { super::supervisor::open_replica(&owner).await };
        task::isolated("replica start", open)
            .spawn_tracked(&shared.tasks.tracker)
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        // A recovery may have changed the epoch meanwhile.
        self.running(epoch)
            .ok_or_else(|| "this member moved into another epoch meanwhile".into())
    }
}
