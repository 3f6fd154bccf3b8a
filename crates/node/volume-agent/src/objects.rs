//! The informer of Volumes, and writes of this node's status in them.

use std::time::Duration;

use anyhow::{Context, Result};
use engenho_client::{Api, Error, Watch, WatchEvent};
use engenho_volume_api::{NodeStatus, Volume};
use foundation::Backoff;

use crate::Agent;

/// Timeout of an API request.
const REQUEST_MAX: Duration = Duration::from_secs(5);
/// Maximum number of attempts on write conflicts.
const TRIES_MAX: u32 = 8;
/// Delays after a failure. They are short, because a volume's I/O may be waiting.
pub(crate) const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Number of consecutive failures at which a step logs a warning.
pub(crate) const FAILURES_UNTIL_WARNING: u32 = 20;

fn api(agent: &Agent) -> Api<Volume> {
    agent.options.client.custom("")
}

/// Awaits an API request with a timeout.
pub(crate) async fn request<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T> {
    let answer = tokio::time::timeout(REQUEST_MAX, Box::pin(request)).await;
    Ok(answer.context("the API server did not answer")??)
}

/// Keeps the agent's Volumes current. Never returns.
pub(crate) async fn watch(agent: &Agent) {
    let mut events = api(agent).watch(Watch::all().paged().uncached().retrying(RETRY));
    let mut failures = 0_u32;
    loop {
        match events.next().await {
            WatchEvent::Failed(error) => {
                failures = failures.saturating_add(1);
                if failures == FAILURES_UNTIL_WARNING {
                    tracing::warn!(%error, "failed to watch Volumes; retrying");
                }
            }
            change => {
                failures = 0;
                agent
                    .volumes
                    .send_modify(|all| _ = change.apply_to(all.get_or_insert_default()));
            }
        }
    }
}

/// Reads the latest version of a Volume, past the informer. One that cannot be decoded is an error, and not absent.
pub(crate) async fn get(agent: &Agent, name: &str) -> Result<Option<Volume>> {
    request(api(agent).get_opt(name)).await
}

/// Changes this node's status in the latest version of a Volume, and returns the result. Writes only a difference.
pub(crate) async fn update(
    agent: &Agent,
    name: &str,
    change: &(dyn Fn(&Volume, &mut NodeStatus) -> Result<()> + Sync),
) -> Result<Volume> {
    let (node, mut tries) = (&agent.options.node, 0);
    let is_conflict = |error: &anyhow::Error| error.downcast_ref().is_some_and(Error::is_conflict);
    loop {
        tries += 1;
        let mut volume = get(agent, name)
            .await?
            .with_context(|| format!("the Volume {name} does not exist"))?;
        let before = volume.status.nodes.get(node).cloned().unwrap_or_default();
        let mut own = before.clone();
        change(&volume, &mut own)?;
        if own == before {
            return Ok(volume);
        }
        volume.status.nodes.insert(node.clone(), own);
        match request(api(agent).replace_status(name, &volume)).await {
            Err(error) if is_conflict(&error) && tries < TRIES_MAX => {}
            written => return written.with_context(|| format!("failed to update the status of the Volume {name}")),
        }
    }
}
