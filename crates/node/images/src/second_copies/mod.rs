//! The task that keeps each imported image on two members.
//!
//! A member announces a hash of its inventory through gossip, and fetches another's when that hash changes.

mod plan;
mod removal;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_content::{ContentError, Digest, Images, Inventory, InventoryVersion};
use engenho_member::announce::NodeAnnouncement;
use engenho_peers::Exchange;
use foundation::Backoff;
use revoada_core::{Class, MemberId};
use tokio::sync::watch;

use self::plan::{Fetch, Holder, Plan, Presence};
use crate::{ImageService, others_with_images};

/// Interval between comparisons of the announcements.
const TICK: Duration = Duration::from_secs(1);
/// Time for which the copies of a member that is down still count. It covers a restart.
const AWAY_MS: u64 = 20_000;
/// Delay after a member did not send its inventory, or the store could not be changed.
const RETRY: Duration = Duration::from_secs(10);
/// Time for which an image is declined after a failed copy.
const DECLINE: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));

/// The members that have the images that no registry supplied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImportedImages {
    /// The images.
    pub images: Vec<ImportedImage>,
    /// The members whose images are not known: they run 0.4.0, share no images, or have not answered.
    pub unknown: BTreeSet<MemberId>,
}

/// One of the [`ImportedImages`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImportedImage {
    /// The image ID.
    pub id: String,
    /// Its fully qualified tags and repo digests.
    pub references: BTreeSet<String>,
    /// The platform of its holders, such as `linux/amd64`.
    pub platform: String,
    /// The members that have it, or had it when they went down.
    pub holders: BTreeSet<MemberId>,
}

/// The state that the task shares with the service.
#[derive(Default)]
pub(crate) struct Inventories {
    /// The members with a known inventory, including this one.
    holders: parking_lot::Mutex<BTreeMap<MemberId, Holder>>,
    summary: watch::Sender<ImportedImages>,
}

/// This member's knowledge of another.
#[derive(Default)]
struct Peer {
    /// Its encoded announcement, from which the next three fields come.
    extra: String,
    has_announced: bool,
    platform: Option<String>,
    announced: Option<String>,
    /// Its last inventory, with the hash.
    inventory: Option<(Option<String>, Arc<Inventory>)>,
    /// True while it is alive and announces an inventory, and the last time at which that held.
    is_sharing: bool,
    sharing_ms: u64,
    ask_at_ms: u64,
}

impl Peer {
    fn is_due(&self, now_ms: u64) -> bool {
        let is_current = self.inventory.as_ref().is_some_and(|(hash, _)| *hash == self.announced);
        self.is_sharing && !is_current && self.ask_at_ms <= now_ms
    }
}

/// Returns the hash that a member announces. An empty inventory has none, and need not be fetched.
fn hash(inventory: &Inventory) -> Option<String> {
    let encoded = serde_json::to_vec(inventory).ok()?;
    (*inventory != Inventory::default()).then(|| blake3::hash(&encoded).to_hex()[..16].to_owned())
}

fn summarize(holders: &BTreeMap<MemberId, Holder>, unknown: BTreeSet<MemberId>) -> ImportedImages {
    let mut images = BTreeMap::new();
    for (member, holder) in holders {
        for (id, entry) in &holder.inventory.images {
            let image = images.entry((id, &holder.platform)).or_insert_with(|| ImportedImage {
                id: id.to_string(),
                platform: holder.platform.clone(),
                ..ImportedImage::default()
            });
            image.references.extend(entry.references.iter().cloned());
            image.holders.insert(*member);
        }
    }
    ImportedImages {
        images: images.into_values().collect(),
        unknown,
    }
}

impl ImageService {
    /// Returns the members that have each imported image, as far as this member knows.
    pub fn imported_images(&self) -> ImportedImages {
        self.inventories.summary.borrow().clone()
    }

    /// Subscribes to [`Self::imported_images`].
    pub fn watch_imported_images(&self) -> watch::Receiver<ImportedImages> {
        self.inventories.summary.subscribe()
    }

    pub(crate) fn is_trusted(&self, id: &MemberId) -> bool {
        self.member.membership_view().chain().class(id) == Some(Class::Control)
    }

