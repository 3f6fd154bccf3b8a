//! Pacing of a helper's starts, so that one that keeps failing is reported instead of being started in a loop.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Helper;
use crate::Backoff;

/// Number of consecutive starts that need no pause.
const IMMEDIATE_STARTS: u32 = 3;
/// The pause between later starts. It stays short, because traffic waits for the helper.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// After this long without a start, the earlier ones no longer count.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// The recent starts of one helper.
#[derive(Debug)]
pub struct Starts {
    helper: Helper,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    count: u32,
    last: Option<Instant>,
    has_answered: bool,
}

impl Starts {
    /// Creates a record without starts.
    pub fn new(helper: Helper) -> Self {
        let state = Mutex::default();
        Self { helper, state }
    }

    /// Records that the process is running. It may be one that an earlier member started, whose exit no reaper logs.
    pub fn answered(&self) {
        self.state.lock().has_answered = true;
    }

    /// Records that the member ended the process.
    pub fn stopped(&self) {
        *self.state.lock() = State::default();
    }

    /// Counts a start, and logs the loss of a process that was running. Fails if the start must wait.
    pub fn permit(&self) -> io::Result<()> {
        let (mut state, helper) = (self.state.lock(), self.helper.subcommand);
        if std::mem::take(&mut state.has_answered) {
            tracing::warn!(helper, "helper process no longer answers; starting another");
        }
        let since_last = state.last.map_or(Duration::MAX, |last| last.elapsed());
        if since_last >= STABLE_AFTER {
            state.count = 0;
        }
        if state.count >= IMMEDIATE_STARTS && since_last < BACKOFF.delay(state.count - IMMEDIATE_STARTS + 1) {
            return Err(io::Error::other(format!(
                "the `engenho {helper}` process keeps exiting; the member's log has its error"
            )));
        }
        (state.count, state.last) = (state.count.saturating_add(1), Some(Instant::now()));
        Ok(())
    }
}
