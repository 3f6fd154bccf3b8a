//! openraft's network layer over gRPC: pipelined AppendEntries, votes and snapshot offers.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::Backoff;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_log::{SnapshotRef, SnapshotStore};
use revoada_mesh::StreamClass;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec;
use super::counters::RaftCounters;
use super::gate::{Closing, Gate};
use super::heartbeat::{Heartbeats, REUSABLE_KEY};
use super::idle_heartbeat::{Beat, IdleHeartbeat, Repeater};
use super::read_index::ReadLease;
use super::replica::History;
use super::signed::Signer;
use super::snapshot_transfer::SnapshotOffer;
use super::timing::{Deadlines, Timing};
use super::types::{TypeConfig, Vote};
use super::v1::{self, Versioned as _};
use super::validate::{ImplausibleResponse, ResponseValidator, SentAppend};
use crate::rpc::{HeartbeatError, RpcClient, RpcError, call, from_status, pb};
use crate::watermark::Watermarks;

type C = TypeConfig;

/// Timeout of a vote or heartbeat RPC.
const UNARY_DEADLINE: Duration = Duration::from_millis(500);

/// Maximum time that a replication stream may stall with unanswered requests.
const APPEND_STALL: Duration = Duration::from_millis(2_500);

/// Rate of the slowest supported link. A request also gets the time that it takes at this rate, because after a timeout
/// it is sent again from its start.
const BYTES_PER_MS_MIN: u64 = 32;

/// Metadata key of every call: the caller's recovery epoch.
pub(super) const EPOCH_KEY: &str = "engenho-epoch";

/// Metadata key of every call after a recovery: the start time of the epoch. It distinguishes two restores of one
/// snapshot, which have the same epoch number.
pub(super) const RECOVERED_KEY: &str = "engenho-recovered-ms";

/// Metadata key of a vote or pre-vote request: a [`crate::watermark::Candidacy`].
pub(super) const CANDIDACY_KEY: &str = "engenho-candidacy-bin";

/// openraft's network factory, which creates one client per peer.
#[derive(Clone)]
pub(crate) struct Network {
    rpc: RpcClient,
    snapshots: SnapshotStore,
    pub(super) signer: Arc<Signer>,
    answers: Arc<ResponseValidator>,
    pub(super) epoch: u64,
    /// See [`RECOVERED_KEY`].
    pub(super) recovered_ms: Option<u64>,
    pub(super) watermarks: Arc<Mutex<Watermarks>>,
    /// Revoked before leadership is transferred.
    pub(super) lease: Arc<ReadLease>,
    pub(super) deadlines: Deadlines,
    pub(super) gate: Gate,
    pub(super) counters: Arc<Mutex<RaftCounters>>,
    pub(super) beat: Arc<Mutex<Beat>>,
}

impl Network {
    /// Creates a factory for one epoch, whose clients call through `rpc` and read snapshots from `snapshots`.
    pub(super) fn new(
        rpc: RpcClient,
        snapshots: SnapshotStore,
        signer: Signer,
        history: History,
        timing: Timing,
        deadlines: Deadlines,
    ) -> Self {
        Self {
            rpc,
            snapshots,
            signer: Arc::new(signer),
            answers: Arc::default(),
            epoch: history.epoch,
            recovered_ms: history.recovered_ms,
            watermarks: history.watermarks,
            lease: Arc::new(ReadLease::new(timing)),
            deadlines,
            gate: Gate::default(),
            counters: Arc::default(),
            beat: Arc::default(),
        }
    }