    /// Carries out this member's part, once the store is open. Never returns.
    pub(crate) async fn keep_second_copies(self: Arc<Self>) {
        loop {
            if let Some(open) = self.opened()
                && let Some(exchange) = &open.exchange
            {
                let (fetches, wanted) = watch::channel(Vec::new());
                let keeper = Keeper {
                    service: &self,
                    images: &open.images,
                    exchange,
                    started_ms: self.member.now_ms(),
                    peers: BTreeMap::new(),
                    own: None,
                };
                tokio::join!(Box::pin(keeper.run(fetches)), self.fetch_all(&open.images, wanted));
            }
            let mut unknown = BTreeSet::from_iter(others_with_images(&self.member));
            unknown.insert(self.member.id());
            self.inventories.publish(BTreeMap::new(), unknown);
            self.member.tick(TICK).await;
        }
    }

    /// Makes the copies that each plan asks for, one at a time.
    async fn fetch_all(&self, images: &Images, mut wanted: watch::Receiver<Vec<Fetch>>) {
        let mut failures: BTreeMap<Digest, u32> = BTreeMap::new();
        while wanted.changed().await.is_ok() {
            let fetches = wanted.borrow_and_update().clone();
            for fetch in fetches {
                let is_credible =
                    fetch.is_trusted || fetch.references.iter().any(|it| images.is_vouched(it, &fetch.id));
                if !is_credible || !wanted.borrow().contains(&fetch) {
                    continue;
                }
                if let Err(error) = self.fetch(images, &fetch).await {
                    let name = fetch.references.first();
                    let error = format!("{error:#}");
                    tracing::warn!(name, error, "failed to make the second copy of an imported image");
                    let count = failures.entry(fetch.id.clone()).or_default();
                    *count = count.saturating_add(1);
                    images.decline(fetch.id, DECLINE.delay(*count));
                } else {
                    failures.remove(&fetch.id);
                }
            }
        }
    }

    async fn fetch(&self, images: &Images, fetch: &Fetch) -> Result<()> {
        let has_room = fetch.bytes == 0 || images.has_room_for(fetch.bytes, self.config.quota_bytes).await?;
        ensure!(has_room, "the disk or the image quota has too little room");
        images
            .make_second_copy(&fetch.id, &fetch.references, fetch.lineage)
            .await?;
        tracing::info!(
            name = fetch.references.first(),
            "keeping a second copy of an imported image"
        );
        Ok(())
    }
}

impl Inventories {
    fn publish(&self, holders: BTreeMap<MemberId, Holder>, unknown: BTreeSet<MemberId>) {
        let summary = summarize(&holders, unknown);
        *self.holders.lock() = holders;
        self.summary.send_if_modified(|known| {
            let is_changed = *known != summary;
            *known = summary;
            is_changed
        });
    }
}

/// The exchange of inventories, and the planning.
struct Keeper<'a> {
    service: &'a ImageService,
    images: &'a Images,
    exchange: &'a Exchange,
    started_ms: u64,
    peers: BTreeMap<MemberId, Peer>,
    /// The inventory that this member has announced.
    own: Option<(InventoryVersion, Arc<Inventory>)>,
}

