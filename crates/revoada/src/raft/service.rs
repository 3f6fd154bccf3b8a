//! The answering side of consensus: hands messages of admitted peers to the replica.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use revoada_core::MemberId;
use tonic::{Request, Response, Status, Streaming};

use super::machine::{StoredMeta, described};
use super::network::{self, EPOCH_KEY, RECOVERED_KEY};
use super::replica::Replica;
use super::snapshots::{self, Fetch, Offer};
use super::types::{TypeConfig, Vote};
use super::v1::{self, Versioned, envelope, open};
use crate::rpc::{RpcPeer, pb};

type C = TypeConfig;

/// How the service finds the replica.
#[tonic::async_trait]
pub trait ReplicaSource: Send + Sync + 'static {
    /// The running replica, if there is one with the history of `epoch`.
    fn running(&self, epoch: u64) -> Option<Arc<Replica>>;

    /// Members that seem to be alive and to have a replica.
    fn live_replicas(&self) -> Vec<MemberId>;

    /// Returns whether `peer` may campaign and lead.
    fn may_lead(&self, peer: MemberId) -> bool;

    /// Returns whether no leader has been heard lately.
    fn is_leaderless(&self) -> bool;

    /// A leader's message arrived just now.
    fn heard_leader(&self);

    /// The running replica; if this member has none, a leader of `epoch` that `peer` claims to be is reason to start one.
    async fn start_for(&self, peer: MemberId, epoch: u64) -> Result<Arc<Replica>, String>;
}

/// The service.
pub struct RaftService<S> {
    source: Arc<S>,
}

impl<S: ReplicaSource> RaftService<S> {
    /// Answers with whatever replica `source` has.
    pub fn new(source: Arc<S>) -> Self {
        Self { source }
    }

    fn running<T>(&self, request: &Request<T>) -> Result<Arc<Replica>, Status> {
        let epoch = epoch_of(request)?;
        let replica = self.source.running(epoch);
        let replica = replica
            .ok_or_else(|| Status::failed_precondition(format!("this member has no replica of epoch {epoch}")))?;
        of_same_history(replica, request)
    }

    /// Returns the replica if the caller is in its Raft configuration.
    fn for_member<T>(&self, request: &Request<T>) -> Result<Arc<Replica>, Status> {
        let (replica, peer) = (self.running(request)?, caller(request)?);
        match replica.metrics().membership_config.membership().get_node(&peer) {
            Some(()) => Ok(replica),
            None => Err(Status::permission_denied("the caller is not in the Raft configuration")),
        }
    }

    /// Returns the replica if it may take part in an election.
    fn voting<T>(&self, request: &Request<T>) -> Result<Arc<Replica>, Status> {
        let replica = Some(with_space(self.running(request)?)?).filter(|replica| replica.may_vote());
        replica.ok_or_else(|| Status::unavailable("this replica is being rebuilt"))
    }

    async fn for_leader<T>(&self, request: &Request<T>) -> Result<Arc<Replica>, Status> {
        let epoch = epoch_of(request)?;
        check_class(&*self.source, caller(request)?)?;
        let replica = match self.source.running(epoch) {
            Some(replica) => replica,
            None => {
                let started = self.source.start_for(caller(request)?, epoch).await;
                started.map_err(Status::failed_precondition)?
            }
        };
        let replica = of_same_history(replica, request)?;
        self.source.heard_leader();
        with_space(replica)
    }
}

fn check_class(source: &impl ReplicaSource, sender: MemberId) -> Result<(), Status> {
    match source.may_lead(sender) {
        true => Ok(()),
        false => Err(Status::permission_denied("the caller's class may not lead")),
    }
}

/// Refuses a message unless its vote is the sender's own, as a leader if `leads` and else as a candidate.
///
/// The sender need not be in this replica's configuration: it may have been added by entries that the replica lacks.
fn check_sender(source: &impl ReplicaSource, sender: MemberId, vote: &Vote, leads: bool) -> Result<(), Status> {
    check_class(source, sender)?;
    match vote.leader_id.voted_for == sender && vote.committed == leads {
        true => Ok(()),
        false => Err(Status::permission_denied("the message's vote is not the caller's")),
    }
}

/// Decodes and checks an append, and passes its signatures to the log.
fn open_append(
    source: &impl ReplicaSource,
    replica: &Replica,
    sender: MemberId,
    message: pb::Envelope,
) -> Result<AppendEntriesRequest<C>, Status> {
    let rpc: AppendEntriesRequest<C> = open("append request", &message).map_err(malformed)?;
    check_sender(source, sender, &rpc.vote, true)?;
    replica.store.add_signatures(&rpc.entries, message.signatures);
    Ok(rpc)
}

/// Refuses writes for a log that waits for disk space, where they would pile up.
fn with_space(replica: Arc<Replica>) -> Result<Arc<Replica>, Status> {
    match replica.is_disk_full() {
        true => Err(Status::resource_exhausted("this replica's disk is full")),
        false => Ok(replica),
    }
}

/// Refuses a caller whose epoch has the same number but began with another recovery.
fn of_same_history<T>(replica: Arc<Replica>, request: &Request<T>) -> Result<Arc<Replica>, Status> {
    let theirs = request.metadata().get(RECOVERED_KEY);
    let theirs: Option<u64> = theirs.and_then(|value| value.to_str().ok()?.parse().ok());
    match theirs.zip(replica.network.recovered_ms) {
        Some((theirs, ours)) if theirs != ours => {
            Err(Status::failed_precondition("this member follows another restore"))
        }
        _ => Ok(replica),
    }
}

