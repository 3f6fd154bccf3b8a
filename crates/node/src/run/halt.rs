//! The path from the panic of a critical task to the exit of the process: the member halts and shuts down gracefully,
//! and the process is ended if that takes too long.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foundation::task::{self, Thread};
use revoada::Member;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::exit::halt_reason;

/// Maximum time from a halt to the end of the shutdown. It exceeds the sum of the deadlines that can follow a halt,
/// which is 41 s for a halt during start-up.
const HALT_DEADLINE: Duration = Duration::from_secs(45);

/// While this exists, the panic of a critical task halts the member, and a halted member exits in bounded time.
pub(super) struct HaltGuard {
    /// The handler has only a weak reference.
    _member: Arc<Member>,
    _watchdog: Watchdog,
}

impl HaltGuard {
    /// Replaces the process's failure handler. After the guard is dropped a panic is only logged: the exit code is
    /// decided, and tasks can panic while their runtimes shut down.
    pub(crate) fn install(member: &Member, stop: CancellationToken) -> io::Result<Self> {
        let watchdog = Watchdog::start(member.watch_halted(), stop, HALT_DEADLINE, |reason| {
            tracing::error!(%reason, "failed to shut down after a halt; exiting");
            std::process::exit(1);
        })?;
        let member = Arc::new(member.clone());
        let weak = Arc::downgrade(&member);
        task::set_failure_handler(Arc::new(move |name: &'static str| report(&weak, name)));
        Ok(Self {
            _member: member,
            _watchdog: watchdog,
        })
    }
}

fn report(member: &Weak<Member>, name: &str) {
    // Without the member, the shutdown is already complete.
    if let Some(member) = member.upgrade() {
        member.report_panic(name);
    }
}

/// A thread that limits the time after a halt. It needs no worker thread or timer of Tokio, which the failure may have
/// blocked. Dropping this ends the thread.
struct Watchdog {
    _before_halt: DropGuard,
    _after_halt: mpsc::Sender<()>,
}

impl Watchdog {
    /// Calls `expired` with the reason of the halt, if the watchdog still exists `deadline` after it.
    ///
    /// A member that was told to `stop` is exempt. It may be waiting for its pods' grace periods, and the service
    /// manager limits that time.
    fn start(
        mut halted: watch::Receiver<Option<String>>,
        stop: CancellationToken,
        deadline: Duration,
        expired: impl FnOnce(String) + Send + 'static,
    ) -> io::Result<Self> {
        let (cancel, runtime) = (CancellationToken::new(), Handle::current());
        let (sender, dropped) = mpsc::channel::<()>();
        let watchdog = Self {
            _before_halt: cancel.clone().drop_guard(),
            _after_halt: sender,
        };
        Thread::critical("halt watchdog").spawn(move || {
            let reason = runtime.block_on(cancel.run_until_cancelled(halt_reason(&mut halted)));
            if let Some(reason) = reason
                && dropped.recv_timeout(deadline) == Err(RecvTimeoutError::Timeout)
                && !stop.is_cancelled()
            {
                expired(reason);
            }
        })?;
        Ok(watchdog)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deadline against a hang.
    const HANG: Duration = Duration::from_secs(60);

    /// Returns a watchdog, and the channel on which it reports its expiry.
    fn watchdog(
        halted: &watch::Sender<Option<String>>,
        stop: CancellationToken,
        deadline: Duration,
    ) -> (Watchdog, mpsc::Receiver<String>) {
        let (sender, expired) = mpsc::channel();
        let report = move |reason: String| sender.send(reason).unwrap();
        (
            Watchdog::start(halted.subscribe(), stop, deadline, report).unwrap(),
            expired,
        )
    }

    #[tokio::test]
    async fn watchdog_expires_after_a_halt_while_the_runtime_is_blocked() {
        let halted = watch::Sender::new(None);
        let (_watchdog, expired) = watchdog(&halted, CancellationToken::new(), Duration::from_millis(1));
        halted.send_replace(Some("the reason".to_owned()));
        // This blocks the runtime's only thread.
        assert_eq!(expired.recv_timeout(HANG), Ok("the reason".to_owned()));
    }

    #[tokio::test]
    async fn watchdog_spares_a_member_that_was_told_to_stop() {
        let (halted, stop) = (watch::Sender::new(None), CancellationToken::new());
        let (_watchdog, expired) = watchdog(&halted, stop.clone(), Duration::ZERO);
        stop.cancel();
        halted.send_replace(Some("the reason".to_owned()));
        assert_eq!(expired.recv_timeout(HANG), Err(RecvTimeoutError::Disconnected));
    }

    #[tokio::test]
    async fn dropped_watchdog_ends_without_expiring() {
        for (reason, deadline) in [(None, Duration::ZERO), (Some("the reason".to_owned()), 10 * HANG)] {
            let halted = watch::Sender::new(reason);
            let (watchdog, expired) = watchdog(&halted, CancellationToken::new(), deadline);
            drop(watchdog);
            assert_eq!(expired.recv_timeout(HANG), Err(RecvTimeoutError::Disconnected));
        }
    }
}