    /// Wraps a message in a request with the epoch metadata.
    fn with_epoch<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert(EPOCH_KEY, self.epoch.into());
        if let Some(recovered_ms) = self.recovered_ms {
            request.metadata_mut().insert(RECOVERED_KEY, recovered_ms.into());
        }
        request
    }

    /// Returns a vote or pre-vote request for `voter`.
    fn vote_request(&self, voter: &MemberId, rpc: &VoteRequest<C>) -> tonic::Request<pb::Envelope> {
        let mut request = self.with_epoch(v1::envelope(rpc));
        let candidacy = codec::encode(&self.watermarks.lock().candidacy(voter));
        let value = tonic::metadata::MetadataValue::from_bytes(&candidacy);
        request.metadata_mut().insert_bin(CANDIDACY_KEY, value);
        request
    }

    pub(super) async fn read_snapshot(
        &self,
        peer: MemberId,
        asked: pb::SnapshotPartRequest,
        deadline: Duration,
    ) -> Result<pb::SnapshotPart, RpcError> {
        let mut client = self.rpc.raft(peer, StreamClass::Snapshot);
        call(peer, deadline, client.read_snapshot(self.with_epoch(asked))).await
    }

    pub(super) async fn read_entries(
        &self,
        peer: MemberId,
        first: u64,
        deadline: Duration,
    ) -> Result<Vec<Bytes>, RpcError> {
        let mut client = self.rpc.raft(peer, StreamClass::Snapshot);
        let read = client.read_entries(self.with_epoch(pb::EntriesRequest { first }));
        call(peer, deadline, read).await.map(|entries| entries.records)
    }

    /// Encodes an AppendEntries request, with signatures if it is for a witness.
    fn append_envelope(&self, peer: MemberId, request: &AppendEntriesRequest<C>) -> pb::Envelope {
        let mut envelope = v1::envelope(request);
        if !self.is_trusted(&peer) {
            envelope.signatures = self.sign(request);
        }
        self.counters.lock().peer(peer).sent_bytes += envelope.body.len() as u64;
        envelope
    }

    /// Sends a heartbeat as a single packet.
    async fn send_idle_heartbeat(
        &self,
        peer: MemberId,
        request: &AppendEntriesRequest<C>,
        timeout: Duration,
    ) -> Result<(), HeartbeatError> {
        let pb::Envelope { version, body, .. } = v1::envelope(request);
        let bytes = body.len() as u64;
        let heartbeat = IdleHeartbeat {
            epoch: self.epoch,
            recovered_ms: self.recovered_ms,
            version,
            body,
        };
        let calls = self.rpc.heartbeats();
        calls.call(peer, codec::encode(&heartbeat), timeout).await?;
        self.counters.lock().peer(peer).sent_bytes += bytes;
        Ok(())
    }

    fn count_failure(&self, peer: MemberId) {
        self.counters.lock().peer(peer).send_failures += 1;
    }

    /// Returns a control member's response unchanged, and validates a witness's response with `check`.
    fn checked<T>(
        &self,
        peer: MemberId,
        answer: T,
        check: impl FnOnce(&ResponseValidator, T) -> Result<T, ImplausibleResponse>,
    ) -> Result<T, RPCError<C>> {
        match self.is_trusted(&peer) {
            true => Ok(answer),
            false => check(&self.answers, answer).map_err(|error| RPCError::Unreachable(Unreachable::new(&error))),
        }
    }
}

impl RaftNetworkFactory<C> for Network {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: MemberId, _node: &()) -> PeerNetwork {
        PeerNetwork {
            peer: target,
            network: self.clone(),
            reopen: REOPEN_BACKOFF,
            heartbeats: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &()) -> PeerNetwork {
        PeerNetwork {
            heartbeats: Some(Default::default()),
            ..self.new_client(target, node).await
        }
    }
}

/// Backoff after an append stream fails to open.
const REOPEN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(160));

/// The Raft client for one peer.
pub(crate) struct PeerNetwork {
    peer: MemberId,
    network: Network,
    /// Counts consecutive failures to open an append stream.
    reopen: Backoff,
    /// Set if this client sends only heartbeats.
    heartbeats: Option<(Heartbeats, Repeater)>,
}

/// Wraps one encoded message in an envelope.
pub(crate) fn envelope<T: Serialize>(value: &T) -> pb::Envelope {
    pb::Envelope {
        version: u32::from(codec::VERSION),
        body: codec::encode_body(value),
        signatures: Vec::new(),
    }
}

/// Decodes an envelope, rejecting versions that this build does not support.
pub(crate) fn open<T: DeserializeOwned>(what: &'static str, envelope: &pb::Envelope) -> Result<T, codec::CodecError> {
    if envelope.version != u32::from(codec::VERSION) {
        return Err(codec::CodecError::Version {
            what,
            found: envelope.version,
        });
    }
    codec::decode_body(what, &envelope.body)
}

fn rpc_error(error: RpcError) -> RPCError<C> {
    match error {
        RpcError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
        _ => RPCError::Network(NetworkError::new(&error)),
    }
}

fn bad_answer(error: codec::CodecError) -> RPCError<C> {
    RPCError::Network(NetworkError::new(&error))
}

/// The responses of an append stream, in the order of its requests.
pub(super) type AppendResponses = BoxStream<'static, Result<StreamAppendResult<C>, RPCError<C>>>;

