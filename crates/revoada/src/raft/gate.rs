//! Shutdown gate of one Raft instance.
//!
//! openraft logs an error for every call that finds its core stopped, and cannot tell a deliberate stop from a failure.
//! All calls and streams therefore pass this gate, which is closed and drained before the core is told to stop.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::error_text::describe;

/// Maximum wait for calls to end. Only a call that its owner does not poll takes this long.
const DRAIN_DEADLINE: Duration = Duration::from_millis(200);

/// Error of a call that met a closed gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the replica is closing")]
pub(super) struct Closing;

/// Tracks the calls into and out of a Raft instance. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Gate {
    closing: CancellationToken,
    calls: TaskTracker,
}

impl Gate {
    /// Fails once the gate is closed.
    pub(crate) fn check(&self) -> Result<(), Closing> {
        match self.closing.is_cancelled() {
            true => Err(Closing),
            false => Ok(()),
        }
    }

    /// Runs `call`, and drops it when the gate closes. It is boxed, because openraft's futures are large and deeply
    /// nested, and would be part of every caller's.
    pub(crate) fn run<'a, T: 'a>(
        &'a self,
        call: impl Future<Output = T> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Closing>> {
        Box::pin(async move {
            let _token = self.calls.token();
            tokio::select! {
                biased;
                () = self.closing.cancelled() => Err(Closing),
                value = call => Ok(value),
            }
        })
    }

    /// Like [`Self::run`] for a call that can fail. Both kinds of error become text.
    pub(crate) fn call<'a, T: 'a, E: ToString + 'a>(
        &'a self,
        call: impl Future<Output = Result<T, E>> + Send + 'a,
    ) -> impl Future<Output = Result<T, String>> + Send + 'a {
        self.run(call).map(|result| {
            let result = result.map_err(|closing| closing.to_string())?;
            result.map_err(describe)
        })
    }

    /// Ends `stream` when the gate closes.
    pub(crate) fn cut<S: Stream>(&self, stream: S) -> impl Stream<Item = S::Item> + use<S> {
        stream.take_until(self.closing.clone().cancelled_owned())
    }

    /// Like [`Self::cut`], and [`Self::close`] waits until the stream is dropped, so its last item has been handled.
    pub(crate) fn track<S: Stream>(&self, stream: S) -> impl Stream<Item = S::Item> + use<S> {
        let token = self.calls.token();
        self.cut(stream).inspect(move |_| {
            let _held = &token;
        })
    }

    /// Rejects new calls, and waits for the current ones to end.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.calls.close();
        let _ = tokio::time::timeout(DRAIN_DEADLINE, self.calls.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn close_ends_calls_and_streams_and_waits_for_them() {
        let gate = Gate::default();
        assert_eq!(gate.run(async { 1 }).await, Ok(1));
        let mut call = gate.run(std::future::pending::<()>());
        assert!((&mut call).now_or_never().is_none());
        let mut stream = Box::pin(gate.track(futures_util::stream::repeat(7)));
        assert_eq!(stream.next().await, Some(7));

        let mut closed = Box::pin(gate.close());
        assert!((&mut closed).now_or_never().is_none());
        assert_eq!(call.await, Err(Closing));
        assert_eq!(stream.next().await, None);
        assert!((&mut closed).now_or_never().is_none(), "the stream is still held");
        drop(stream);
        assert!(closed.now_or_never().is_some());
        assert_eq!(gate.run(async { 1 }).await, Err(Closing));
    }
}
