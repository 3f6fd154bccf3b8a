//! The `Raft` gRPC service: validates messages from admitted peers and passes them to the replica.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use revoada_core::MemberId;
use tonic::{Request, Response, Status, Streaming};

use super::error_text::describe;
use super::idle_heartbeat::IdleHeartbeat;
use super::network::{self, CANDIDACY_KEY, EPOCH_KEY, RECOVERED_KEY};
use super::replica::Replica;
use super::snapshot_transfer::{self, SnapshotFetch, SnapshotOffer};
use super::state_machine::{StoredMeta, with_stored_meta};
use super::types::{TypeConfig, Vote};
use super::v1::{self, Versioned, envelope, open};
use crate::rpc::{RpcPeer, pb};

type C = TypeConfig;

/// Gives the service access to the member's replica.
#[tonic::async_trait]
pub(crate) trait ReplicaSource: Send + Sync + 'static {
    /// Returns the running replica, if it belongs to `epoch`.
    fn running(&self, epoch: u64) -> Option<Arc<Replica>>;

    /// Returns the members that gossip reports as alive and holding a replica.
    fn live_replicas(&self) -> Vec<MemberId>;

    /// Returns whether `peer` may campaign and lead.
    fn may_lead(&self, peer: MemberId) -> bool;

    /// Returns whether there has been no recent leader contact.
    fn is_leaderless(&self) -> bool;

    /// Records that a message from a leader just arrived.
    fn record_leader_contact(&self);

    /// Halts the member, because `leader` has another entry at `index` than the one that was committed here.
    fn halt_for_lost_entry(&self, leader: MemberId, index: u64);

    /// Opens this member's replica because `peer`, which claims to be the leader of `epoch`, is replicating to it.
    async fn start_for(&self, peer: MemberId, epoch: u64) -> Result<Arc<Replica>, String>;
}

/// Implementation of the `Raft` gRPC service.
pub(crate) struct RaftService<S> {
    source: Arc<S>,
}

impl<S: ReplicaSource> RaftService<S> {
    /// Creates a service that uses the current replica of `source`.
    pub(crate) fn new(source: Arc<S>) -> Self {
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
        let replica = replica.ok_or_else(|| Status::unavailable("this replica is being rebuilt"))?;
        // engenho 0.4.0 sends no watermarks.
        let sent = request.metadata().get_bin(CANDIDACY_KEY);
        let candidacy = sent.and_then(|value| super::codec::decode("candidacy", &value.to_bytes().ok()?).ok());
        let candidate = caller(request)?;
        let watermarks = replica.network.watermarks.lock().clone();
        match watermarks.allow_vote(&candidate, candidacy.unwrap_or_default(), replica.epoch) {
            true => Ok(replica),
            false => Err(Status::unavailable("this replica or the caller's was rolled back")),
        }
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
        self.source.record_leader_contact();
        with_space(replica)
    }
}

fn check_class(source: &impl ReplicaSource, sender: MemberId) -> Result<(), Status> {
    match source.may_lead(sender) {
        true => Ok(()),
        false => Err(Status::permission_denied("the caller's class may not lead")),
    }
}

/// Rejects a message unless its vote is the sender's own: as a leader if `leads`, otherwise as a candidate.
///
/// The sender need not be in this replica's configuration: it may have been added by entries that the replica lacks.
fn check_sender(source: &impl ReplicaSource, sender: MemberId, vote: &Vote, leads: bool) -> Result<(), Status> {
    check_class(source, sender)?;
    match vote.leader_id.voted_for == sender && vote.committed == leads {
        true => Ok(()),
        false => Err(Status::permission_denied("the message's vote is not the caller's")),
    }
}

/// Rejects a leader that lacks committed entries, which a voter with an old copy of its log can elect. openraft assumes
/// that committed entries match, and would append the leader's history to this one.
fn check_history(
    source: &impl ReplicaSource,
    replica: &Replica,
    sender: MemberId,
    rpc: &AppendEntriesRequest<C>,
) -> Result<(), Status> {
    let ids = rpc
        .prev_log_id
        .into_iter()
        .chain(rpc.entries.iter().map(|entry| entry.log_id));
    let Some(conflict) = replica.machine.first_conflict(ids) else {
        return Ok(());
    };
    // A deposed leader may lack entries that were committed after its term. Raft rejects it.
    if rpc.vote.leader_id.term < replica.store.term().map_err(fatal)? {
        return Ok(());
    }
    // An injected bug must reach the invariant that is to catch it.
    #[cfg(feature = "mutations")]
    if sim_mutation::MUTATIONS
        .iter()
        .any(|mutation| sim_mutation::is(mutation.name))
    {
        return Ok(());
    }
    source.halt_for_lost_entry(sender, conflict.index);
    Err(Status::failed_precondition("the caller lacks committed entries"))
}

