//! Polling for a condition, with a deadline.

use std::time::{Duration, Instant};

use anyhow::bail;

/// Calls `ask` every 50 ms until it returns `Ok`. After the deadline, fails with the last error.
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
    mut ask: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(reason) if started.elapsed() >= deadline => {
                bail!(
                    "{what}: not within {:.1} s; last error: {reason:#}",
                    deadline.as_secs_f64()
                )
            }
            Err(_) => tokio::time::sleep(interval).await,
        }
    }
}
