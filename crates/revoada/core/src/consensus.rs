//! The traits between the consensus layer and the engine.
//!
//! `revoada` implements [`Consensus`] and drives an [`Application`]; the engine implements [`Application`] and calls
//! [`Consensus`]. Neither depends on the other's types: payloads and responses are bytes.

use std::future::Future;
use std::io::{Read, Write};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use crate::command::RequestId;
use crate::id::MemberId;

/// A boxed future, which keeps the traits object-safe and independent of any runtime.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A payload that was committed and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Log index of the payload's entry.
    pub index: u64,
    /// The response of [`Application::apply`].
    pub response: Bytes,
}

/// Error of a proposal that failed or whose outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No quorum of voters is reachable. Nothing was written.
    #[error("the cluster has no quorum: {} of {voters} voters are missing", missing.len())]
    NoQuorum {
        /// The unreachable voters.
        missing: Vec<MemberId>,
        /// Number of voters in the configuration.
        voters: usize,
    },
    /// The proposal timed out. The entry may or may not be applied later.
    #[error("the outcome of the write is unknown: no answer within {waited_ms} ms")]
    Unknown {
        /// Time waited, in milliseconds.
        waited_ms: u64,
    },
    /// The payload exceeds the size limit of one log entry.
    #[error("the payload has {bytes} bytes, at most {bytes_max} fit in one log entry")]
    TooLarge {
        /// Size of the rejected payload.
        bytes: usize,
        /// Size limit in bytes.
        bytes_max: usize,
    },
    /// The write was fenced: its term is older than the log's term.
    #[error("the write was fenced: it was proposed for term {fence}, but the log is at term {term}")]
    Fenced {
        /// The term that the writer expected.
        fence: u64,
        /// The term at which the entry was applied.
        term: u64,
    },
    /// Writes are deliberately halted (full disk, split-brain proof or shutdown).
    #[error("writes are halted: {reason}")]
    Halted {
        /// Human-readable reason.
        reason: String,
    },
}

/// Error of a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No quorum of voters is reachable.
    #[error("the cluster has no quorum: {} of {voters} voters are missing", missing.len())]
    NoQuorum {
        /// The unreachable voters.
        missing: Vec<MemberId>,
        /// Number of voters in the configuration.
        voters: usize,
    },
    /// The read timed out before this replica caught up.
    #[error("linearizable read (ReadIndex) timed out after {waited_ms} ms")]
    Timeout {
        /// Time waited, in milliseconds.
        waited_ms: u64,
    },
}

/// A replica's current view of consensus. It may be stale.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsensusStatus {
    /// The leader this replica follows.
    pub leader: Option<MemberId>,
    /// True if this member is the leader.
    pub is_leader: bool,
    /// Current term.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// True if a leader is known and is in contact with a quorum.
    pub quorum: bool,
    /// Voters that the failure detector reports as dead. Set only when there is no quorum.
    pub missing: Vec<MemberId>,
    /// Number of voters.
    pub voters: usize,
}

/// The consensus interface used by the engine.
pub trait Consensus: Send + Sync + 'static {
    /// Commits `payload` through the current leader and applies it exactly once. With `fence`, the state machine
    /// rejects the entry unless it is committed in exactly that term.
    fn propose(
        &self,
        payload: Bytes,
        fence: Option<u64>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>>;

    /// Like [`Consensus::propose`], with a request id chosen by another member. The payload is applied unless a payload
    /// with the same id was applied before, on whichever member it was proposed. The response is that of the payload
    /// applied *first*, so the caller must be able to distinguish it from its own. Also returns
    /// [`ProposeError::Unknown`] if the id is older than its origin's deduplication window.
    fn propose_as(
        &self,
        request: RequestId,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>>;

    /// ReadIndex: waits until this replica has applied every entry that was committed before the call, and returns the
    /// applied index. Concurrent calls share one round trip.
    fn read_index(&self, deadline: Duration) -> BoxFuture<'_, Result<u64, ReadError>>;

    /// Returns the current status.
    fn status(&self) -> ConsensusStatus;
}

/// Index and term of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    /// Log index.
    pub index: u64,
    /// Term of the leader that committed the entry.
    pub term: u64,
}

/// A consistent snapshot of an application's state, which can be written without blocking `apply`.
pub trait ApplicationSnapshot: Send {
    /// Writes the snapshot. The bytes are identical on every replica at the same index.
    fn write(&mut self, out: &mut dyn Write) -> std::io::Result<()>;

    /// Writes the same bytes for a backup or a state hash. This replica will not restore the application from them.
    fn export(&mut self, out: &mut dyn Write) -> std::io::Result<()> {
        self.write(out)
    }
}

/// The engine's replicated state machine. `apply` must be deterministic: the same entries give the same state and
/// responses.
pub trait Application: Send + Sync + 'static {
    /// Checks that this build can decode a payload. A replica stops at a committed payload that fails the check.
    fn check(&self, _payload: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Called on the survivor of a recovery or restore, before its state becomes the first of a new epoch. Clients may have
    /// seen later states than this one.
    fn begin_epoch(&self, _unix_ms: u64) {}

    /// Applies one committed payload. Called in log order, from one thread at a time.
    fn apply(&self, at: LogPosition, payload: &[u8]) -> Bytes;

    /// Called after each batch of `apply` calls, so that watchers are woken once per batch.
    fn applied(&self, index: u64);

    /// Requests the removal of all superseded data from disk. May be called from any thread, and may take effect only
    /// with the next batch.
    fn erase_history(&self) {}

    /// Returns a consistent snapshot as of the last applied entry. Must be cheap.
    fn image(&self) -> Box<dyn ApplicationSnapshot>;

    /// Replaces the whole state with a written snapshot that was taken at log index `index`.
    fn restore(&self, index: u64, input: &mut dyn Read) -> std::io::Result<()>;
}
