//! Heartbeats of an idle log, which travel as single packets instead of on the append stream.
//!
//! Only a request that the follower has just accepted is repeated that way. The follower checks it like any other and
//! passes it to openraft, so terms, leases and votes behave the same. Anything but a prompt success returns to the stream.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::types::{LogId, TypeConfig, Vote};
use crate::rpc::HeartbeatError;

/// Time for which a follower gets only streamed heartbeats after one went unconfirmed.
const PAUSE: Duration = Duration::from_secs(3);

/// A learner may miss a heartbeat only if it has confirmed one within this time.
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

/// The heartbeat that one follower has accepted last.
#[derive(Default)]
pub(super) struct Repeater {
    accepted: Option<(Content, Instant)>,
    paused_until: Option<Instant>,
}

impl Repeater {
    /// Records that the follower has accepted `request`.
    pub(super) fn accepted(&mut self, request: &AppendEntriesRequest<TypeConfig>) {
        self.accepted = Some((content(request), Instant::now()));
    }

    /// Runs `call` if `request` repeats the last heartbeat. Returns false if it must go on the stream. `may_skip` is for a
    /// learner, whose response counts for no quorum. Cancel-safe.
    pub(super) async fn repeat(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        may_skip: bool,
        call: impl Future<Output = Result<(), HeartbeatError>>,
    ) -> bool {
        let now = Instant::now();
        let Some((last, at)) = self.accepted.take().filter(|(last, _)| *last == content(request)) else {
            return false;
        };
        if may_skip && now < at + SKIP_WITHIN {
            self.accepted = Some((last, at));
            return true;
        }
        if self.paused_until.is_some_and(|until| now < until) {
            return false;
        }
        match call.await {
            Ok(()) => self.accepted(request),
            Err(HeartbeatError::Unconfirmed) => self.paused_until = Some(now + PAUSE),
            Err(HeartbeatError::Unsupported) => {}
        }
        self.accepted.is_some()
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::MemberId;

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
        may_skip: bool,
        response: Result<(), HeartbeatError>,
    ) -> &'static str {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut is_sent = false;
        let call = async {
            is_sent = true;
            response
        };
        let is_repeated = repeater.repeat(&request, may_skip, call).await;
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
        for (step, (term, commit, may_skip, response, expected)) in [
            (1, 8, true, Ok(()), "stream"),
            (1, 8, false, Ok(()), "packet"),
            (1, 9, true, Ok(()), "stream"),
            (2, 9, false, Ok(()), "stream"),
            (2, 9, true, Ok(()), "none"),
            (2, 9, true, Ok(()), "packet"),
            (2, 9, false, Err(HeartbeatError::Unsupported), "both"),
            (2, 9, false, Err(HeartbeatError::Unconfirmed), "both"),
            (2, 9, false, Ok(()), "stream"),
        ]
        .into_iter()
        .enumerate()
        {
            let transport = beat(&mut repeater, request(term, commit), may_skip, response).await;
            assert_eq!(transport, expected, "step {step}");
        }
        tokio::time::sleep(PAUSE).await;
        assert_eq!(beat(&mut repeater, request(2, 9), false, Ok(())).await, "packet");
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_heartbeat_returns_to_the_stream() {
        let mut repeater = Repeater::default();
        let heartbeat = request(1, 9);
        repeater.accepted(&heartbeat);
        let repeating = repeater.repeat(&heartbeat, false, std::future::pending());
        assert!(tokio::time::timeout(SKIP_WITHIN / 3, repeating).await.is_err());
        assert_eq!(beat(&mut repeater, heartbeat, true, Ok(())).await, "stream");
    }
}
