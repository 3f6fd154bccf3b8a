//! Heartbeats over one long-lived AppendEntries stream per follower.
//!
//! openraft opens a stream for each heartbeat. As a new gRPC call, that costs both sides several tasks and packets.
//!
//! openraft also cancels a heartbeat after one heartbeat interval, and rejects writes while no quorum has answered one.
//! A leader with longer round trips would commit nothing, while its heartbeats prevent an election. The stream
//! therefore outlives the call, and a late response counts for a later heartbeat. That is safe because no read relies
//! on openraft's lease: see [`super::read_index`].

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::network::AppendResponses;
use super::types::{LogId, TypeConfig};

type C = TypeConfig;

/// Response metadata of a follower that counts every request of a stream as contact with its leader. Older builds
/// count only the start of the stream, so each of their responses ends it.
pub(super) const REUSABLE_KEY: &str = "engenho-reusable";

/// Maximum number of unanswered heartbeats on one stream.
const UNANSWERED_MAX: usize = 32;

#[derive(Debug, thiserror::Error)]
#[error("the follower closed the heartbeat stream")]
struct Closed;

type Requests = ReceiverStream<AppendEntriesRequest<C>>;

/// A call of [`super::network::PeerNetwork::open_append`].
type Opening = BoxFuture<'static, Result<(AppendResponses, bool), RPCError<C>>>;

/// A response, and whether its follower has set [`REUSABLE_KEY`].
type Response = (StreamAppendResult<C>, bool);

/// An append stream that is open or being opened.
struct Pipeline {
    /// `None` if the stream is only kept so that it ends cleanly. HTTP/2 servers limit the rate of resets.
    requests: Option<mpsc::Sender<AppendEntriesRequest<C>>>,
    responses: BoxStream<'static, Result<Response, RPCError<C>>>,
    /// The sending time and previous log id of each unanswered request, oldest first.
    unanswered: VecDeque<(Instant, Option<LogId>)>,
}

impl Pipeline {
    fn new(open: impl FnOnce(Requests) -> Opening) -> Self {
        let (requests, input) = mpsc::channel(UNANSWERED_MAX);
        let responses = open(ReceiverStream::new(input))
            .map_ok(|(responses, is_reusable)| responses.map_ok(move |result| (result, is_reusable)));
        Self {
            requests: Some(requests),
            responses: responses.try_flatten_stream().boxed(),
            unanswered: VecDeque::new(),
        }
    }

    /// Sends `request`, and returns its response. From `settle_at` on, the success of an earlier request is enough.
    async fn exchange(
        &mut self,
        request: AppendEntriesRequest<C>,
        settle_at: Instant,
    ) -> Result<StreamAppendResult<C>, RPCError<C>> {
        let prev_log_id = request.prev_log_id;
        let sent = self
            .requests
            .as_ref()
            .and_then(|requests| requests.try_send(request).ok());
        sent.ok_or_else(|| NetworkError::new(&Closed))?;
        self.unanswered.push_back((Instant::now(), prev_log_id));
        let mut result = self.receive(prev_log_id).await?;
        while self.requests.is_some()
            && !self.unanswered.is_empty()
            && let Ok(next) = timeout_at(settle_at, self.receive(prev_log_id)).await
        {
            result = next?;
        }
        Ok(result)
    }

    /// Returns the next response, as that of a heartbeat with `prev_log_id`. Cancel-safe.
    async fn receive(&mut self, prev_log_id: Option<LogId>) -> Result<StreamAppendResult<C>, RPCError<C>> {
        let next = self.responses.next().await;
        if !matches!(next, Some(Ok((Ok(_), true)))) {
            self.requests = None;
        }
        let asked = self.unanswered.pop_front().map(|(_, asked)| asked);
        match next.ok_or_else(|| NetworkError::new(&Closed))??.0 {
            // openraft would take it for a conflict at `prev_log_id`.
            Err(StreamAppendError::Conflict(_)) if asked != Some(prev_log_id) => Err(NetworkError::new(&Closed).into()),
            result => Ok(result),
        }
    }

    fn is_stalled(&self, stall: Duration) -> bool {
        self.unanswered.len() >= UNANSWERED_MAX || self.unanswered.front().is_some_and(|(at, _)| at.elapsed() > stall)
    }
}

