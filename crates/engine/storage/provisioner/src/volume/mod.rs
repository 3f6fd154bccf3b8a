//! The volume controller: the only writer of records. It also attaches each volume to the node of its oldest pod.
//!
//! Every write is a compare-and-swap on the object that has the reports, so a decision never rests on an older report.

pub(crate) mod inputs;
mod summary;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::maintenance::SHUT_DOWN;
use engenho_controller_runtime::EventKind::Warning;
use engenho_controller_runtime::{ControlError, Key, Kind, Reconciler, Requeue, Watches};
use engenho_volume_api::{Volume, handle_of};
use engenho_volumes::storage::{annotation, is_terminating, name, volume_name};
use engenho_volumes::users::claims;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use crate::cached::CachedVolume;
use crate::cluster::{
    Cluster, claim_of_volume, claim_reference, named, persistent_volumes_of, set_finalizer, volume_of_claim,
};
use crate::failover::plan::time_to_fence;
use crate::failover::renewals::Renewals;
use crate::liveness::Presence;

/// Longest interval between two reconciles. It bounds the delay of a periodic scrub.
const RESYNC: Duration = Duration::from_secs(3600);
/// Interval at which a volume with an obstacle is planned again, since other volumes may have freed space.
const OBSTACLE_RETRY: Duration = Duration::from_secs(10);
/// Interval between checks whether the cluster's format level has risen.
const LEVEL_RETRY: Duration = Duration::from_secs(30);
/// Interval between checks whether the membership is known.
const MEMBERSHIP_RETRY: Duration = Duration::from_millis(500);

pub(crate) struct Volumes {
    cluster: Arc<Cluster>,
    renewals: Renewals,
}

