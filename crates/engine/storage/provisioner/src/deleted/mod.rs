//! The controller of DeletedClaims: it keeps, brings back and erases the data of deleted claims.
//!
//! A key is the name of a DeletedClaim, which is also that of its Volume or its former local-path PersistentVolume.

pub(crate) mod admission;
mod countdown;
pub(crate) mod keep;
pub(crate) mod plan;
mod snapshots;
mod undelete;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{Cache, ControlError, Key, Reconciler, Requeue, Watches, times};
use engenho_volume_api::{DeletedClaim, Volume, handle_of};
use engenho_volumes::storage::{annotate, annotation, is_terminating, remove_annotation, volume_phase};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use parking_lot::Mutex;

use self::countdown::{Countdowns, Period};
use self::keep::{MARK, directory_of, policy};
use crate::cached::{Cached, CachedVolume};
use crate::cluster::{Cluster, named, persistent_volumes_of, set_finalizer};
use crate::liveness::Presence;

/// Longest interval between two looks at the expiry, since the wall clock can jump.
const RESYNC: Duration = Duration::from_secs(600);
/// Interval between checks whether the cluster's incarnation is known.
const INCARNATION_RETRY: Duration = Duration::from_millis(500);
/// Time for which replaced data does not give way, unless it expires earlier.
const PROTECTION_MS: u64 = 24 * 3600 * 1000;
const UNREACHABLE: &str = "no node that has the data is up";

type Deleted = Cached<DeletedClaim>;

pub(crate) struct DeletedClaims {
    cluster: Arc<Cluster>,
    /// The deleted local-path PersistentVolumes that have no DeletedClaim yet. One that a change of leader loses here
    /// becomes an orphan.
    released: Mutex<BTreeMap<String, Arc<PersistentVolume>>>,
    expiries: Countdowns,
    protections: Countdowns,
}

fn expires_ms(deleted: &Deleted) -> u64 {
    times::parse(&deleted.spec.expires).unwrap_or(u64::MAX)
}

fn all_keys(cache: &Cache) -> Vec<Key> {
    Vec::from_iter(cache.all::<Deleted>().iter().map(|deleted| named(deleted.name())))
}

/// Writes the state and the message, unless they are stored.
async fn report(cluster: &Cluster, deleted: &Deleted, state: &str, message: &str) -> Result<Deleted, ControlError> {
    let mut next = deleted.clone();
    next.status.state = state.to_owned();
    next.status.message = message.to_owned();
    if next == *deleted {
        return Ok(next);
    }
    cluster.objects.replace_status(&next).await
}

/// Deletes a DeletedClaim, and leaves its data as it is.
async fn forget(cluster: &Cluster, deleted: &Deleted) -> Result<Requeue, ControlError> {
    let mut next = deleted.clone();
    set_finalizer(&mut next.metadata, false);
    if next != *deleted {
        next = cluster.objects.replace(&next).await?;
    }
    if !is_terminating(&deleted.metadata) {
        cluster.delete(&next).await?;
    }
    Ok(Requeue::OnChange)
}

