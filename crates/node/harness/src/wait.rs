//! Polling for a condition, with a deadline.

use std::time::Duration;

use anyhow::{Context, ensure};
use foundation::Wait;
use serde_json::Value;
use tokio::time::Instant;

use crate::api::ApiClient;

/// The shortest pause between two attempts of [`eventually`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The longest time that [`eventually`] adds to that pause.
const REST_MAX: Duration = Duration::from_millis(300);

const NODE_READY: Duration = Duration::from_secs(60);

/// Multiplies a deadline by `ENGENHO_TEST_SLOWDOWN`, a whole number that is set on emulated machines.
pub fn scaled(deadline: Duration) -> Duration {
    let factor = std::env::var("ENGENHO_TEST_SLOWDOWN").map_or(Ok(1), |text| text.parse::<u32>());
    deadline.saturating_mul(factor.expect("ENGENHO_TEST_SLOWDOWN must be a whole number"))
}

/// Calls `ask` until it returns `Ok`. Fails with the error of the first attempt that began after the deadline, so a
/// stalled machine alone does not fail it.
///
/// The pause grows with the duration of the last attempt. Many attempts start a process, and would otherwise take the
/// CPU from the members that they wait for.
pub async fn eventually<T>(
    what: &str,
    deadline: Duration,
    mut ask: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut rest = Duration::ZERO;
    eventually_every(what, deadline, POLL_INTERVAL, async || {
        tokio::time::sleep(rest).await;
        let started = Instant::now();
        let answer = ask().await;
        rest = (started.elapsed() * 2).min(REST_MAX);
        answer
    })
    .await
}

/// Like [`eventually`], with a fixed pause. Measurements use this.
pub async fn eventually_every<T>(
    what: &str,
    deadline: Duration,
    interval: Duration,
    ask: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    Ok(Wait::new(what, scaled(deadline)).every(interval).until(ask).await?)
}

/// Waits until a member's Node exists and is Ready. The leader's controller writes it after the member has joined.
pub async fn until_node_is_ready(client: &ApiClient, name: &str) -> anyhow::Result<()> {
    eventually(&format!("the Node {name} is ready"), NODE_READY, async || {
        let node = client.get(&format!("/api/v1/nodes/{name}")).await?.want(200)?.json()?;
        let conditions = node["status"]["conditions"].as_array().context("no conditions")?;
        let is_ready = |one: &Value| one["type"] == "Ready" && one["status"] == "True";
        ensure!(conditions.iter().any(is_ready), "{conditions:?}");
        Ok(())
    })
    .await
}
