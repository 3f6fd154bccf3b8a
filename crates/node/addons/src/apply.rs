//! Add-on reconciler of the leader: applies changed add-ons with server-side apply, and queues the objects that are no
//! longer in any file for [pruning](crate::prune).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use engenho_client::{Api, Client};
use k8s_openapi::api::core::v1::Secret;

use crate::manifest;
use crate::objects::{self, Discovered};
use crate::plan::{Entry, Pending, Wanted};
use crate::prune::{Now, Pruner};
use crate::secret::{self, Addon, Stored};

/// Reconciles all add-ons, and returns the time after which pruning needs another reconcile. The error of an individual
/// add-on is recorded in its Secret.
pub(crate) async fn reconcile(
    client: &Client,
    secrets: &Api<Secret>,
    pruner: &mut Pruner,
    now: impl Fn() -> Now,
) -> Result<Option<Duration>> {
    let Stored { addons, mut queue } = secret::list(secrets).await?;
    let (mut wanted, mut shrunk, mut recorded) = (Wanted::default(), Vec::new(), Ok(()));
    for (name, addon) in &addons {
        // A damaged inventory is rebuilt by applying the file again.
        let old = addon.inventory();
        if let (true, Ok(old)) = (addon.is_applied(), &old) {
            old.iter().for_each(|entry| wanted.add(name, entry));
            continue;
        }
        let (mut inventory, error) = apply_all(client, name, addon, &mut wanted).await;
        let uids: BTreeSet<&String> = inventory.iter().map(|entry| &entry.uid).collect();
        let mut dropped = old.unwrap_or_default();
        dropped.retain(|entry| !uids.contains(&entry.uid));
        if error.is_some() {
            inventory.append(&mut dropped);
        }
        inventory.iter().for_each(|entry| wanted.add(name, entry));
        if dropped.is_empty() {
            recorded = recorded.and(record(secrets, name, addon, &inventory, error).await);
        } else {
            shrunk.push((name, addon, inventory, dropped));
        }
    }
    for (name, addon, mut inventory, mut dropped) in shrunk {
        // The queue is written first, so that a crash in between loses track of no object.
        let queued: BTreeSet<&String> = queue.pending.iter().map(|pending| &pending.entry.uid).collect();
        dropped.retain(|entry| !wanted.has(entry) && !queued.contains(&entry.uid));
        let added = dropped.iter().rev().map(|entry| Pending::new(name, entry.clone()));
        let pending = queue.pending.iter().cloned().chain(added).collect();
        let error = queue.save(secrets, pending).await.err().map(|error| {
            inventory.append(&mut dropped);
            format!("failed to queue objects for pruning: {error}")
        });
        recorded = recorded.and(record(secrets, name, addon, &inventory, error).await);
    }
    if !queue.pending.is_empty() {
        // Applying can take minutes. A file that has changed since may have brought an object back.
        let versions = |addons: &std::collections::BTreeMap<String, Addon>| {
            Vec::from_iter(addons.values().filter_map(|addon| addon.hash().map(str::to_owned)))
        };
        if versions(&secret::list(secrets).await?.addons) != versions(&addons) {
            return recorded.map(|()| Some(Duration::ZERO));
        }
    }
    let next = pruner.sweep(client, secrets, &mut queue, &wanted, now()).await?;
    recorded.map(|()| next)
}

async fn record(
    secrets: &Api<Secret>,
    file: &str,
    addon: &Addon,
    inventory: &[Entry],
    error: Option<String>,
) -> Result<()> {
    if error.is_none() {
        tracing::info!(
            file,
            objects = inventory.len(),
            removed = addon.is_removed(),
            "add-on reconciled"
        );
    }
    addon.record(secrets, inventory, error).await
}

/// Returns the objects that were applied, and the first error.
async fn apply_all(client: &Client, file: &str, addon: &Addon, wanted: &mut Wanted) -> (Vec<Entry>, Option<String>) {
    let (mut applied, mut first_error, mut discovered) = (Vec::new(), None, Discovered::new());
    if addon.is_removed() {
        return (applied, None);
    }
    let objects = match async { manifest::parse_in_background(addon.content()?).await }.await {
        // A member of an older version stores a file even while it is empty.
        Ok(objects) if objects.is_empty() && addon.inventory().is_ok_and(|old| !old.is_empty()) => {
            return (applied, Some(crate::sync::EMPTY.to_owned()));
        }
        Ok(objects) => objects,
        Err(error) => {
            wanted.unreadable = Some(file.to_owned());
            return (applied, Some(format!("{error:#}")));
        }
    };
    for object in objects {
        match objects::apply(client, &mut discovered, &object).await {
            Ok(entry) => applied.push(entry),
            Err(error) => {
                first_error.get_or_insert_with(|| {
                    format!(
                        "{} {} at line {}: {error}; `kubectl apply --server-side --dry-run=server` shows the full message",
                        object.kind.kind, object.name, object.line
                    )
                });
                wanted.refused.insert((object.kind.kind, object.name), file.to_owned());
            }
        }
    }
    (applied, first_error)
}
