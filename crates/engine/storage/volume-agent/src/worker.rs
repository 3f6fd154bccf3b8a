//! Reconciliation of each volume between its object and the data path.
//!
//! The record, the report and the device each have a loop of their own: closing a device can wait for a report, and a
//! record must arrive while the API takes no writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_client::Key;
use engenho_datapath::Device;
use engenho_replica_store::{Label, Store};
use engenho_replication::{Record, Report, SnapshotState};
use engenho_volume_api::{NodeStatus, Volume};
use foundation::task;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::objects::FAILURES_UNTIL_WARNING;
use crate::{Agent, disk, lease, mount, objects, revival, staging, trim};

/// Time for which a snapshot waits for the page cache to be written. It is crash consistent either way.
const FLUSH_MAX: Duration = Duration::from_secs(10);

/// The inputs of one volume's worker.
#[derive(Clone, Default, PartialEq)]
struct View {
    volume: Option<Arc<Volume>>,
    /// Whether the object concerns this node.
    is_own: bool,
    /// Whether the data path has a record.
    is_assigned: bool,
    report: Option<Report>,
    device: Option<Device>,
    is_closing: bool,
}

impl View {
    /// Returns this node's status in the object.
    fn published(&self, agent: &Agent) -> Option<&NodeStatus> {
        self.volume.as_ref()?.status.nodes.get(&agent.options.node)
    }
}