impl PeerNetwork {
    /// Opens an append stream. Also returns whether the peer has set [`REUSABLE_KEY`].
    pub(super) async fn open_append(
        &mut self,
        input: impl Stream<Item = AppendEntriesRequest<C>> + Send + 'static,
        option: &RPCOption,
    ) -> Result<(AppendResponses, bool), RPCError<C>> {
        let peer = self.peer;
        let [open_deadline, stall] = [UNARY_DEADLINE, APPEND_STALL].map(|time| self.network.deadlines.scale(time));
        let mut client = self.raft();
        let unanswered = Arc::new(Unanswered::default());
        let (sent, network) = (Arc::clone(&unanswered), self.network.clone());
        let requests = input.map(move |request| {
            let envelope = network.append_envelope(peer, &request);
            sent.push(SentAppend::of(&request), envelope.body.len());
            envelope
        });
        let requests = self.network.with_epoch(requests);
        // Opening must wait only for the peer, not for the first request to be produced.
        let opened = tokio::time::timeout(option.soft_ttl().max(open_deadline), client.append(requests)).await;
        let (is_reusable, replies) = match opened {
            Ok(Ok(response)) => {
                self.reopen.reset();
                (response.metadata().contains_key(REUSABLE_KEY), response.into_inner())
            }
            Ok(Err(status)) => {
                self.network.count_failure(peer);
                self.pause().await;
                return Err(rpc_error(from_status(peer, &status)));
            }
            Err(_) => {
                self.network.count_failure(peer);
                return Err(rpc_error(RpcError::Timeout {
                    peer: peer.short(),
                    waited_ms: open_deadline.as_millis() as u64,
                }));
            }
        };
        let answers = futures_util::stream::unfold(
            (replies, unanswered, self.network.clone(), false),
            move |(mut replies, unanswered, network, failed)| async move {
                if failed {
                    return None;
                }
                let next = next_reply(&mut replies, &unanswered, peer, stall).await?;
                let sent = unanswered.requests.lock().pop_front().map(|(sent, _)| sent);
                let next = next.and_then(|answer| {
                    network.checked(peer, answer, |answers, answer| {
                        answers.streamed(sent.ok_or(ImplausibleResponse)?, answer)
                    })
                });
                let failed = next.is_err();
                if failed {
                    network.count_failure(peer);
                }
                Some((next, (replies, unanswered, network, failed)))
            },
        );
        Ok((Box::pin(answers), is_reusable))
    }

    /// Backs off after an append stream failed to open. openraft applies its own backoff only once a stream is open, so
    /// it would otherwise retry in a busy loop.
    async fn pause(&mut self) {
        tokio::time::sleep(self.reopen.next_delay()).await;
    }

    fn deadline(&self, option: &RPCOption) -> Duration {
        let longest = self.network.deadlines.scale(UNARY_DEADLINE);
        option.hard_ttl().min(longest).max(Duration::from_millis(50))
    }

    fn raft(&self) -> pb::raft_client::RaftClient<tonic::transport::Channel> {
        self.network.rpc.raft(self.peer, StreamClass::Raft)
    }
}

