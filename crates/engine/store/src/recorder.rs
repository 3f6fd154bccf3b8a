//! The authors and times of writes, and the hook through which a replica records its changes.

use std::fmt::Debug;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::Event;

/// The user of writes that no request caused.
pub const SYSTEM_USER: &str = "system:engenho";
/// The author of writes that only encrypt an object again. No user can have this name.
pub const REENCRYPTION: &str = "";

/// The time and the authors of a log entry. They affect neither the state nor the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attribution {
    /// The proposer's wall-clock time, in Unix milliseconds.
    pub unix_ms: u64,
    /// The user of each transaction.
    pub users: Vec<Arc<str>>,
}

impl Attribution {
    /// Returns the author of the transaction at `index`.
    pub(crate) fn author(&self, index: usize) -> Option<Author> {
        self.users.get(index).map(|user| Author {
            unix_ms: self.unix_ms,
            user: Arc::clone(user),
        })
    }
}

/// The time and the user of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Author {
    /// The proposer's wall-clock time, in Unix milliseconds.
    pub unix_ms: u64,
    /// The user's name.
    pub user: Arc<str>,
}

/// A local observer of every revision of a store.
pub trait Recorder: Debug + Send + Sync + 'static {
    /// Returns the time for a proposal's [`Attribution`], or `None` while log entries must not have one.
    fn attribution_time_ms(&self) -> Option<u64>;

    /// Takes the events of one revision, before readers see them. A restart repeats the revisions since the last
    /// snapshot. Must not block.
    fn record(&self, author: Option<Author>, events: &[Arc<Event>]);

    /// Reports that a snapshot or a new epoch has set the revision. Must not block.
    fn jump(&self, revision: u64);

    /// Makes all revisions so far durable, because a snapshot is about to replace their log entries. It may block the
    /// snapshot for a bounded time.
    fn persist(&self);
}