/// Runs a worker for each volume that concerns this node or is known to its data path. Never returns.
pub(crate) async fn dispatch(agent: &Arc<Agent>) {
    let (mut volumes, mut status, mut closing) = (
        agent.volumes.subscribe(),
        agent.status.subscribe(),
        agent.closing.subscribe(),
    );
    let (mut workers, mut tasks) = (BTreeMap::<String, watch::Sender<View>>::new(), JoinSet::new());
    loop {
        let views = views(agent);
        workers.retain(|name, _| views.contains_key(name));
        for (name, view) in views {
            let worker = workers.entry(name).or_insert_with_key(|name| {
                let (sender, views) = watch::channel(view.clone());
                task::critical("volume worker", work(agent.clone(), name.clone(), views)).spawn_in(&mut tasks);
                sender
            });
            if *worker.borrow() != view {
                worker.send_replace(view);
            }
        }
        tokio::select! {
            _ = volumes.changed() => {}
            _ = status.changed() => {}
            _ = closing.changed() => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Returns no views while either side is unknown.
fn views(agent: &Agent) -> BTreeMap<String, View> {
    let (volumes, status) = (agent.volumes.borrow(), agent.status.borrow());
    let (Some(volumes), Some(status)) = (&*volumes, &*status) else {
        return BTreeMap::new();
    };
    let mut names = BTreeSet::new();
    names.extend(volumes.keys().map(|key| &*key.name));
    names.extend(status.volumes.keys().map(String::as_str));
    let view = |name: &str| {
        let volume = volumes.get(&Key::new("", name));
        let local = status.volumes.get(name);
        let view = View {
            volume: volume.cloned(),
            is_own: volume.is_some_and(|volume| volume.concerns(&agent.options.node)),
            is_assigned: local.is_some(),
            report: local.and_then(|local| local.report.clone()).map(disk::explain),
            device: local.and_then(|local| local.device.clone()),
            is_closing: agent.closing.borrow().contains(name),
        };
        (view.is_own || view.is_assigned).then(|| (name.to_owned(), view))
    };
    names.into_iter().filter_map(view).collect()
}

/// Runs until the sender of `views` is dropped.
async fn work(agent: Arc<Agent>, name: String, mut views: watch::Receiver<View>) {
    let (agent, name, assigned) = (&*agent, &*name, &tokio::sync::Mutex::new(None));
    let record = |view| async move { pass_record(agent, name, view, &mut *assigned.lock().await).await };
    let records = Box::pin(reconcile(name, views.clone(), record));
    let reports = Box::pin(reconcile(name, views.clone(), |view| pass_report(agent, name, view)));
    let devices = Box::pin(reconcile(name, views.clone(), |view| tend_device(agent, name, view)));
    let labels = Box::pin(reconcile(name, views.clone(), |view| label(agent, view)));
    tokio::select! {
        () = Box::pin(revival::run(agent, name)) => {}
        () = Box::pin(lease::run(agent, name)) => {}
        () = Box::pin(trim::run(agent, name)) => {}
        () = labels => {}
        () = records => {}
        () = reports => {}
        () = devices => {}
        () = async { while views.changed().await.is_ok() {} } => {}
    }
}

/// Runs `step` after each change, and again after a failure.
async fn reconcile<F: Future<Output = Result<()>>>(
    volume: &str,
    mut views: watch::Receiver<View>,
    step: impl Fn(View) -> F,
) {
    let mut retry = objects::RETRY;
    loop {
        let view = views.borrow_and_update().clone();
        let delay = match step(view).await.map_err(|error| format!("{error:#}")) {
            Ok(()) => {
                retry.reset();
                Duration::MAX
            }
            Err(error) => {
                match retry.failures() {
                    FAILURES_UNTIL_WARNING => tracing::warn!(volume, error, "failed to reconcile volume; retrying"),
                    _ => tracing::debug!(volume, error, "failed to reconcile volume; retrying"),
                }
                retry.next_delay()
            }
        };
        if let Ok(Err(_)) = tokio::time::timeout(delay, views.changed()).await {
            return;
        }
    }
}

/// Passes a new record on, also one that no longer names this node: that fences its device.
async fn pass_record(agent: &Agent, name: &str, view: View, assigned: &mut Option<Record>) -> Result<()> {
    let client = &agent.options.data_path;
    if let Some(record) = view.volume.as_ref().and_then(|volume| volume.spec.record.as_ref())
        && (!view.is_assigned || assigned.as_ref() != Some(record))
    {
        if let Some(device) = view.device.as_ref().filter(|device| !device.failed)
            && needs_flush(&agent.options.node, assigned.as_ref(), record)
        {
            let flushed = tokio::time::timeout(FLUSH_MAX, mount::flush(&device.path)).await;
            if let Err(error) = flushed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::warn!(volume = name, %error, "failed to flush volume; its snapshot may lack unsynced writes");
            }
        }
        client.assign(name, record).await?;
        *assigned = Some(record.clone());
    }
    if !view.is_own {
        let latest = objects::get(agent, name).await?;
        ensure!(
            !latest.is_some_and(|volume| volume.concerns(&agent.options.node)),
            "the informer is behind"
        );
        client.forget(name).await?;
    }
    Ok(())
}

/// Returns whether `record` is the first to ask this primary for one of its snapshots.
fn needs_flush(node: &str, before: Option<&Record>, record: &Record) -> bool {
    let is_new = |id| before.is_none_or(|before| !before.snapshots.contains_key(id));
    let mut snapshots = record.snapshots.iter();
    record.is_primary(node) && snapshots.any(|(id, snapshot)| snapshot.state == SnapshotState::Pending && is_new(id))
}

async fn pass_report(agent: &Agent, name: &str, view: View) -> Result<()> {
    if view.is_own && view.report.is_some() && view.published(agent).is_none_or(|own| own.report != view.report) {
        objects::update(agent, name, &|_, own| {
            own.report.clone_from(&view.report);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Stores the claim's name beside the replica, which may outlive the cluster.
async fn label(agent: &Agent, view: View) -> Result<()> {
    let Some(volume) = view.volume else { return Ok(()) };
    let claim = volume.spec.claim.clone().unwrap_or_default();
    let label = Label {
        namespace: claim.namespace,
        claim: claim.name,
        persistent_volume: volume.spec.persistent_volume.clone(),
    };
    let store = Store::new(&agent.options.directories.store);
    foundation::sync::try_blocking(move || Ok(store.set_label(volume.name(), &label)?), Into::into).await
}

/// Takes the pods off a failed device, closes an unstaged one, and corrects `inUse` after a reboot or a restore.
async fn tend_device(agent: &Agent, name: &str, view: View) -> Result<()> {
    let is_in_use = view.published(agent).is_some_and(|own| own.in_use);
    let is_failed = |device: &Device| device.failed;
    if !view.is_closing && !view.device.as_ref().is_some_and(is_failed) && is_in_use == view.device.is_some() {
        return Ok(());
    }
    let _lock = agent.locks.lock(name.to_owned()).await;
    if let Some(device) = agent.device(name).await?.filter(is_failed) {
        staging::discard(agent, name, &device).await?;
    }
    if agent.closing.borrow().contains(name) {
        staging::close(agent, name).await?;
    }
    if view.is_own {
        staging::report_use(agent, name).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_flushes_once_for_each_pending_snapshot() {
        let plain = Record {
            primary: Some("a".into()),
            ..Record::default()
        };
        let mut asking = plain.clone();
        asking.snapshots.entry("s".into()).or_default();
        assert!(needs_flush("a", Some(&plain), &asking) && needs_flush("a", None, &asking));
        assert!(!needs_flush("a", Some(&asking), &asking) && !needs_flush("b", Some(&plain), &asking));
        asking.snapshots.entry("s".into()).or_default().state = SnapshotState::Ready;
        assert!(!needs_flush("a", None, &asking));
    }
}
