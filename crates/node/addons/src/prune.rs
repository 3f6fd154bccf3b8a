//! The prune queue's worker on the leader. It is the only code that deletes objects of add-ons, and follows the rules
//! in [`plan`](crate::plan).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use engenho_apimachinery::time;
use engenho_client::{Api, Client, Kind};
use k8s_openapi::api::core::v1::{Event, Secret};
use serde_json::{Value, json};

use crate::objects::{self, FIELD_MANAGER};
use crate::operators::{Operators, is_definition};
use crate::plan::{Entry, PRUNE, Pending, SHORT_WAIT_S, Wanted, holds_data};
use crate::secret::PruneQueue;

/// Interval at which waiting objects are read again, to notice that one was annotated or deleted.
const RECHECK_S: u64 = 30;
/// The obstacle of a terminating object that stays in the queue, so that its operator is kept.
const FINALIZING: &str = "it is terminating, and waits for its operator to remove finalizers";
/// Maximum number of Events of one sweep.
const EVENTS_MAX: usize = 50;

/// The time on the wall clock, and on a monotonic clock.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub unix_s: u64,
    pub uptime_s: u64,
}

/// The state of one leader term.
#[derive(Default)]
pub(crate) struct Pruner {
    /// The uptime since which each object has waited without an obstacle, by UID.
    watched_since_s: BTreeMap<String, u64>,
}

impl Pruner {
    /// Cancels, announces and carries out deletions. Returns the time until the next sweep, if an object still waits.
    pub(crate) async fn sweep(
        &mut self,
        client: &Client,
        secrets: &Api<Secret>,
        queue: &mut PruneQueue,
        wanted: &Wanted,
        now: Now,
    ) -> Result<Option<Duration>> {
        if queue.pending.is_empty() {
            self.watched_since_s.clear();
            return Ok(None);
        }
        let (surveyed, operators) = survey(client, &queue.pending, wanted).await?;
        let (mut waiting, mut announced, mut watched, mut next_s) =
            (Vec::new(), Vec::new(), BTreeMap::new(), RECHECK_S);
        for (before, found) in surveyed {
            let (mut pending, entry, file) = (before.clone(), &before.entry, &before.file);
            let since_s = self.watched_since_s.get(&entry.uid).copied().unwrap_or(now.uptime_s);
            let watched_s = now.uptime_s.saturating_sub(since_s);
            pending.obstacle = wanted.obstacle(entry);
            let is_due = match found {
                Found::Live { holds_data } => pending.advance(holds_data, now.unix_s, watched_s),
                Found::Terminating if operators.has_operator(entry) => {
                    pending.obstacle = Some(FINALIZING.to_owned());
                    false
                }
                Found::Terminating => continue,
                Found::Unreadable(error) => {
                    pending.obstacle = Some(format!("failed to read it: {error}"));
                    false
                }
            };
            if pending.obstacle.is_none() {
                watched.insert(entry.uid.clone(), since_s);
            }
            if is_due {
                pending.obstacle = operators.obstacle(before);
            }
            if is_due && pending.obstacle.is_none() {
                // The survey of a long queue takes a while, and the annotation may have been set since.
                match delete_unless_kept(client, entry).await {
                    Ok(is_deleted) => {
                        tracing::info!(file, object = %entry, is_deleted, "add-on object pruned");
                        continue;
                    }
                    Err(error) => pending.obstacle = Some(format!("failed to delete it: {error}")),
                }
            }
            match (&pending.obstacle, pending.holds_data) {
                (None, false) => next_s = next_s.min(SHORT_WAIT_S.saturating_sub(watched_s)),
                (None, true) if pending != *before && announced.len() < EVENTS_MAX => announced.push(pending.clone()),
                _ => {}
            }
            waiting.push(pending);
        }
        self.watched_since_s = watched;
        queue.save(secrets, waiting).await?;
        for pending in announced {
            if let Err(error) = record_event(client, &pending, now).await {
                tracing::warn!(object = %pending.entry, %error, "failed to record an Event");
            }
        }
        Ok((!queue.pending.is_empty()).then_some(Duration::from_secs(next_s)))
    }
}

/// The state of a waiting object in the API.
enum Found {
    Live { holds_data: bool },
    Terminating,
    Unreadable(anyhow::Error),
}

/// Reads the waiting objects. Leaves out those that are gone, and those whose pruning was cancelled.
async fn survey<'a>(
    client: &Client,
    queue: &'a [Pending],
    wanted: &Wanted,
) -> Result<(Vec<(&'a Pending, Found)>, Operators)> {
    let claim_owners = objects::claim_owners(client).await?;
    let (mut surveyed, mut operators) = (Vec::new(), Operators::default());
    for pending in queue {
        let (entry, file) = (&pending.entry, &pending.file);
        if wanted.has(entry) {
            tracing::info!(file, object = %entry, "pruning cancelled: the object is in an add-on file again");
            continue;
        }
        let live = match objects::get(client, entry).await {
            Ok(None) => continue,
            Ok(Some(live)) if is_kept(&live) => {
                tracing::info!(file, object = %entry, "pruning cancelled: the object is annotated with {PRUNE}=false");
                continue;
            }
            Ok(Some(live)) => live,
            Err(error) => {
                operators.add_finalizing(entry);
                surveyed.push((pending, Found::Unreadable(error)));
                continue;
            }
        };
        let has_finalizers = match is_definition(entry) {
            true => objects::has_finalized_resources(client, &live).await.unwrap_or(true),
            false => objects::has_finalizers(&live),
        };
        if has_finalizers {
            operators.add_finalizing(entry);
        }
        if live["metadata"]["deletionTimestamp"].is_null() {
            operators.add(pending, &live);
            let holds_data = holds_data(&entry.resource, &live, &claim_owners, FIELD_MANAGER);
            surveyed.push((pending, Found::Live { holds_data }));
        } else {
            operators.add_terminating(pending);
            surveyed.push((pending, Found::Terminating));
        }
    }
    Ok((surveyed, operators))
}

fn is_kept(live: &Value) -> bool {
    live["metadata"]["annotations"][PRUNE] == "false"
}

/// Returns whether the object was deleted.
async fn delete_unless_kept(client: &Client, entry: &Entry) -> Result<bool> {
    match objects::get(client, entry).await? {
        Some(live) if !is_kept(&live) => objects::delete(client, entry).await,
        _ => Ok(false),
    }
}

async fn record_event(client: &Client, pending: &Pending, now: Now) -> Result<()> {
    let (entry, time) = (&pending.entry, time::seconds(now.unix_s * 1000));
    let event = json!({
        "metadata": {"generateName": "addon-prune-"},
        "involvedObject": {
            "apiVersion": entry.resource.api_version, "kind": entry.resource.kind,
            "namespace": entry.namespace, "name": entry.name, "uid": entry.uid,
        },
        "type": "Warning", "reason": "PruneRefused", "message": pending.announcement().map(|finding| finding.to_string()),
        "source": {"component": FIELD_MANAGER}, "firstTimestamp": time, "lastTimestamp": time, "count": 1,
    });
    let events = client.namespaced(entry.namespace.as_deref().unwrap_or("default"));
    events
        .create(&Event::from_exact_json(event.to_string().as_bytes())?)
        .await?;
    Ok(())
}
