//! Idempotent retry of forwarded writes: a write is applied at most once, and the client gets its real response even if
//! a replica fails midway.
//!
//! A member without a replica forwards each write with a block of its own request IDs ([`Attempt`]). If the replica
//! fails, or does not know the outcome of its proposal, the member sends the next attempt to another replica. Four
//! rules make that safe:
//!
//! 1. Each attempt has its own request IDs (slots). Only the replica that received the attempt uses them, in order. It
//!    moves to the next slot only after the log has shown that the previous transaction wrote nothing, because its
//!    compares failed. After a transaction that wrote, or whose outcome is unknown, it proposes nothing more
//!    ([`Slots`]). So an attempt writes at most once, and its outcome is that of its first slot that did not fail.
//! 2. Attempt `n` first settles the slots of all earlier attempts ([`engenho_store::StoreClient::settle`]): it proposes
//!    an empty transaction in each, until it finds one that wrote or one that is void. A void slot means that the
//!    attempt has written nothing and never will: a proposal still in flight finds its slot taken, and the attempt
//!    stops by rule 1. It does not matter which replica voided the slot, and a slow replica is stopped like a dead one.
//! 3. If an earlier attempt wrote, the response is built from that write. The request is not evaluated again, because a
//!    create would conflict with its own object. The uid, generated name and timestamps are those of the earlier
//!    attempt. The recorded result has the revision and, for a create, the key; the object is read at that revision.
//!    For a deletion, the verb runs read-only on the state one revision earlier. If the response cannot be built, for
//!    example after compaction, the client gets "outcome unknown" and never a failure.
//! 4. If no earlier attempt wrote, the request is evaluated like a new one.
//!
//! An attempt whose slots all ended in conflicts has written nothing, and neither have the earlier ones. Its response
//! says so ([`EXHAUSTED`]), and the member forwards the write again with new request IDs, until its deadline.
//!
//! The further writes of a pod deletion use no slots. They are idempotent, and rule 3 completes them.
//!
//! This covers every request that changes one object. A `deletecollection` writes several times, so its first attempt
//! uses no slots and a retry is rejected. A member can only use its own request IDs: their origin is the authenticated
//! mesh peer, and the listener strips the header from client requests.

use std::sync::Arc;

use bytes::Bytes;
use engenho_store::{OpResult, PreparedTxn, StoreClient, TxnOutcome, TxnResponse, WriteError};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::command::RequestId;
use revoada_core::consensus::ProposeError;

use super::Storage;

/// Request header with the attempt. Starts with `x-engenho-`, so the listener strips it from client
/// requests.
const ATTEMPT: HeaderName = HeaderName::from_static("x-engenho-attempt");

/// Response header: the replica does not know the outcome of the write.
pub const UNCLEAR: HeaderName = HeaderName::from_static("x-engenho-unclear");

/// Response header: the write used up its slots and wrote nothing.
pub const EXHAUSTED: HeaderName = HeaderName::from_static("x-engenho-exhausted");

/// Maximum number of transactions that one attempt can propose, including retries after conflicts.
const SLOTS: u64 = 16;

/// One attempt of a forwarded write. A request extension of requests that arrived over the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    first: RequestId,
    number: u64,
}

/// The attempt header is malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed x-engenho-attempt header {text:?}")]
pub struct MalformedAttempt {
    /// Value of the header.
    pub text: String,
}

impl Attempt {
    /// Maximum number of attempts of one request.
    pub const MAX: u64 = 4;

    /// Number of request IDs that all attempts of one request use together.
    pub const NUMBERS: u64 = Self::MAX * SLOTS;

    /// Returns the first attempt. The caller must have reserved [`Attempt::NUMBERS`] request IDs, starting at `first`.
    pub const fn first(first: RequestId) -> Self {
        Self { first, number: 1 }
    }

    /// Returns the next attempt; `None` after the last.
    pub fn next(self) -> Option<Self> {
        let number = self.number + 1;
        (number <= Self::MAX).then_some(Self { number, ..self })
    }