impl RaftNetworkV2<C> for PeerNetwork {
    type SnapshotData = SnapshotRef;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<C>, RPCError<C>> {
        let mut client = self.raft();
        let reply = call(
            self.peer,
            self.deadline(&option),
            client.append_one(self.network.with_epoch(self.network.append_envelope(self.peer, &rpc))),
        )
        .await
        .map_err(rpc_error)?;
        let answer = v1::open("append response", &reply).map_err(bad_answer)?;
        self.network.checked(self.peer, answer, |answers, answer| {
            answers.append(SentAppend::of(&rpc), answer)
        })
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        async move {
            let gate = self.network.gate.clone();
            let closed = |closing: Closing| RPCError::Unreachable(Unreachable::new(&closing));
            let Some((heartbeats, repeater)) = &mut self.heartbeats else {
                if let Err(closing) = gate.check() {
                    self.pause().await;
                    return Err(closed(closing));
                }
                // Polling the input reads the log, which closes after the gate.
                return Ok(self.open_append(gate.cut(input), &option).await?.0 as BoxStream<'s, _>);
            };
            let (peer, network, timeout) = (self.peer, &self.network, option.hard_ttl());
            let stall = network.deadlines.scale(APPEND_STALL);
            let mut results = Vec::new();
            while let Some(request) = input.next().await {
                let began = tokio::time::Instant::now();
                let need = network.beat.lock().need(peer, &request);
                let call = network.send_idle_heartbeat(peer, &request, timeout / 3);
                let repeated = gate.run(repeater.repeat(&request, need, call)).await;
                if repeated.map_err(closed)? {
                    results.push(Ok(Ok(request.prev_log_id)));
                    continue;
                }
                let timeout = timeout.saturating_sub(began.elapsed());
                let open = move |requests| {
                    let (mut network, option) = (network.clone(), RPCOption::new(stall));
                    async move { network.new_client(peer, &()).await.open_append(requests, &option).await }.boxed()
                };
                let sent = gate.run(heartbeats.send(request.clone(), timeout, stall, open)).await;
                let result = sent.map_err(closed)??;
                if result.is_ok() {
                    repeater.accepted(&request);
                }
                results.push(Ok(result));
            }
            Ok(Box::pin(futures_util::stream::iter(results)) as BoxStream<'s, _>)
        }
        .boxed()
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        let mut client = self.raft();
        let reply = call(
            self.peer,
            self.deadline(&option),
            client.vote(self.network.vote_request(&self.peer, &rpc)),
        )
        .await
        .map_err(rpc_error)?;
        let answer = v1::open("vote response", &reply).map_err(bad_answer)?;
        let term = rpc.vote.leader_id.term;
        self.network.checked(self.peer, answer, |answers, answer| {
            answers.vote(term, rpc.vote, &answer)
        })
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        let mut client = self.raft();
        let reply = call(
            self.peer,
            self.deadline(&option),
            client.pre_vote(self.network.vote_request(&self.peer, &rpc)),
        )
        .await
        .map_err(rpc_error)?;
        let answer = v1::open("pre-vote response", &reply).map_err(bad_answer)?;
        // A pre-vote is for the next term.
        let term = rpc.vote.leader_id.term.saturating_sub(1);
        self.network.checked(self.peer, answer, |answers, answer| {
            answers.vote(term, rpc.vote, &answer)
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<C, SnapshotRef>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let mut client = self.network.rpc.raft(self.peer, StreamClass::Snapshot);
        let (store, named) = (self.network.snapshots.clone(), snapshot.snapshot.clone());
        let opened = crate::blocking::run(move || store.chunks(&named, 0))
            .await
            .map_err(std::io::Error::other);
        // Keeping the file open prevents the snapshot from being pruned.
        let open_file = opened.flatten().map_err(|error| {
            tracing::error!(%error, "failed to open a snapshot for sending");
            StreamingError::Unreachable(Unreachable::new(&error))
        })?;
        let SnapshotRef {
            position, hash, meta, ..
        } = snapshot.snapshot;
        let offer = SnapshotOffer {
            vote: vote.to_v1(),
            position,
            hash,
            meta,
            chunks: open_file.hashes().to_vec(),
        };
        let sending = client.offer_snapshot(self.network.with_epoch(envelope(&offer)));
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => {
                let reply = sent.map_err(|status| StreamingError::from(rpc_error(from_status(self.peer, &status))))?;
                let answer: SnapshotResponse<C> = v1::open("snapshot response", reply.get_ref()).map_err(bad_answer)?;
                let vote = self.network.checked(self.peer, answer.vote, |answers, theirs| match theirs == vote {
                    true => Ok(vote),
                    false => answers.higher_vote(vote.leader_id.term, &theirs),
                })?;
                Ok(SnapshotResponse { vote })
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        self.network.lease.give_up(req.from_leader());
        let mut client = self.raft();
        let reply = call(
            self.peer,
            self.deadline(&option),
            client.transfer_leader(self.network.with_epoch(v1::envelope(&req))),
        )
        .await
        .map_err(rpc_error)?;
        v1::open("transfer response", &reply).map_err(bad_answer)
    }
}

/// The unanswered requests of an append stream.
#[derive(Default)]
struct Unanswered {
    /// Oldest first, each with the time allowed for its transfer.
    requests: Mutex<VecDeque<(SentAppend, Duration)>>,
    no_longer_empty: tokio::sync::Notify,
}

impl Unanswered {
    fn push(&self, request: SentAppend, bytes: usize) {
        let mut requests = self.requests.lock();
        requests.push_back((request, Duration::from_millis(bytes as u64 / BYTES_PER_MS_MIN)));
        if requests.len() == 1 {
            self.no_longer_empty.notify_one();
        }
    }

    /// Waits for an unanswered request, and then for `time` and the time of its transfer. Returns their sum.
    async fn stalled_for(&self, time: Duration) -> Duration {
        while self.requests.lock().is_empty() {
            self.no_longer_empty.notified().await;
        }
        let time = self
            .requests
            .lock()
            .front()
            .map_or(time, |(_, transfer)| time + *transfer);
        tokio::time::sleep(time).await;
        time
    }
}

/// Returns the next response of an append stream. A stream that stalls with unanswered requests times out; an idle
/// stream does not.
async fn next_reply(
    replies: &mut tonic::Streaming<pb::Envelope>,
    unanswered: &Unanswered,
    peer: MemberId,
    stall: Duration,
) -> Option<Result<StreamAppendResult<C>, RPCError<C>>> {
    tokio::select! {
        biased;
        reply = replies.next() => Some(match reply? {
            Ok(reply) => v1::open("append response", &reply).map_err(bad_answer),
            Err(status) => Err(rpc_error(from_status(peer, &status))),
        }),
        waited = unanswered.stalled_for(stall) => {
            let error = RpcError::Timeout {
                peer: peer.short(),
                waited_ms: waited.as_millis() as u64,
            };
            Some(Err(RPCError::Unreachable(Unreachable::new(&error))))
        }
    }
}