/// The epoch that a call is about. The same positions of two epochs hold different entries, so it is never guessed.
fn epoch_of<T>(request: &Request<T>) -> Result<u64, Status> {
    let named = request.metadata().get(EPOCH_KEY);
    named
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .ok_or_else(|| Status::invalid_argument(format!("{EPOCH_KEY} is missing or is no number")))
}

fn caller<T>(request: &Request<T>) -> Result<MemberId, Status> {
    request
        .extensions()
        .get::<RpcPeer>()
        .map(|peer| peer.0)
        .ok_or_else(|| Status::unauthenticated("a call without an authenticated peer"))
}

fn malformed(error: super::codec::CodecError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn fatal(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("this replica stopped: {error}"))
}

type Envelopes = Pin<Box<dyn Stream<Item = Result<pb::Envelope, Status>> + Send>>;

#[tonic::async_trait]
impl<S: ReplicaSource> pb::raft_server::Raft for RaftService<S> {
    type AppendStream = Envelopes;

    async fn append(&self, request: Request<Streaming<pb::Envelope>>) -> Result<Response<Envelopes>, Status> {
        let replica = self.for_leader(&request).await?;
        let (target, source, sender) = (Arc::clone(&replica), Arc::clone(&self.source), caller(&request)?);
        let requests = tokio_stream::StreamExt::map_while(request.into_inner(), move |message| {
            if target.is_disk_full() {
                return None;
            }
            let message = message
                .inspect_err(|status| tracing::debug!(%status, "an append stream ended"))
                .ok()?;
            open_append(&*source, &target, sender, message)
                .inspect_err(|error| tracing::warn!(%error, "an append request was refused"))
                .ok()
        });
        let answers = replica.raft.stream_append(requests).map(|answer| match answer {
            Ok(answer) => Ok(envelope(&answer)),
            Err(error) => Err(fatal(error)),
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn append_one(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let replica = self.for_leader(&request).await?;
        let rpc = open_append(&*self.source, &replica, caller(&request)?, request.into_inner())?;
        let answer = replica.raft.append_entries(rpc).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn vote(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        // A member without a replica never votes: its empty log would grant anything.
        let replica = self.voting(&request)?;
        if replica.network.lease.may_be_promised() {
            return Err(Status::unavailable("this replica has only just started"));
        }
        let rpc: VoteRequest<C> = open("vote request", request.get_ref()).map_err(malformed)?;
        check_sender(&*self.source, caller(&request)?, &rpc.vote, false)?;
        let answer = replica.raft.vote(rpc).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn pre_vote(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let replica = self.voting(&request)?;
        let rpc: VoteRequest<C> = open("pre-vote request", request.get_ref()).map_err(malformed)?;
        check_sender(&*self.source, caller(&request)?, &rpc.vote, false)?;
        let answer = replica.raft.pre_vote(rpc).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn transfer_leader(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let replica = self.voting(&request)?;
        let rpc: TransferLeaderRequest<C> = open("transfer request", request.get_ref()).map_err(malformed)?;
        check_sender(&*self.source, caller(&request)?, rpc.from_leader(), true)?;
        let answer = replica.raft.handle_transfer_leader(rpc).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn read_snapshot(
        &self,
        request: Request<pb::SnapshotPartRequest>,
    ) -> Result<Response<pb::SnapshotPart>, Status> {
        let replica = self.for_member(&request)?;
        let read = crate::blocking::run(move || snapshots::read(replica.machine.snapshots(), request.get_ref()));
        let part = read.await.map_err(fatal)?;
        part.map(Response::new)
            .map_err(|error| Status::not_found(format!("that snapshot cannot be read here: {error}")))
    }

    async fn read_entries(&self, request: Request<pb::EntriesRequest>) -> Result<Response<pb::Entries>, Status> {
        check_class(&*self.source, caller(&request)?)?;
        let replica = self.for_member(&request)?;
        // With a leader there is no election to prepare for.
        if !self.source.is_leaderless() {
            return Ok(Response::new(pb::Entries::default()));
        }
        let read = crate::blocking::run(move || replica.store.records(request.get_ref().first));
        let records = read.await.map_err(fatal)?.map_err(fatal)?;
        Ok(Response::new(pb::Entries { records }))
    }

    async fn offer_snapshot(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let (replica, leader) = (self.for_leader(&request).await?, caller(&request)?);
        let offer: Offer = network::open("offer of a snapshot", request.get_ref()).map_err(malformed)?;
        let vote = Vote::from_v1(offer.vote);
        check_sender(&*self.source, leader, &vote, true)?;
        let meta: StoredMeta = v1::decode("snapshot meta", &offer.meta).map_err(malformed)?;
        if meta.position() != offer.position {
            return Err(Status::invalid_argument("a snapshot with two positions"));
        }
        let mut helpers = self.source.live_replicas();
        helpers.retain(|peer| ![leader, replica.me].contains(peer));
        let fetch = Fetch {
            network: &replica.network,
            offer: &offer,
            leader,
            helpers: helpers.into(),
        };
        let received = fetch.into_store(replica.machine.snapshots().clone()).await;
        let received = received.map_err(|error| Status::aborted(error.to_string()))?;
        let received = described(received).map_err(fatal)?;
        let answer = replica
            .raft
            .install_full_snapshot(vote, received)
            .await
            .map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }
}