    /// Writes the attempt into the headers of a forwarded request.
    pub fn to_headers(&self, headers: &mut HeaderMap) {
        let text = format!("{}.{}.{}", self.first.boot, self.first.seq, self.number);
        if let Ok(value) = HeaderValue::from_str(&text) {
            headers.insert(ATTEMPT, value);
        }
    }

    /// Removes the attempt from the headers of a request that `peer` sent over the mesh. The request IDs are always the
    /// peer's own.
    pub fn from_headers(headers: &mut HeaderMap, peer: MemberId) -> Result<Option<Self>, MalformedAttempt> {
        let Some(value) = headers.remove(ATTEMPT) else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(value.as_bytes()).into_owned();
        let mut parts = text.split('.').map(str::parse::<u64>);
        match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some(Ok(boot)), Some(Ok(seq)), Some(Ok(number)), None)
                if (1..=Self::MAX).contains(&number) && seq.checked_add(Self::NUMBERS).is_some() =>
            {
                let origin = peer;
                let first = RequestId { origin, boot, seq };
                Ok(Some(Self { first, number }))
            }
            _ => Err(MalformedAttempt { text }),
        }
    }

    /// Returns whether this is the first attempt.
    pub fn is_first(&self) -> bool {
        self.number == 1
    }

    /// Settles the slots of all earlier attempts and returns the retry mode of this one.
    pub async fn settle_earlier(self, storage: &Storage) -> Result<RetryMode, WriteError> {
        for earlier in self.earlier() {
            for slot in 0..SLOTS {
                match storage.settle(earlier.slot(slot)).await? {
                    TxnOutcome::Void => break,
                    TxnOutcome::Failed => {}
                    TxnOutcome::Done(txn) => return Ok(RetryMode::Applied(Arc::new(Applied::of(&txn)))),
                }
            }
        }
        Ok(RetryMode::Slots(Arc::new(Slots::new(self))))
    }

    fn slot(&self, slot: u64) -> RequestId {
        self.first.after((self.number - 1) * SLOTS + slot)
    }

    fn earlier(&self) -> impl Iterator<Item = Self> {
        let first = self.first;
        (1..self.number).map(move |number| Self { first, number })
    }
}

/// Removes the unknown-outcome marker from a replica's response, and returns whether it was set.
pub fn take_unclear(headers: &mut HeaderMap) -> bool {
    headers.remove(UNCLEAR).is_some()
}

/// State of an attempt's latest slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    /// No slot is used yet, or the transaction wrote nothing. The next slot may be used.
    Over,
    /// The transaction was proposed and its outcome is unknown.
    InDoubt,
    /// The transaction was committed.
    Written,
    /// The attempt is finished without a write, and uses no further slot.
    Last,
    /// Another slot was needed, and there is none.
    Exhausted,
}

/// The slots of the attempt that a replica is executing.
#[derive(Debug)]
pub struct Slots {
    attempt: Attempt,
    state: Mutex<(u64, SlotState)>,
}

/// Failure to commit a transaction in a slot.
#[derive(Debug)]
pub enum SlotError {
    /// The proposal failed.
    Write(WriteError),
    /// The transactions in all slots failed; nothing was written.
    Exhausted,
    /// An earlier transaction of the attempt committed or has an unknown outcome, so this one was not proposed.
    Closed,
    /// A later attempt voided the slot: the transaction was not and will not be applied.
    Overtaken,
}

impl Slots {
    pub fn new(attempt: Attempt) -> Self {
        Self {
            attempt,
            state: Mutex::new((0, SlotState::Over)),
        }
    }