/// Decodes and checks an AppendEntries request, and passes its signatures to the log.
fn open_append(
    source: &impl ReplicaSource,
    replica: &Replica,
    sender: MemberId,
    message: pb::Envelope,
) -> Result<AppendEntriesRequest<C>, Status> {
    let rpc: AppendEntriesRequest<C> = open("append request", &message).map_err(malformed)?;
    check_sender(source, sender, &rpc.vote, true)?;
    check_history(source, replica, sender, &rpc)?;
    source.record_leader_contact();
    if !replica.network.lease.renew() {
        return Err(Status::unavailable("this replica is preparing for an election"));
    }
    replica.counters().peer(sender).received_bytes += message.body.len() as u64;
    replica.store.add_signatures(&rpc.entries, message.signatures);
    Ok(rpc)
}

/// Handles an [`IdleHeartbeat`] with the checks of an append stream. Returns `None` unless Raft accepts it.
pub(crate) async fn idle_heartbeat(source: &impl ReplicaSource, sender: MemberId, raw: bytes::Bytes) -> Option<()> {
    check_class(source, sender).ok()?;
    let heartbeat: IdleHeartbeat = super::codec::decode("idle heartbeat", &raw).ok()?;
    let replica = with_space(source.running(heartbeat.epoch)?).ok()?;
    check_recovery(&replica, heartbeat.recovered_ms).ok()?;
    let message = pb::Envelope {
        version: heartbeat.version,
        body: heartbeat.body,
        signatures: Vec::new(),
    };
    let rpc = open_append(source, &replica, sender, message).ok()?;
    let answer = replica.gate().call(replica.raft.append_entries(rpc)).await;
    matches!(answer, Ok(AppendEntriesResponse::Success)).then_some(())
}

/// Rejects writes while the log waits for disk space, where they would pile up.
fn with_space(replica: Arc<Replica>) -> Result<Arc<Replica>, Status> {
    match replica.is_disk_full() {
        true => Err(Status::resource_exhausted("this replica's disk is full")),
        false => Ok(replica),
    }
}

/// Rejects a caller whose epoch has the same number but started with another recovery.
fn of_same_history<T>(replica: Arc<Replica>, request: &Request<T>) -> Result<Arc<Replica>, Status> {
    let theirs = request.metadata().get(RECOVERED_KEY);
    let theirs: Option<u64> = theirs.and_then(|value| value.to_str().ok()?.parse().ok());
    check_recovery(&replica, theirs).map(|()| replica)
}

fn check_recovery(replica: &Replica, recovered_ms: Option<u64>) -> Result<(), Status> {
    match recovered_ms.zip(replica.network.recovered_ms) {
        Some((theirs, ours)) if theirs != ours => {
            Err(Status::failed_precondition("this member follows another restore"))
        }
        _ => Ok(()),
    }
}

/// Returns the epoch in the request's metadata. The same log positions hold different entries in different epochs, so
/// there is no default.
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
    Status::unavailable(format!("this replica stopped: {}", describe(error)))
}

type Envelopes = Pin<Box<dyn Stream<Item = Result<pb::Envelope, Status>> + Send>>;

#[tonic::async_trait]
impl<S: ReplicaSource> pb::raft_server::Raft for RaftService<S> {
    type AppendStream = Envelopes;

    async fn append(&self, request: Request<Streaming<pb::Envelope>>) -> Result<Response<Envelopes>, Status> {
        let replica = self.for_leader(&request).await?;
        replica.gate().check().map_err(fatal)?;
        let (target, source, sender) = (Arc::clone(&replica), Arc::clone(&self.source), caller(&request)?);
        let requests = tokio_stream::StreamExt::map_while(request.into_inner(), move |message| {
            if target.is_disk_full() {
                return None;
            }
            let message = message
                .inspect_err(|status| tracing::debug!(%status, "AppendEntries stream ended"))
                .ok()?;
            open_append(&*source, &target, sender, message)
                .inspect_err(|error| tracing::warn!(%error, "rejected an AppendEntries request"))
                .ok()
        });
        let answers = replica.raft.stream_append(replica.gate().track(requests));
        let answers = replica.gate().track(answers).map(|answer| match answer {
            Ok(answer) => Ok(envelope(&answer)),
            Err(error) => Err(fatal(error)),
        });
        let mut response = Response::new(Box::pin(answers) as Envelopes);
        response
            .metadata_mut()
            .insert(super::heartbeat::REUSABLE_KEY, 1_u32.into());
        Ok(response)
    }