/// The heartbeat stream to one follower. The mutex is never contended: openraft requires that a client is `Sync`.
#[derive(Default)]
pub(super) struct Heartbeats(parking_lot::Mutex<Option<Pipeline>>);

impl Heartbeats {
    /// Sends one heartbeat, on a stream from `open` if it needs a new one. The caller may cancel this after `timeout`.
    /// The response then counts for a call that starts within `stall`.
    pub(crate) async fn send(
        &mut self,
        request: AppendEntriesRequest<C>,
        timeout: Duration,
        stall: Duration,
        open: impl FnOnce(Requests) -> Opening,
    ) -> Result<StreamAppendResult<C>, RPCError<C>> {
        let (current, settle_at) = (self.0.get_mut(), Instant::now() + timeout / 2);
        // The follower may have restarted since the last heartbeat, so a failure here is retried on a new stream.
        if let Some(pipeline) = current.as_mut().filter(|pipeline| !pipeline.is_stalled(stall))
            && let Ok(result) = pipeline.exchange(request.clone(), settle_at).await
        {
            return Ok(result);
        }
        current.insert(Pipeline::new(open)).exchange(request, settle_at).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use revoada_core::MemberId;

    use super::super::types::Vote;
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(100);
    const STALL: Duration = Duration::from_secs(10);

    fn log_id(index: u64) -> LogId {
        LogId::new_term_index(1, index)
    }

    /// A follower whose responses the test supplies.
    #[derive(Default)]
    struct Link {
        heartbeats: Heartbeats,
        is_old_build: bool,
        streams: Vec<mpsc::Sender<StreamAppendResult<C>>>,
    }

    impl Link {
        /// Sends a heartbeat as openraft does. Returns `None` after its timeout.
        async fn beat(&mut self, prev_index: u64) -> Option<StreamAppendResult<C>> {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(1, MemberId([1; 32])),
                prev_log_id: Some(log_id(prev_index)),
                entries: Vec::new(),
                leader_commit: None,
            };
            let open = |requests: Requests| {
                let (sender, results) = mpsc::channel(8);
                self.streams.push(sender);
                let responses = requests.zip(ReceiverStream::new(results)).map(|(_, result)| Ok(result));
                std::future::ready(Ok((responses.boxed(), !self.is_old_build))).boxed()
            };
            let sending = self.heartbeats.send(request, TIMEOUT, STALL, open);
            tokio::time::timeout(TIMEOUT, sending).await.ok().map(Result::unwrap)
        }

        fn respond(&self, result: StreamAppendResult<C>) {
            self.streams.last().unwrap().try_send(result).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn late_responses_count_for_one_later_heartbeat() {
        for (is_old_build, streams) in [(false, 1), (true, 2)] {
            let mut link = Link {
                is_old_build,
                ..Link::default()
            };
            assert_eq!([link.beat(1).await, link.beat(1).await], [None, None]);
            link.respond(Ok(None));
            link.respond(Ok(None));
            assert_eq!([link.beat(1).await, link.beat(1).await], [Some(Ok(None)), None]);
            assert_eq!(link.streams.len(), streams);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn late_conflict_counts_only_for_the_same_log_id() {
        let conflict = Err(StreamAppendError::Conflict(log_id(1)));
        let higher = Err(StreamAppendError::HigherVote(Vote::new(2, MemberId([2; 32]))));
        for (late, prev_index, counts) in [(&conflict, 1, true), (&conflict, 2, false), (&higher, 2, true)] {
            let mut link = Link::default();
            assert_eq!(link.beat(1).await, None);
            link.respond(late.clone());
            assert_eq!(link.beat(prev_index).await, counts.then(|| late.clone()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_stream_is_replaced_and_its_responses_are_ignored() {
        for (beats, pause) in [(1, STALL), (UNANSWERED_MAX, Duration::ZERO)] {
            let mut link = Link::default();
            for _ in 0..beats {
                assert_eq!(link.beat(1).await, None);
            }
            link.respond(Ok(None));
            tokio::time::sleep(pause).await;
            assert_eq!((link.beat(1).await, link.streams.len()), (None, 2));
        }
    }
}
