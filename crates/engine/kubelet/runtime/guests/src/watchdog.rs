//! Ends a program at its wall-clock limit or on a stop signal, whatever it is doing.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use foundation::task::Thread;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

const STACK_BYTES: usize = 16 << 20;

pub(crate) fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(16)
        .thread_name("engenho-guest")
        .build()
}

/// Waits for a stop signal, and returns a shell's exit code for it. PID 1 ignores signals that have no handler.
pub(crate) async fn stopped() -> Result<i32> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        _ = terminate.recv() => Ok(143),
        _ = interrupt.recv() => Ok(130),
    }
}

/// Fails if `work` takes longer than `limit`.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => bail!("the wall-clock limit of {limit:?} is exceeded"),
    }
}

/// Runs a program on another thread, which may still run when this returns.
pub(crate) fn watch(limit: Option<Duration>, program: impl FnOnce() -> Result<i32> + Send + 'static) -> Result<i32> {
    let (result, ended) = tokio::sync::oneshot::channel();
    Thread::isolated("guest program")
        .stack_size(STACK_BYTES)
        .spawn(move || result.send(program()))?;
    runtime()?.block_on(within(limit.unwrap_or(Duration::MAX), async {
        tokio::select! {
            code = stopped() => code,
            ended = ended => ended.context("the engine panicked")?,
        }
    }))
}
