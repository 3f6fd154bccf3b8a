//! Polling for a condition, with a deadline.

use std::time::Duration;

use foundation::Wait;

/// Calls `ask` every 50 ms until it returns `Ok`. Fails with the error of the first attempt that began after the
/// deadline, so a stalled machine alone does not fail it.
pub async fn eventually<T>(
    what: &str,
    deadline: Duration,
    ask: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    eventually_every(what, deadline, Duration::from_millis(50), ask).await
}

/// Like [`eventually`], with another interval.
pub async fn eventually_every<T>(
    what: &str,
    deadline: Duration,
    interval: Duration,
    ask: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    Ok(Wait::new(what, deadline).every(interval).until(ask).await?)
}