impl DeletedClaims {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            released: Mutex::default(),
            expiries: Countdowns::default(),
            protections: Countdowns::default(),
        }
    }

    fn left(&self, countdowns: &Countdowns, deleted: &Deleted, end_ms: u64) -> Duration {
        let start_ms = deleted.spec.deleted_ms;
        countdowns.left(
            deleted.name(),
            Period { start_ms, end_ms },
            self.cluster.context.now_unix_ms(),
        )
    }

    fn until_expiry(&self, deleted: &Deleted) -> Duration {
        self.left(&self.expiries, deleted, expires_ms(deleted))
    }

    /// Takes charge of the directory of a deleted PersistentVolume, which its node has left in place.
    async fn take_directory(&self, name: &str) -> Result<(), ControlError> {
        let cluster = &*self.cluster;
        let Some(volume) = self.released.lock().get(name).cloned() else {
            return Ok(());
        };
        if cluster.keeps_claims() {
            keep::keep(cluster, &volume, keep::period_ms(cluster, &volume)).await?;
        }
        self.released.lock().remove(name);
        Ok(())
    }

    /// Updates a Volume's mark and its kept snapshots. Returns whether that was needed.
    async fn tend_volume(&self, name: &str) -> Result<bool, ControlError> {
        let cluster = &*self.cluster;
        let Some(stored) = cluster.volume(name) else {
            return Ok(false);
        };
        // In this order, because the DeletedClaim is created before the PersistentVolume goes.
        let bound = persistent_volumes_of(&cluster.cache, name);
        let has_deleted_claim = cluster.deleted_claim(name).is_some();
        let mut next = (*stored).clone();
        if has_deleted_claim && bound.is_empty() {
            annotate(&mut next.metadata, Volume::KEPT_ANNOTATION, "true");
        } else {
            remove_annotation(&mut next.metadata, Volume::KEPT_ANNOTATION);
        }
        let is_or_will_be_kept = has_deleted_claim || bound.iter().any(|bound| snapshots::will_be_kept(cluster, bound));
        if is_terminating(&next.metadata) || !is_or_will_be_kept {
            snapshots::release(cluster, &mut next)?;
        }
        if next == *stored {
            return Ok(false);
        }
        cluster.objects.replace(&next).await.map(|_| true)
    }

    /// Returns the PersistentVolumes that refer to the data.
    fn users_of(&self, deleted: &Deleted) -> Vec<Arc<PersistentVolume>> {
        let cache = &self.cluster.cache;
        match deleted.spec.path {
            Some(_) => Vec::from_iter(cache.get::<PersistentVolume>(&named(deleted.name()))),
            None => persistent_volumes_of(cache, deleted.name()),
        }
    }

    /// Returns the reason that the data cannot be kept until it expires.
    fn reason_to_yield(&self, deleted: &Deleted) -> Option<String> {
        let cluster = &*self.cluster;
        let nodes = &deleted.spec.nodes;
        if !nodes.is_empty() && nodes.iter().all(|node| cluster.liveness.of(node) == Presence::Gone) {
            return Some("its nodes have left the cluster".to_owned());
        }
        self.shortage(deleted).filter(|_| !deleted.spec.protected)
    }

    /// Returns the reason that the data's space is needed.
    fn shortage(&self, deleted: &Deleted) -> Option<String> {
        let cluster = &*self.cluster;
        let nodes = &deleted.spec.nodes;
        let is_short = |node: &&String| deleted.status.nodes.get(*node).is_some_and(|copy| copy.must_yield);
        if let Some(node) = nodes.iter().find(is_short) {
            return Some(format!("the disk of node {node} needs the space"));
        }
        let all = cluster.cache.all::<Deleted>();
        let volumes = cluster.cache.all::<CachedVolume>();
        let all = Vec::from_iter(all.iter().map(|deleted| &deleted.0));
        let volumes = Vec::from_iter(volumes.iter().map(|volume| &volume.0));
        let offers = cluster.storage_nodes("");
        // The countdown does not follow a clock that jumps forward.
        let left_ms = u64::try_from(self.until_expiry(deleted).as_millis()).unwrap_or(u64::MAX);
        let now_ms = expires_ms(deleted).saturating_sub(left_ms);
        let is_needed = |node: &&String| {
            let offer = offers.get(*node).filter(|offer| offer.is_usable());
            offer.is_some_and(|offer| {
                plan::in_the_way(node, offer.storage.capacity_bytes, &volumes, &all, now_ms).contains(&deleted.name())
            })
        };
        let node = nodes.iter().find(is_needed)?;
        Some(format!("the claims on node {node} need the space"))
    }

    async fn erase(&self, deleted: &Deleted) -> Result<Requeue, ControlError> {
        let cluster = &*self.cluster;
        let mut waiting = Vec::new();
        if deleted.spec.path.is_some() {
            for node in &deleted.spec.nodes {
                let copy = deleted.status.nodes.get(node).cloned().unwrap_or_default();
                if !copy.is_absent && cluster.liveness.of(node) != Presence::Gone {
                    let problem = copy.problem.map(|problem| format!(": {problem}"));
                    waiting.push(format!("node {node}{}", problem.unwrap_or_default()));
                }
            }
        } else if let Some(volume) = cluster.volume(deleted.name()) {
            if !is_terminating(&volume.metadata) {
                return cluster.delete(&*volume).await.map(|()| Requeue::OnChange);
            }
            let record = volume.spec.record.clone().unwrap_or_default();
            let has_unwanted = record
                .snapshots
                .keys()
                .any(|id| !volume.spec.snapshots.contains_key(id));
            if !record.replicas.is_empty() || has_unwanted {
                waiting.extend(record.nodes.keys().map(|node| format!("node {node}")));
            }
        }
        if waiting.is_empty() {
            return forget(cluster, deleted).await;
        }
        let message = format!("waiting for {}", waiting.join(", "));
        report(cluster, deleted, DeletedClaim::ERASING, &message).await?;
        Ok(Requeue::OnChange)
    }

    async fn sync(&self, deleted: &Deleted, incarnation: &str) -> Result<Requeue, ControlError> {
        let cluster = &*self.cluster;
        let title = deleted.title();
        let users = self.users_of(deleted);
        if users.iter().any(|user| is_terminating(&user.metadata)) {
            return Ok(Requeue::OnChange);
        }
        // It was brought back, or adopted.
        if users.iter().any(|user| !undelete::is_unfinished(user)) {
            return forget(cluster, deleted).await;
        }
        if let Some(user) = users.first() {
            return Box::pin(undelete::proceed(cluster, deleted, Some(&**user))).await;
        }
        // The data may have been brought back, and used, after the cluster's snapshot was taken.
        if deleted.spec.incarnation != incarnation && !deleted.is_erasing() {
            let message = format!(
                "The cluster was restored or recovered, so the data of {title} no longer expires; see `engenho volume list`"
            );
            cluster.event(deleted, Warning, "VolumeOrphaned", message);
            return forget(cluster, deleted).await;
        }
        if deleted.is_erasing() {
            return self.erase(deleted).await;
        }
        let mut is_gone = deleted.status.nodes.values().any(|copy| copy.is_absent);
        if deleted.spec.path.is_none() {
            let volume = cluster.volume(deleted.name());
            let volume = volume.filter(|volume| !is_terminating(&volume.metadata));
            is_gone = volume.is_none();
            let nodes = volume.map(|volume| BTreeSet::from_iter(volume.replica_nodes().into_iter().map(str::to_owned)));
            if let Some(nodes) = nodes.filter(|nodes| *nodes != deleted.spec.nodes) {
                let mut next = deleted.clone();
                next.spec.nodes = nodes;
                return cluster.objects.replace(&next).await.map(|_| Requeue::OnChange);
            }
        }
        let protected_ms = deleted.spec.deleted_ms.saturating_add(PROTECTION_MS);
        if deleted.spec.protected && self.left(&self.protections, deleted, protected_ms).is_zero() {
            let mut next = deleted.clone();
            next.spec.protected = false;
            return cluster.objects.replace(&next).await.map(|_| Requeue::OnChange);
        }
        let left = self.until_expiry(deleted);
        let end = if is_terminating(&deleted.metadata) {
            Some((Normal, "an administrator has asked for that".to_owned()))
        } else if is_gone {
            Some((Normal, "its volume no longer exists".to_owned()))
        } else if left.is_zero() && deleted.spec.restore.is_none() {
            Some((Normal, "its period has ended".to_owned()))
        } else {
            self.reason_to_yield(deleted).map(|reason| (Warning, reason))
        };
        if let Some((kind, reason)) = end {
            report(cluster, deleted, DeletedClaim::ERASING, &reason).await?;
            let message = format!("Giving up the data of the deleted claim {title}, because {reason}");
            cluster.event(deleted, kind, "VolumeErased", message);
            return Ok(Requeue::OnChange);
        }
        if deleted.spec.restore.is_some() {
            return Box::pin(undelete::proceed(cluster, deleted, None)).await;
        }
        let nodes = &deleted.spec.nodes;
        let former = &deleted.status.message;
        let is_warned = former.starts_with(DeletedClaim::IN_THE_WAY);
        let shortage = deleted.spec.protected.then(|| self.shortage(deleted)).flatten();
        if !nodes.is_empty() && nodes.iter().all(|node| cluster.liveness.of(node) != Presence::Up) {
            report(cluster, deleted, DeletedClaim::KEPT, UNREACHABLE).await?;
        } else if deleted.status.state != DeletedClaim::KEPT || is_warned || ["", UNREACHABLE].contains(&&**former) {
            // The message of a refusal stays.
            let message = shortage.map(|reason| format!("{} {reason}", DeletedClaim::IN_THE_WAY));
            report(
                cluster,
                deleted,
                DeletedClaim::KEPT,
                message.as_deref().unwrap_or_default(),
            )
            .await?;
            if let Some(message) = message.filter(|_| !is_warned) {
                let message = format!(
                    "The former data of {title} is {message}; `engenho volume erase {}` frees it",
                    deleted.name()
                );
                cluster.event(deleted, Warning, "VolumeProtected", message);
            }
        }
        Ok(Requeue::After(left.min(RESYNC)))
    }
}

