//! The informer of Volumes, the data path's options that follow from them, and writes of this node's status in them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_client::{Api, Error, Watch, WatchEvent};
use engenho_datapath::VolumeOptions;
use engenho_volume_api::{NodeStatus, Volume};
use foundation::Backoff;

use crate::Agent;

/// The context of the error for a Volume that does not exist.
#[derive(Debug)]
pub(crate) struct Missing(String);

impl std::fmt::Display for Missing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "the Volume {} does not exist", self.0)
    }
}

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

/// Keeps the agent's Volumes and their options in the data path current. Never returns.
pub(crate) async fn watch(agent: &Agent) {
    tokio::join!(Box::pin(inform(agent)), Box::pin(pass_options(agent)));
}

fn options_of(volume: &Volume) -> VolumeOptions {
    VolumeOptions {
        allows_layers: volume.allows_layers(),
        // An earlier release would take the device of a backup for a volume's.
        has_file_system: volume.allows_layers() && volume.spec.fs_type.is_some(),
        is_kept: volume.is_kept(),
    }
}

async fn pass_options(agent: &Agent) {
    let (mut volumes, mut status) = (agent.volumes.subscribe(), agent.status.subscribe());
    // With the revision of the record, because a volume that was forgotten in between has lost its options.
    let (mut passed, mut retry) = (BTreeMap::new(), RETRY);
    loop {
        let (own, mut wanted) = (agent.own_volumes(), BTreeMap::new());
        if let Some(status) = &*status.borrow_and_update() {
            wanted.extend(own.iter().filter_map(|volume| {
                let revision = status.volumes.get(volume.name())?.report.as_ref()?.revision;
                Some((volume.name().to_owned(), (revision, options_of(volume))))
            }));
        }
        passed.retain(|name, last| wanted.get(name) == Some(&*last));
        wanted.retain(|name, _| !passed.contains_key(name));
        let mut has_failed = false;
        for (name, (revision, options)) in wanted {
            match agent.options.data_path.configure(&name, options).await {
                Ok(()) => _ = passed.insert(name, (revision, options)),
                Err(error) => {
                    tracing::debug!(volume = name, %error, "failed to pass volume options to the data path");
                    has_failed = true;
                }
            }
        }
        if has_failed {
            tokio::time::sleep(retry.next_delay()).await;
            continue;
        }
        retry.reset();
        tokio::select! {
            _ = volumes.changed() => {}
            _ = status.changed() => {}
        }
    }
}

async fn inform(agent: &Agent) {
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
        // Without a quorum, a volume can still be staged if its status is already right.
        let mut volume = request(api(agent).or_stale().get_opt(name))
            .await?
            .with_context(|| Missing(name.to_owned()))?;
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
