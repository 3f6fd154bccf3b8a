//! Validation of Raft responses from an untrusted voter. openraft trusts every response, so a witness could otherwise
//! acknowledge entries that do not exist, name a leader, exhaust the term numbers, or keep every election from
//! completing.

use std::time::Duration;

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult, VoteResponse,
};
use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::time::Instant;

use super::types::{LogId, TypeConfig as C, Vote};

/// A witness can raise the term by at most this much, at most once per [`TERM_INTERVAL`]. An honest witness has a
/// higher term only if this member missed an election.
const TERM_STEP: u64 = 1_000;
const TERM_INTERVAL: Duration = Duration::from_secs(10);

/// Error for a response that no correct replica sends, or for a higher term too soon after the last one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("rejected an implausible Raft response from a witness")]
pub(super) struct ImplausibleResponse;

/// The fields of an AppendEntries request that its response is checked against.
#[derive(Clone, Copy)]
pub(super) struct SentAppend {
    term: u64,
    prev: Option<LogId>,
    last: Option<LogId>,
}

impl SentAppend {
    pub(crate) fn of(request: &AppendEntriesRequest<C>) -> Self {
        Self {
            term: request.vote.leader_id.term,
            prev: request.prev_log_id,
            last: request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id),
        }
    }
}

/// Validates responses. Holds the highest accepted term and the time at which it was accepted.
#[derive(Default)]
pub(super) struct ResponseValidator(Mutex<Option<(u64, Instant)>>);

impl ResponseValidator {
    /// Returns the vote that a member in `term` adopts from a witness that claims a higher term. The vote names no
    /// leader.
    pub(crate) fn higher_vote(&self, term: u64, claimed: &Vote) -> Result<Vote, ImplausibleResponse> {
        let claimed = claimed.leader_id.term.min(term.saturating_add(TERM_STEP));
        let mut last = self.0.lock();
        let accepted = match *last {
            Some((accepted, at)) if at.elapsed() < TERM_INTERVAL => accepted.min(claimed),
            _ if claimed > term => last.insert((claimed, Instant::now())).0,
            _ => term,
        };
        (accepted > term)
            .then(|| Vote::new(accepted, MemberId::default()))
            .ok_or(ImplausibleResponse)
    }

    pub(crate) fn append(
        &self,
        sent: SentAppend,
        answer: AppendEntriesResponse<C>,
    ) -> Result<AppendEntriesResponse<C>, ImplausibleResponse> {
        match answer {
            AppendEntriesResponse::Success => Ok(answer),
            AppendEntriesResponse::Conflict if sent.prev.is_some() => Ok(answer),
            AppendEntriesResponse::HigherVote(vote) => self
                .higher_vote(sent.term, &vote)
                .map(AppendEntriesResponse::HigherVote),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => Err(ImplausibleResponse),
        }
    }

    pub(crate) fn streamed(
        &self,
        sent: SentAppend,
        answer: StreamAppendResult<C>,
    ) -> Result<StreamAppendResult<C>, ImplausibleResponse> {
        match answer {
            Ok(matched) if matched == sent.last => Ok(answer),
            Err(StreamAppendError::Conflict(at)) if Some(at) == sent.prev => Ok(answer),
            Err(StreamAppendError::HigherVote(vote)) => {
                Ok(Err(StreamAppendError::HigherVote(self.higher_vote(sent.term, &vote)?)))
            }
            _ => Err(ImplausibleResponse),
        }
    }

    /// Validates the response to a vote request for `asked` from a member in `term`. The witness's last log id is
    /// removed, because a longer log would delay the next election.
    pub(crate) fn vote(
        &self,
        term: u64,
        asked: Vote,
        answer: &VoteResponse<C>,
    ) -> Result<VoteResponse<C>, ImplausibleResponse> {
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
        let (answers, claimed) = (ResponseValidator::default(), Vote::new_committed(u64::MAX, LEADER));
        assert_eq!(
            answers.higher_vote(5, &Vote::new_committed(5, LEADER)),
            Err(ImplausibleResponse)
        );
        let accepted = Vote::new(5 + TERM_STEP, MemberId::default());
        assert_eq!(answers.higher_vote(5, &claimed), Ok(accepted));
        assert_eq!(answers.higher_vote(6, &claimed), Ok(accepted));
        assert_eq!(answers.higher_vote(6 + TERM_STEP, &claimed), Err(ImplausibleResponse));
    }

    #[test]
    fn only_the_entries_that_were_sent_can_be_acknowledged() {
        let id = |index| LogId::new_term_index(2, index);
        let sent = SentAppend {
            term: 2,
            prev: Some(id(4)),
            last: Some(id(6)),
        };
        let is_accepted = |answer| ResponseValidator::default().streamed(sent, answer).is_ok();
        assert!(is_accepted(Ok(Some(id(6)))) && is_accepted(Err(StreamAppendError::Conflict(id(4)))));
        assert!(!is_accepted(Ok(Some(id(7)))) && !is_accepted(Err(StreamAppendError::Conflict(id(9)))));
    }
}