impl Reconciler for DeletedClaims {
    const NAME: &'static str = "deleted-claims";
    /// One, so that two entries do not give way for the same space.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Deleted>();
        let cluster = self.cluster.clone();
        on.watches::<PersistentVolumeClaim>(move |change, _| {
            if let (Some(claim), None) = (&change.before, &change.after) {
                cluster.recent.add(claim);
            }
            Vec::new()
        });
        let this = self.clone();
        on.watches::<PersistentVolume>(move |change, _| {
            if let (Some(volume), None) = (&change.before, &change.after)
                && directory_of(volume).is_some()
                && annotation(&volume.metadata, MARK).is_some()
                && (volume_phase(volume), policy(volume)) == ("Released", "Delete")
            {
                this.released.lock().insert(change.key.name.to_string(), volume.clone());
            }
            let name = |volume: &Arc<PersistentVolume>| named(handle_of(volume).unwrap_or(&change.key.name));
            Vec::from_iter(change.states().map(name))
        });
        on.watches::<CachedVolume>(|change, cache| {
            let size = |volume: &Option<Arc<CachedVolume>>| {
                volume
                    .as_ref()
                    .map(|volume| (volume.spec.size_bytes, volume.replica_nodes().join(",")))
            };
            let mut keys = vec![change.key.clone()];
            if size(&change.before) != size(&change.after) {
                keys.extend(all_keys(cache));
            }
            keys
        });
        self.cluster.watch_nodes(on, all_keys);
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cluster = &*self.cluster;
        cluster.cache.check_readable::<CachedVolume>(key)?;
        cluster.cache.check_readable::<PersistentVolume>(key)?;
        let Some(incarnation) = cluster.incarnation() else {
            return Ok(Requeue::After(INCARNATION_RETRY));
        };
        Box::pin(self.take_directory(&key.name)).await?;
        if Box::pin(self.tend_volume(&key.name)).await? {
            return Ok(Requeue::OnChange);
        }
        match cluster.deleted_claim(&key.name) {
            Some(deleted) => Box::pin(self.sync(&deleted, &incarnation)).await,
            None => {
                self.expiries.forget(&key.name);
                self.protections.forget(&key.name);
                Ok(Requeue::OnChange)
            }
        }
    }
}