    async fn append_one(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let replica = self.for_leader(&request).await?;
        let rpc = open_append(&*self.source, &replica, caller(&request)?, request.into_inner())?;
        let answer = replica
            .gate()
            .call(replica.raft.append_entries(rpc))
            .await
            .map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn vote(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        // A member without a replica never votes, because with an empty log it would grant every vote.
        let replica = self.voting(&request)?;
        if replica.network.lease.may_be_promised() {
            return Err(Status::unavailable("this replica has only just started"));
        }
        let rpc: VoteRequest<C> = open("vote request", request.get_ref()).map_err(malformed)?;
        check_sender(&*self.source, caller(&request)?, &rpc.vote, false)?;
        let answer = replica.gate().call(replica.raft.vote(rpc)).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn pre_vote(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let replica = self.voting(&request)?;
        let rpc: VoteRequest<C> = open("pre-vote request", request.get_ref()).map_err(malformed)?;
        check_sender(&*self.source, caller(&request)?, &rpc.vote, false)?;
        let answer = replica.gate().call(replica.raft.pre_vote(rpc)).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn transfer_leader(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let replica = self.voting(&request)?;
        let rpc: TransferLeaderRequest<C> = open("transfer request", request.get_ref()).map_err(malformed)?;
        check_sender(&*self.source, caller(&request)?, rpc.from_leader(), true)?;
        let answer = replica
            .gate()
            .call(replica.raft.handle_transfer_leader(rpc))
            .await
            .map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }

    async fn read_snapshot(
        &self,
        request: Request<pb::SnapshotPartRequest>,
    ) -> Result<Response<pb::SnapshotPart>, Status> {
        let replica = self.for_member(&request)?;
        let read =
            crate::blocking::run(move || snapshot_transfer::read(replica.machine.snapshots(), request.get_ref()));
        let part = read.await.map_err(fatal)?;
        part.map(Response::new)
            .map_err(|error| Status::not_found(format!("that snapshot cannot be read here: {error}")))
    }

    async fn read_entries(&self, request: Request<pb::EntriesRequest>) -> Result<Response<pb::Entries>, Status> {
        check_class(&*self.source, caller(&request)?)?;
        let replica = self.for_member(&request)?;
        // With a leader, there is no election to prepare for.
        if !self.source.is_leaderless() {
            return Ok(Response::new(pb::Entries::default()));
        }
        let read = crate::blocking::run(move || replica.store.records(request.get_ref().first));
        let records = read.await.map_err(fatal)?.map_err(fatal)?;
        Ok(Response::new(pb::Entries { records }))
    }

    async fn offer_snapshot(&self, request: Request<pb::Envelope>) -> Result<Response<pb::Envelope>, Status> {
        let (replica, leader) = (self.for_leader(&request).await?, caller(&request)?);
        let offer: SnapshotOffer = network::open("offer of a snapshot", request.get_ref()).map_err(malformed)?;
        let vote = Vote::from_v1(offer.vote);
        check_sender(&*self.source, leader, &vote, true)?;
        let meta: StoredMeta = v1::decode("snapshot meta", &offer.meta).map_err(malformed)?;
        if meta.position() != offer.position {
            return Err(Status::invalid_argument("a snapshot with two positions"));
        }
        let mut helpers = self.source.live_replicas();
        helpers.retain(|peer| ![leader, replica.me].contains(peer));
        let fetch = SnapshotFetch {
            network: &replica.network,
            offer: &offer,
            leader,
            helpers: helpers.into(),
        };
        let received = fetch.into_store(replica.machine.snapshots().clone()).await;
        let received = received.map_err(|error| Status::aborted(error.to_string()))?;
        let received = with_stored_meta(received).map_err(fatal)?;
        let installing = replica.raft.install_full_snapshot(vote, received);
        let answer = replica.gate().call(installing).await.map_err(fatal)?;
        Ok(Response::new(envelope(&answer)))
    }
}