impl Volumes {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            renewals: Renewals::new(),
        }
    }

    /// Updates the parts of the spec that follow other objects and the reports.
    fn follow(&self, volume: &mut Volume, incarnation: &str) {
        let cluster = &*self.cluster;
        if revoada_core::format::has_base(cluster.context.deps.members.format_level()) {
            volume.allow_layers();
        }
        volume.spec.blank = volume.may_format();
        for bound in persistent_volumes_of(&cluster.cache, volume.name()) {
            volume.spec.provisioning = false;
            if let Some(claim) = claim_of_volume(&cluster.cache, &bound) {
                volume.spec.persistent_volume = name(&bound.metadata).to_owned();
                volume.spec.claim = Some(claim_reference(&claim));
            }
        }
        let is_pending = |claim| {
            cluster
                .claim(&claim)
                .is_some_and(|claim| volume_name(&claim).is_empty())
        };
        volume
            .spec
            .snapshots
            .retain(|_, request| request.clone.clone().is_none_or(is_pending));
        let record = volume.spec.record.as_ref();
        volume
            .spec
            .evict
            .retain(|node| record.is_some_and(|record| record.replicas.contains_key(node)));
        // Pods may have written to it after the cluster's snapshot was taken.
        volume.spec.provisioning &= record.is_none_or(|record| record.incarnation == incarnation);
    }

    /// Returns whether a volume that never had a PersistentVolume, and so no writer, will not get one.
    fn is_abandoned(&self, volume: &Volume) -> bool {
        let spec = &volume.spec;
        let claim = spec.claim.as_ref().and_then(|claim| self.cluster.claim(claim));
        let is_awaited = claim.is_some_and(|claim| ["", &spec.persistent_volume].contains(&volume_name(&claim)));
        spec.provisioning && (!is_awaited || self.cluster.liveness.of(&spec.first_node) == Presence::Gone)
    }

    /// Returns whether a volume is to be deleted and has no replica to flush to. Its node can never release it.
    fn is_given_up(&self, volume: &Volume) -> bool {
        is_terminating(&volume.metadata)
            && volume.status.state == "Unavailable"
            && persistent_volumes_of(&self.cluster.cache, volume.name()).is_empty()
    }

    /// Updates the attached node. Returns the time after which a dead node loses the attachment, if it is waited for.
    fn attach(&self, volume: &mut Volume) -> Option<Duration> {
        let cluster = &*self.cluster;
        let (pods, mut wait) = (cluster.pods_of(volume), None);
        if let Some(node) = volume.spec.attached_node.as_deref()
            && !pods.iter().any(|pod| pod.index_value() == Some(node))
        {
            wait = match volume.status.nodes.get(node) {
                Some(status) if status.in_use && !self.is_given_up(volume) => {
                    time_to_fence(volume, node, |node| cluster.liveness.of(node))
                }
                _ => Some(Duration::ZERO),
            };
            if wait.take_if(|wait| wait.is_zero()).is_some() {
                volume.spec.attached_node = None;
            }
        }
        for pod in pods {
            let node = pod.index_value().unwrap_or_default();
            let refusal = match &volume.spec.attached_node {
                Some(attached) if attached == node => None,
                Some(attached) => Some(format!(
                    "Multi-Attach error for volume {:?}: it is still attached to node {attached}",
                    volume.name()
                )),
                None => self.refusal(volume, node),
            };
            match refusal {
                Some(message) => cluster.event(&*pod, Warning, "FailedAttachVolume", message),
                None => volume.spec.attached_node = Some(node.to_owned()),
            }
        }
        wait
    }

    /// Returns the reason that a detached volume cannot be attached to a node. A pod can bypass the scheduler.
    fn refusal(&self, volume: &Volume, node: &str) -> Option<String> {
        let (spec, offers) = (&volume.spec, self.cluster.storage_nodes(""));
        let reason = match offers.get(node) {
            _ if volume.is_deleted() => "it was deleted",
            _ if crate::revert::is_replaced(volume) => "its claim is being reverted to a snapshot",
            _ if crate::switch::holds(&self.cluster, volume) => "its claim is being moved",
            None => "the node does not support these volumes",
            Some(offer) if matches!(offer.presence, Presence::DiskFaulty(_)) => "the node has a faulty disk",
            Some(offer) if offer.presence != Presence::Up => "the node is down",
            Some(_) if spec.replicas == 1 && node != spec.first_node => "its only replica is on another node",
            Some(offer) if spec.replicas > 1 && !offer.is_within(&spec.allowed_topologies) => {
                "the node is outside its allowed topologies"
            }
            Some(offer) => offer.storage.problem.as_deref()?,
        };
        Some(format!(
            "failed to attach volume {:?} to node {node}: {reason}",
            volume.name()
        ))
    }

    /// Records an Event on a volume's claim, or on the Volume if it has none.
    fn notify(&self, volume: &CachedVolume, (kind, reason, message): summary::Notice) {
        // The copy of a revert is not the claim's volume yet, and the VolumeRevert reports on it.
        let is_own = annotation(&volume.metadata, crate::revert::REPLACES).is_none();
        // That copy gets its replicas one after the other.
        if !is_own && reason == summary::DEGRADED {
            return;
        }
        // After a revert, the claim's former data is no longer its own either.
        let claim = volume.spec.claim.as_ref().filter(|_| is_own && !volume.is_kept());
        match claim.and_then(|claim| self.cluster.claim(claim)) {
            Some(claim) => self.cluster.event(&*claim, kind, reason, message),
            None => self.cluster.event(volume, kind, reason, message),
        }
    }

    async fn sync(&self, stored: &CachedVolume, incarnation: String) -> Result<Requeue, ControlError> {
        let (cluster, mut next) = (&*self.cluster, stored.clone());
        // Such a volume is deleted once its claim or its PersistentVolume is absent.
        if stored.spec.provisioning || is_terminating(&stored.metadata) {
            cluster
                .cache
                .check_readable::<PersistentVolume>(&named(&stored.spec.persistent_volume))?;
            if let Some(claim) = &stored.spec.claim {
                cluster
                    .cache
                    .check_readable::<PersistentVolumeClaim>(&Key::new(&claim.namespace, &claim.name))?;
            }
        }
        self.follow(&mut next, &incarnation);
        if !is_terminating(&stored.metadata) && self.is_abandoned(&next) {
            cluster.delete(stored).await?;
            return Ok(Requeue::OnChange);
        }
        let detach_after = self.attach(&mut next);
        let record = stored.spec.record.clone().unwrap_or_default();
        let reports = stored
            .status
            .nodes
            .iter()
            .filter_map(|(node, status)| Some((node.clone(), status.report.clone()?)));
        let renewal_left_ms = self.renewals.observe(stored);
        let wish = inputs::wish(cluster, &next, &record, renewal_left_ms);
        let mut facts = inputs::facts(cluster, &next, &record, incarnation);
        let mut reports = reports.collect();
        inputs::anticipate_reboots(cluster, &record, &mut reports, &mut facts);
        let plan = engenho_replication::plan(&record, &reports, &wish, &facts);
        next.spec.record = Some(plan.record.clone());
        // A restore of the cluster rewinds an expansion in the spec, but not in the images.
        next.spec.size_bytes = next.spec.size_bytes.max(plan.record.size_bytes);
        // The volume can resume in the same epoch. A decision that waited would then discard the new writes.
        let discarded = next
            .spec
            .decision
            .take()
            .filter(|_| plan.record.decided == record.decided);
        if !is_terminating(&stored.metadata) {
            set_finalizer(&mut next.metadata, true);
        } else if plan.record.is_deleted() {
            set_finalizer(&mut next.metadata, false);
        }
        if next != *stored {
            cluster.objects.replace(&next).await?;
            summary::of_scrub(&record, &plan.record)
                .into_iter()
                .chain(summary::of_snapshot_scrub(&record, &plan.record))
                .chain(discarded.map(|decision| summary::of_discarded_decision(&decision.node)))
                .for_each(|notice| self.notify(&next, notice));
            return Ok(Requeue::OnChange);
        }
        let offers = cluster.storage_nodes("");
        let presence = |node: &str| cluster.liveness.of(node);
        let is_full = |node: &str| {
            offers
                .get(node)
                .is_some_and(|offer| offer.storage.capacity_bytes > 0 && offer.storage.free_bytes == 0)
        };
        next.status = summary::status(stored, &record, plan.obstacle.as_ref(), presence, is_full);
        if next.status != stored.status {
            cluster.objects.set_status(&next).await?;
            if let Some(notice) = summary::of_status(&stored.status, &next.status) {
                self.notify(&next, notice);
            }
        }
        let waits = [
            detach_after,
            (record.fencing.is_some() && renewal_left_ms > 0).then_some(Duration::from_millis(renewal_left_ms)),
            plan.requeue_after_ms.map(Duration::from_millis),
            plan.obstacle.map(|_| OBSTACLE_RETRY),
            (!record.guarded).then_some(LEVEL_RETRY),
        ];
        Ok(Requeue::After(waits.into_iter().flatten().fold(RESYNC, Duration::min)))
    }
}

