//! Heartbeats of an idle log, which travel as single packets instead of on the append stream.
//!
//! Only a request that the follower has just accepted is repeated that way, and only if it has the whole log. The follower
//! checks it like any other and passes it to openraft, so terms, leases and votes behave the same.
//! Anything but a prompt success returns to the stream.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use revoada_core::MemberId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::types::{LogId, TypeConfig, Vote};
use crate::rpc::HeartbeatError;

/// Time for which a follower gets only streamed heartbeats after one went unconfirmed.
const PAUSE: Duration = Duration::from_secs(3);

/// A learner may miss a heartbeat only if it has confirmed a packet within this time.
const SKIP_WITHIN: Duration = Duration::from_millis(300);

/// A heartbeat, with the values that a gRPC call has in its metadata.
#[derive(Serialize, Deserialize)]
pub(super) struct IdleHeartbeat {
    pub epoch: u64,
    pub recovered_ms: Option<u64>,
    /// The version and the body of an envelope with an AppendEntries request.
    pub version: u32,
    pub body: Bytes,
}

/// The vote, the previous log id and the commit index of a heartbeat.
type Content = (Vote, Option<LogId>, Option<LogId>);

fn content(request: &AppendEntriesRequest<TypeConfig>) -> Content {
    (request.vote, request.prev_log_id, request.leader_commit)
}

/// The leader's state at its current heartbeat.
#[derive(Default)]
pub(super) struct Beat {
    pub last_index: Option<u64>,
    /// The learners that need not get it.
    pub skipped: BTreeSet<MemberId>,
}

/// The least that a follower needs of a heartbeat without news.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// It lacks entries. Packets must not keep a leader in office whose streams fail.
    Stream,
    Packet,
    /// It is a learner, whose response counts for no quorum.
    Nothing,
}

impl Beat {
    pub(super) fn need(&self, peer: MemberId, request: &AppendEntriesRequest<TypeConfig>) -> Need {
        if request.prev_log_id.map(|id| id.index) != self.last_index {
            Need::Stream
        } else if self.skipped.contains(&peer) {
            Need::Nothing
        } else {
            Need::Packet
        }
    }
}

/// The heartbeat that one follower has accepted last.
#[derive(Default)]
pub(super) struct Repeater {
    /// Its content, and the time of its confirmation if it was a packet. An older release confirms none, and expects
    /// every heartbeat.
    accepted: Option<(Content, Option<Instant>)>,
    paused_until: Option<Instant>,
}

impl Repeater {
    /// Records that the follower has accepted `request` on the stream.
    pub(super) fn accepted(&mut self, request: &AppendEntriesRequest<TypeConfig>) {
        self.accepted = Some((content(request), None));
    }

    /// Runs `call` if `request` repeats the last heartbeat. Returns false if it must go on the stream. Cancel-safe.
    pub(super) async fn repeat(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        need: Need,
        call: impl Future<Output = Result<(), HeartbeatError>>,
    ) -> bool {
        let now = Instant::now();
        let Some((last, at)) = self.accepted.take().filter(|(last, _)| *last == content(request)) else {
            return false;
        };
        if need == Need::Nothing && at.is_some_and(|at| now < at + SKIP_WITHIN) {
            self.accepted = Some((last, at));
            return true;
        }
        if need == Need::Stream || self.paused_until.is_some_and(|until| now < until) {
            return false;
        }
        match call.await {
            Ok(()) => self.accepted = Some((last, Some(Instant::now()))),
            Err(HeartbeatError::Unconfirmed) => self.paused_until = Some(now + PAUSE),
            Err(HeartbeatError::Unsupported) => {}
        }
        self.accepted.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(term: u64, commit: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(term, MemberId([1; 32])),
            prev_log_id: Some(LogId::new_term_index(1, 9)),
            entries: Vec::new(),
            leader_commit: Some(LogId::new_term_index(1, commit)),
        }
    }

    /// Sends a heartbeat after 200 ms, and returns its transport. The stream always succeeds.
    async fn beat(
        repeater: &mut Repeater,
        request: AppendEntriesRequest<TypeConfig>,
        need: Need,
        response: Result<(), HeartbeatError>,
    ) -> &'static str {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut is_sent = false;
        let call = async {
            is_sent = true;
            response
        };
        let is_repeated = repeater.repeat(&request, need, call).await;
        if !is_repeated {
            repeater.accepted(&request);
        }
        match (is_repeated, is_sent) {
            (true, true) => "packet",
            (true, false) => "none",
            (false, true) => "both",
            (false, false) => "stream",
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unchanged_heartbeat_leaves_the_stream() {
        let mut repeater = Repeater::default();
        for (step, (term, commit, need, response, expected)) in [
            (1, 8, Need::Nothing, Ok(()), "stream"),
            (1, 8, Need::Packet, Ok(()), "packet"),
            (1, 9, Need::Nothing, Ok(()), "stream"),
            (2, 9, Need::Packet, Ok(()), "stream"),
            (2, 9, Need::Nothing, Err(HeartbeatError::Unsupported), "both"),
            (2, 9, Need::Nothing, Ok(()), "packet"),
            (2, 9, Need::Nothing, Ok(()), "none"),
            (2, 9, Need::Nothing, Ok(()), "packet"),
            (2, 9, Need::Stream, Ok(()), "stream"),
            (2, 9, Need::Packet, Err(HeartbeatError::Unsupported), "both"),
            (2, 9, Need::Packet, Err(HeartbeatError::Unconfirmed), "both"),
            (2, 9, Need::Packet, Ok(()), "stream"),
        ]
        .into_iter()
        .enumerate()
        {
            let transport = beat(&mut repeater, request(term, commit), need, response).await;
            assert_eq!(transport, expected, "step {step}");
        }
        tokio::time::sleep(PAUSE).await;
        assert_eq!(beat(&mut repeater, request(2, 9), Need::Packet, Ok(())).await, "packet");
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_heartbeat_returns_to_the_stream() {
        let mut repeater = Repeater::default();
        let heartbeat = request(1, 9);
        repeater.accepted(&heartbeat);
        let repeating = repeater.repeat(&heartbeat, Need::Packet, std::future::pending());
        assert!(tokio::time::timeout(SKIP_WITHIN / 3, repeating).await.is_err());
        assert_eq!(beat(&mut repeater, heartbeat, Need::Nothing, Ok(())).await, "stream");
    }
}