    /// Proposes a transaction in the next slot. If the future is dropped, the slot stays in doubt.
    pub async fn propose(
        &self,
        client: &StoreClient,
        txn: PreparedTxn,
        deadline: std::time::Duration,
    ) -> Result<TxnResponse, SlotError> {
        let slot = {
            let mut state = self.state.lock();
            let (slot, newest) = *state;
            if newest != SlotState::Over {
                return Err(SlotError::Closed);
            }
            if slot >= SLOTS {
                state.1 = SlotState::Exhausted;
                return Err(SlotError::Exhausted);
            }
            *state = (slot + 1, SlotState::InDoubt);
            slot
        };
        let response = client.txn_as(self.attempt.slot(slot), txn, deadline).await;
        let newest = match &response {
            Ok(Some(txn)) if !txn.succeeded => SlotState::Over,
            Err(WriteError::Store(_)) => SlotState::Over,
            Ok(Some(_)) => SlotState::Written,
            Ok(None) => SlotState::Last,
            Err(WriteError::Propose(ProposeError::Unknown { .. })) => SlotState::InDoubt,
            // Another replica would reject the transaction for the same reason.
            Err(_) => SlotState::Last,
        };
        self.state.lock().1 = newest;
        match response {
            Ok(Some(txn)) => Ok(txn),
            Ok(None) => Err(SlotError::Overtaken),
            Err(error) => Err(SlotError::Write(error)),
        }
    }

    /// Returns whether the attempt has written or may have, so that an error does not tell the request's outcome.
    pub fn may_have_written(&self) -> bool {
        matches!(self.state.lock().1, SlotState::InDoubt | SlotState::Written)
    }

    pub fn is_exhausted(&self) -> bool {
        self.state.lock().1 == SlotState::Exhausted
    }
}

/// The write of an earlier attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The revision of the write.
    pub revision: u64,
    /// True if the write was a deletion.
    pub deleted: bool,
    /// The object's key, if the write was a creation.
    pub key: Option<Bytes>,
}

impl Applied {
    fn of(txn: &TxnResponse) -> Self {
        let key = txn.results.iter().find_map(|result| match result {
            OpResult::Range(range) => range.kvs.first().map(|kv| kv.key.clone()),
            _ => None,
        });
        Self {
            revision: txn.revision,
            deleted: matches!(txn.results.first(), Some(OpResult::DeleteRange { .. })),
            key,
        }
    }
}

/// Retry mode of a request.
#[derive(Clone)]
pub enum RetryMode {
    /// The request was not forwarded, or is the first attempt of one that cannot be retried.
    Plain,
    /// The request's transactions are proposed in these slots.
    Slots(Arc<Slots>),
    /// An earlier attempt committed the write. Only the response has to be rebuilt.
    Applied(Arc<Applied>),
    /// The request cannot be retried, and an earlier attempt may have been partly executed.
    HalfDone,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt() -> Attempt {
        Attempt::first(RequestId {
            origin: MemberId([3; 32]),
            boot: 7,
            seq: 65,
        })
    }

    #[test]
    fn attempts_use_disjoint_request_ids() {
        let mut seen = std::collections::BTreeSet::new();
        let mut last = Some(attempt());
        while let Some(attempt) = last {
            for slot in 0..SLOTS {
                assert!(seen.insert(attempt.slot(slot).seq));
            }
            last = attempt.next();
        }
        assert_eq!(seen.len() as u64, Attempt::NUMBERS);
        assert_eq!(seen.first(), Some(&65));
        assert_eq!(seen.last(), Some(&(64 + Attempt::NUMBERS)));
    }

    #[test]
    fn attempt_origin_is_the_authenticated_peer() {
        let second = attempt().next().unwrap();
        let mut headers = HeaderMap::new();
        second.to_headers(&mut headers);
        let read = Attempt::from_headers(&mut headers.clone(), MemberId([3; 32]));
        assert_eq!(read, Ok(Some(second)));
        let other = Attempt::from_headers(&mut headers, MemberId([4; 32])).unwrap().unwrap();
        assert_eq!(other.first.origin, MemberId([4; 32]));
        assert!(headers.is_empty());
        assert_eq!(Attempt::from_headers(&mut headers, MemberId([4; 32])), Ok(None));
        let max = u64::MAX;
        for text in [
            "",
            "1.2",
            "1.2.0",
            "1.2.5",
            "1.2.3.4",
            "-1.2.3",
            &format!("1.{max}.1"),
            "a.b.c",
        ] {
            headers.insert(ATTEMPT, HeaderValue::from_str(text).unwrap());
            assert!(
                Attempt::from_headers(&mut headers, MemberId([4; 32])).is_err(),
                "{text}"
            );
        }
    }
}