impl Keeper<'_> {
    async fn run(mut self, fetches: watch::Sender<Vec<Fetch>>) {
        let service = self.service;
        let member = &service.member;
        let mut planned = None;
        loop {
            let own = self.announce();
            self.read_announcements();
            self.fetch_inventories().await;
            let holders = self.holders(own);
            let unknown = BTreeSet::from_iter(self.peers.keys().filter(|id| !holders.contains_key(id)).copied());
            // After a start, the second copy may be on a member that has not been heard from yet.
            let is_early = !unknown.is_empty() && member.now_ms() < self.started_ms + AWAY_MS;
            let inputs = (holders, unknown, is_early);
            if planned.as_ref() != Some(&inputs) {
                let mut plan = plan::plan(member.id(), &inputs.0);
                self.service.inventories.publish(inputs.0.clone(), inputs.1.clone());
                plan.fetch.retain(|_| !is_early);
                fetches.send_replace(std::mem::take(&mut plan.fetch));
                match self.carry_out(plan).await {
                    Ok(()) => planned = Some(inputs),
                    Err(error) => {
                        tracing::warn!(%error, "failed to update the second copies of imported images; retrying");
                        member.tick(RETRY).await;
                    }
                }
            }
            member.tick(TICK).await;
        }
    }

    /// Returns this member's inventory, and announces it if it has changed.
    fn announce(&mut self) -> Arc<Inventory> {
        let version = self.images.inventory_version();
        let known = match self.own.take() {
            Some((before, inventory)) if before == version => Some(inventory),
            Some((_, inventory)) => Some(inventory).filter(|known| **known == self.images.inventory()),
            None => None,
        };
        let inventory = known.unwrap_or_else(|| {
            let inventory = self.images.inventory();
            self.service.announcer.update(|_, extra| {
                extra.image_platform = Some(self.images.platform().to_string());
                extra.image_inventory = hash(&inventory);
            });
            Arc::new(inventory)
        });
        self.own = Some((version, Arc::clone(&inventory)));
        inventory
    }

    fn read_announcements(&mut self) {
        let member = &self.service.member;
        let others = BTreeSet::from_iter(others_with_images(member));
        self.peers.retain(|id, _| others.contains(id));
        let states = member.watch_peer_states().borrow().clone();
        for id in others {
            let peer = self.peers.entry(id).or_default();
            let state = states.get(&id).filter(|state| state.liveness.is_alive());
            if let Some(state) = state.filter(|state| peer.extra != state.announcement.extra) {
                let extra = NodeAnnouncement::of(&state.announcement);
                peer.extra.clone_from(&state.announcement.extra);
                // A member that restarts announces its platform only once its store is open.
                peer.has_announced = extra.image_platform.is_some();
                peer.platform = extra.image_platform.or(peer.platform.take());
                peer.announced = extra.image_inventory;
            }
            peer.is_sharing = state.is_some() && peer.has_announced;
            if peer.is_sharing {
                peer.sharing_ms = member.now_ms();
            }
        }
    }

    async fn fetch_inventories(&mut self) {
        let now_ms = self.service.member.now_ms();
        let mut asked = HashSet::new();
        for (id, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.is_due(now_ms)) {
            if peer.announced.is_none() {
                peer.inventory = Some((None, Arc::default()));
            } else {
                peer.ask_at_ms = now_ms + RETRY.as_millis() as u64;
                asked.insert(*id);
            }
        }
        if asked.is_empty() {
            return;
        }
        for (id, inventory) in self.exchange.inventories(&asked).await {
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.inventory = Some((hash(&inventory), Arc::new(inventory)));
                peer.ask_at_ms = 0;
            }
        }
    }

    fn holders(&self, own: Arc<Inventory>) -> BTreeMap<MemberId, Holder> {
        let me = self.service.member.id();
        let now_ms = self.service.member.now_ms();
        let holder = |id: &MemberId, platform, presence, inventory| Holder {
            platform,
            is_trusted: self.service.is_trusted(id),
            presence,
            inventory,
        };
        let platform = self.images.platform().to_string();
        let mut holders = BTreeMap::from([(me, holder(&me, platform, Presence::Alive, own))]);
        for (id, peer) in &self.peers {
            let presence = if peer.is_sharing {
                Presence::Alive
            } else if now_ms < peer.sharing_ms + AWAY_MS {
                Presence::Away
            } else {
                Presence::Lost
            };
            if let (Some(platform), Some((_, inventory))) = (&peer.platform, &peer.inventory) {
                holders.insert(*id, holder(id, platform.clone(), presence, Arc::clone(inventory)));
            }
        }
        holders
    }

    async fn carry_out(&self, plan: Plan) -> Result<(), ContentError> {
        self.images.keep_second_copies(plan.keep);
        for (id, lineage) in plan.adopt {
            let lineage = lineage.unwrap_or_else(|| RandomState::new().hash_one(&id));
            self.images.set_lineage(id, lineage).await?;
        }
        for (id, lineage) in plan.remove {
            self.images.remove_copy(&id, lineage).await?;
        }
        Ok(())
    }
}