impl Reconciler for Volumes {
    const NAME: &'static str = "volume-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<CachedVolume>();
        on.watches::<CachedVolume>(|change, cache| {
            let sources = change.states().filter_map(|volume| volume.index_value()).map(named);
            let copies = cache.by_index::<CachedVolume>(&change.key.name);
            sources.chain(copies.iter().map(|copy| named(copy.name()))).collect()
        });
        on.watches::<PersistentVolume>(|change, _| {
            change
                .states()
                .filter_map(|bound| handle_of(bound))
                .map(named)
                .collect()
        });
        on.watches::<PersistentVolumeClaim>(|change, cache| {
            let mut volumes = cache.all::<CachedVolume>();
            volumes.retain(|volume| {
                let clones = volume
                    .spec
                    .snapshots
                    .values()
                    .filter_map(|request| request.clone.as_ref());
                clones
                    .chain(&volume.spec.claim)
                    .any(|claim| *claim.name == *change.key.name && *claim.namespace == *change.key.namespace)
            });
            volumes.iter().map(|volume| named(volume.name())).collect()
        });
        on.watches::<Pod>(|change, cache| {
            let used = change.states().flat_map(|pod| claims(pod));
            used.filter_map(|claim| volume_of_claim(cache, &claim))
                .map(|volume| named(volume.name()))
                .collect()
        });
        self.cluster.watch_nodes(on, |cache| {
            cache
                .all::<CachedVolume>()
                .iter()
                .map(|volume| named(volume.name()))
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(stored) = self.cluster.volume(&key.name) else {
            self.renewals.forget(&key.name);
            return Ok(Requeue::OnChange);
        };
        // Machines stop and start at different times. Dropping the copy of a late one would cause a resync.
        let mut nodes = stored.replica_nodes();
        nodes.extend(stored.spec.attached_node.as_deref());
        if nodes.iter().any(|node| self.cluster.is_labelled(node, SHUT_DOWN)) {
            return Ok(Requeue::OnChange);
        }
        // The planner gives up the replicas of a node that is not a member.
        match self.cluster.incarnation() {
            Some(incarnation) => Box::pin(self.sync(&stored, incarnation)).await,
            None => Ok(Requeue::After(MEMBERSHIP_RETRY)),
        }
    }
}
