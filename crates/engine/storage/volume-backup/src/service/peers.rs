//! The member's [`Notice`] to the others, and what it learns from theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use engenho_client::Selector;
use engenho_mounts::local_path::{Inventory, VolumeState, is_on};
use engenho_replica_store::Store;
use engenho_volume_agent::Directories;
use engenho_volume_api::local_path::is_shared;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;
use tokio::task::spawn_blocking;

use super::duty::Peer;
use super::{PERIOD, Service};
use crate::api;
use crate::identity::{Expected, Identity};
use crate::notice::{Notice, ORPHANS_MAX, OrderState};
use crate::orphans::{Orphan, image_findings};

/// Orphans appear when a member starts in a restored cluster, so the first searches follow each other closely.
const FIRST_PERIOD: Duration = Duration::from_secs(2);
const FIRST_SEARCHES: u64 = 30;

impl Service {
    pub(super) fn notice(&self) -> Notice {
        let schedule = self.backups.config.schedule.as_ref();
        let interval = schedule.and_then(|schedule| schedule.interval);
        let check_interval = self.backups.config.check_interval;
        let orphans = self.orphans.lock().clone();
        self.with_state(|state| Notice {
            repository: schedule.map(|schedule| state.identity_of(&schedule.repository)),
            orphans,
            verified: state.verified.clone(),
            interval_seconds: interval.map_or(0, |interval| interval.as_secs().max(1)),
            check: schedule
                .and(check_interval)
                .map(|_| state.check.clone().unwrap_or_default()),
            damage: schedule.and(state.damage.clone()),
            damaged: state.damaged.clone(),
            orders: schedule.map(|schedule| OrderState {
                receipt: state.receipt.clone(),
                destination: schedule.has_rounds.then(|| schedule.repository.location.clone()),
                check_interval_ms: check_interval.map(|interval| interval.as_millis() as u64),
                prune_ms: state.needs_prune.then_some(state.next_prune_ms),
            }),
        })
    }

    /// Returns all members that have a Node. This one's entry is current.
    pub(super) async fn peers(&self) -> Result<Vec<Peer>> {
        let nodes = self.node.reader.all::<Node>();
        let nodes = api::call("list the Nodes", nodes.list(&Selector::all())).await?;
        let mut peers = Vec::from_iter(nodes.iter().map(Peer::of).filter(|peer| peer.name != self.node.name));
        peers.push(Peer {
            name: self.node.name.clone(),
            is_ready: true,
            notice: self.notice(),
            records: self.backups.records(),
        });
        Ok(peers)
    }

    /// Returns the IDs of the backups that any member has found damaged.
    pub(super) async fn known_damage(&self) -> Result<Vec<String>> {
        let peers = self.peers().await?;
        Ok(peers.into_iter().flat_map(|peer| peer.notice.damaged).collect())
    }

    /// Stops counting the last backups of this node's volumes that another member has found damaged.
    async fn follow_damage(&self) {
        let last_ids = self.with_state(|state| {
            let records = state.volumes.values().filter_map(|entry| entry.record.last.as_ref());
            Vec::from_iter(records.map(|last| last.id.clone()))
        });
        if !last_ids.is_empty()
            && let Ok(damaged) = self.known_damage().await
            && last_ids.iter().any(|id| damaged.contains(id))
        {
            self.update(|state| state.discount(&damaged, BTreeMap::new())).await;
        }
    }

    /// Returns what the members know of the repository at a location.
    pub(super) async fn expected(&self, location: &str) -> Result<Expected> {
        let peers = self.peers().await?;
        let known = peers
            .iter()
            .filter_map(|peer| Some((peer.name.as_str(), peer.notice.repository.clone()?)));
        Ok(Expected::of(location, &self.node.name, &Vec::from_iter(known)))
    }

    /// Returns whether this member's schedule uses a location.
    pub(super) fn is_scheduled_at(&self, location: &str) -> bool {
        let schedule = self.backups.config.schedule.as_ref();
        schedule.is_some_and(|schedule| schedule.repository.address() == location)
    }

    /// Remembers the repository of the schedule. Returns false for another location.
    pub(super) async fn remember(&self, identity: Identity) -> bool {
        let is_own = self.is_scheduled_at(&identity.location);
        if is_own {
            self.update(|state| state.set_identity(identity)).await;
        }
        is_own
    }

    /// Keeps the list of orphans current. It has a loop of its own, because a network file system can block it.
    pub(super) async fn find_orphans(&self) {
        let mut left_behind = None;
        let mut directories = BTreeMap::new();
        for round in 0.. {
            if left_behind.is_none() {
                left_behind = Box::pin(self.left_behind()).await.ok();
            }
            let inventory = self.node.inventory.clone();
            let paths = self.directories();
            let names = left_behind.clone();
            let search = move || {
                let found = search(&inventory, &paths, &names.unwrap_or_default(), &mut directories);
                (found, directories)
            };
            let found;
            (found, directories) = spawn_blocking(search).await.unwrap_or_default();
            let earlier = std::mem::replace(&mut *self.orphans.lock(), found.clone());
            self.node
                .findings
                .set("orphaned images", image_findings(&found, &earlier));
            self.changed.notify_one();
            if round >= FIRST_SEARCHES {
                Box::pin(self.follow_damage()).await;
            }
            tokio::time::sleep(if round < FIRST_SEARCHES { FIRST_PERIOD } else { PERIOD }).await;
        }
    }

    /// Returns the directories here whose PersistentVolume names another node, as after a rejoin under a new name.
    async fn left_behind(&self) -> Result<BTreeSet<String>> {
        let here = self.directories_held().await?;
        if here.is_empty() {
            return Ok(BTreeSet::new());
        }
        let nodes = self.node.reader.all::<Node>();
        let volumes = self.node.reader.all::<PersistentVolume>();
        let node = Box::new(api::call("read the Node", nodes.get(&self.node.name)).await?);
        let mut volumes = api::call("list the PersistentVolumes", volumes.list(&Selector::all())).await?;
        volumes.retain(|volume| !is_shared(volume) && !is_on(volume, &node));
        volumes.retain(|volume| here.iter().any(|held| held.volume == volume.name_any()));
        Ok(volumes.iter().map(ResourceExt::name_any).collect())
    }
}

/// Returns the most recently changed orphans. `directories` keeps the result of each one's walk. Blocks.
fn search(
    inventory: &Inventory,
    paths: &Directories,
    left_behind: &BTreeSet<String>,
    directories: &mut BTreeMap<String, Option<Orphan>>,
) -> Vec<Orphan> {
    let mut volumes = inventory.list(&[]);
    volumes.retain(|volume| {
        volume.state == VolumeState::Orphaned
            || volume.state == VolumeState::Present && left_behind.contains(&volume.name)
    });
    directories.retain(|name, _| volumes.iter().any(|volume| volume.name == *name));
    for volume in &volumes {
        let known = directories.entry(volume.name.clone());
        known.or_insert_with(|| Orphan::of_directory(volume));
    }
    let mut found = Vec::from_iter(directories.values().flatten().cloned());
    let mut images = Store::new(&paths.store).inventory().unwrap_or_default();
    // The data path has the record of every volume that the cluster has placed here.
    images.retain(|entry| {
        let record = engenho_datapath::stored_record(&paths.state, &entry.volume);
        record.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    });
    found.extend(images.iter().filter_map(Orphan::of_image));
    found.order_by(|a, b| b.changed_ms.cmp(&a.changed_ms));
    found.truncate(ORPHANS_MAX);
    found
}
