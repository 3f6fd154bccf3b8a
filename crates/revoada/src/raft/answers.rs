//! Validation of an untrusted voter's answers. The consensus library believes any answer, so a witness could otherwise
//! acknowledge entries that do not exist, name a leader, exhaust the terms, or keep every election from ending.

use std::time::Duration;

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult, VoteResponse,
};
use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::time::Instant;

use super::types::{LogId, TypeConfig as C, Vote};

/// A witness's word raises the term by at most this much, and at most once in [`TERM_INTERVAL`]. An honest one knows a
/// higher term only when this member missed an election.
const TERM_STEP: u64 = 1_000;
const TERM_INTERVAL: Duration = Duration::from_secs(10);

/// An answer that no correct replica gives, or a higher term too soon after the last one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the answer of a witness was not accepted")]
pub(super) struct Implausible;

/// The part of an append that its answer is checked against.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    term: u64,
    prev: Option<LogId>,
    last: Option<LogId>,
}

impl Sent {
    pub fn of(request: &AppendEntriesRequest<C>) -> Self {
        Self {
            term: request.vote.leader_id.term,
            prev: request.prev_log_id,
            last: request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id),
        }
    }
}

/// Checks answers. It holds the highest term that was accepted, and when.
#[derive(Default)]
pub(super) struct Answers(Mutex<Option<(u64, Instant)>>);

impl Answers {
    /// Returns the vote that a member in `term` takes over from a witness that claims a higher one. It names no leader.
    pub fn higher_vote(&self, term: u64, claimed: &Vote) -> Result<Vote, Implausible> {
        let claimed = claimed.leader_id.term.min(term.saturating_add(TERM_STEP));
        let mut last = self.0.lock();
        let accepted = match *last {
            Some((accepted, at)) if at.elapsed() < TERM_INTERVAL => accepted.min(claimed),
            _ if claimed > term => last.insert((claimed, Instant::now())).0,
            _ => term,
        };
        (accepted > term)
            .then(|| Vote::new(accepted, MemberId::default()))
            .ok_or(Implausible)
    }

    pub fn append(
        &self,
        sent: Sent,
        answer: AppendEntriesResponse<C>,
    ) -> Result<AppendEntriesResponse<C>, Implausible> {
        match answer {
            AppendEntriesResponse::Success => Ok(answer),
            AppendEntriesResponse::Conflict if sent.prev.is_some() => Ok(answer),
            AppendEntriesResponse::HigherVote(vote) => self
                .higher_vote(sent.term, &vote)
                .map(AppendEntriesResponse::HigherVote),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => Err(Implausible),
        }
    }

    pub fn streamed(&self, sent: Sent, answer: StreamAppendResult<C>) -> Result<StreamAppendResult<C>, Implausible> {
        match answer {
            Ok(matched) if matched == sent.last => Ok(answer),
            Err(StreamAppendError::Conflict(at)) if Some(at) == sent.prev => Ok(answer),
            Err(StreamAppendError::HigherVote(vote)) => {
                Ok(Err(StreamAppendError::HigherVote(self.higher_vote(sent.term, &vote)?)))
            }
            _ => Err(Implausible),
        }
    }

    /// Checks the answer to a request for `asked` by a member in `term`. The witness's last entry is left out: a longer log
    /// would delay the next election.
    pub fn vote(&self, term: u64, asked: Vote, answer: &VoteResponse<C>) -> Result<VoteResponse<C>, Implausible> {
        let vote = match answer.vote_granted {
            true => asked,
            false => self.higher_vote(term, &answer.vote)?,
        };
        Ok(VoteResponse {
            vote,
            vote_granted: answer.vote_granted,
            last_log_id: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: MemberId = MemberId([1; 32]);

    #[test]
    fn higher_term_is_bounded_and_names_no_leader() {
        let (answers, claimed) = (Answers::default(), Vote::new_committed(u64::MAX, LEADER));
        assert_eq!(
            answers.higher_vote(5, &Vote::new_committed(5, LEADER)),
            Err(Implausible)
        );
        let accepted = Vote::new(5 + TERM_STEP, MemberId::default());
        assert_eq!(answers.higher_vote(5, &claimed), Ok(accepted));
        assert_eq!(answers.higher_vote(6, &claimed), Ok(accepted));
        assert_eq!(answers.higher_vote(6 + TERM_STEP, &claimed), Err(Implausible));
    }

    #[test]
    fn only_the_entries_that_were_sent_can_be_acknowledged() {
        let id = |index| LogId::new_term_index(2, index);
        let sent = Sent {
            term: 2,
            prev: Some(id(4)),
            last: Some(id(6)),
        };
        let is_accepted = |answer| Answers::default().streamed(sent, answer).is_ok();
        assert!(is_accepted(Ok(Some(id(6)))) && is_accepted(Err(StreamAppendError::Conflict(id(4)))));
        assert!(!is_accepted(Ok(Some(id(7)))) && !is_accepted(Err(StreamAppendError::Conflict(id(9)))));
    }
}
