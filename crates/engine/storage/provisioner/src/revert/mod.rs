//! The controller of VolumeReverts.
//!
//! No replica is overwritten. The snapshot is copied into a new Volume, the claim's PersistentVolume is replaced by one
//! that refers to it, and the old Volume gets a DeletedClaim. Until one write to the old Volume commits the revert,
//! a failure only deletes the copy. From then on `switch` completes it, also without the VolumeRevert.
//!
//! Keys with a namespace are VolumeReverts. The others are Volumes.

mod limits;
mod switch;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use engenho_volume_api::{SnapshotState, Source, Volume, VolumeRevert, VolumeSpec};
use engenho_volumes::storage::{annotate, annotation, claim_phase, is_terminating, name, remove_annotation, uid};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

pub(crate) use self::switch::is_replaced;
use crate::cached::{Cached, CachedVolume};
use crate::claims::{Stop, bound_snapshot, check_source, first_node};
use crate::cluster::{Cluster, named, persistent_volumes_of, volume_of_claim};

/// Annotations of the new Volume until the revert is complete: the old Volume, and the request as `NAMESPACE/NAME`.
pub(crate) const REPLACES: &str = "storage.engenho.io/replaces";
const REQUEST: &str = "storage.engenho.io/revert";
/// Annotation of the new Volume with the cluster's incarnation at its creation.
const INCARNATION: &str = "storage.engenho.io/revert-incarnation";
/// Interval between the steps of a revert. They wait for pods and PersistentVolumes, which are not watched.
const RETRY: Duration = Duration::from_millis(500);
const COPYING: &str = "Copying";
const SWITCHING: &str = "Switching";

type Request = Cached<VolumeRevert>;

pub(crate) struct Reverts(pub Arc<Cluster>);

fn copy_name(request: &Request) -> String {
    format!("reverted-{}", uid(&request.metadata))
}

fn claim_key(request: &Request) -> Key {
    Key::new(&Key::of(request).namespace, &request.spec.claim_name)
}

fn interrupted(new: &Volume) -> Stop {
    Stop::Refused(format!(
        "the cluster was restored or recovered, or the claim replaced; the Volume {} may have newer data, so have an \
         administrator adopt or delete it",
        new.name()
    ))
}

fn damaged(request: &Request) -> Stop {
    Stop::Refused(format!(
        "the snapshot {} is damaged, and no node has a good copy, so the claim keeps its data; use another snapshot, or \
         restore a backup",
        request.spec.snapshot_name
    ))
}

/// Returns whether a node has found a block of the snapshot for which no node has a good copy.
fn has_damaged_seed(new: &Volume) -> bool {
    let mut reports = new.status.nodes.values().filter_map(|status| status.report.as_ref());
    !new.is_populated() && reports.any(|report| report.damaged)
}

impl Reverts {
    /// Returns the Volume of the request's claim, and its PersistentVolume, if nothing uses or changes them.
    fn idle_volume(&self, request: &Request) -> Result<(Arc<CachedVolume>, Arc<PersistentVolume>), Stop> {
        let cluster = &*self.0;
        let key = claim_key(request);
        match cluster.cache.get::<PersistentVolumeClaim>(&key) {
            None => {
                return Err(Stop::Refused(format!(
                    "the claim {key} does not exist; see `kubectl get pvc`"
                )));
            }
            Some(claim) if is_terminating(&claim.metadata) => {
                return Err(Stop::Refused(format!("the claim {key} is being deleted")));
            }
            Some(_) => {}
        }
        let volume = volume_of_claim(&cluster.cache, &key);
        let volume = volume
            .ok_or_else(|| format!("the claim {key} has no sized or replicated volume; see `kubectl get pvc`"))?;
        if let Some(pod) = cluster.pods_of(&volume).first() {
            let pod = name(&pod.metadata);
            return Err(Stop::Refused(format!(
                "pod {pod} uses the claim {key}; stop its pods first"
            )));
        }
        if crate::switch::holds(cluster, &volume) {
            return Err(Stop::Refused(format!("the claim {key} is being moved")));
        }
        match &persistent_volumes_of(&cluster.cache, volume.name())[..] {
            [bound]
                if !is_terminating(&bound.metadata) && !is_terminating(&volume.metadata) && !is_replaced(&volume) =>
            {
                Ok((volume, bound.clone()))
            }
            _ => Err(Stop::Refused(format!(
                "the volume of the claim {key} is being deleted or replaced"
            ))),
        }
    }

    /// Creates the new Volume.
    async fn begin(&self, request: &Request, incarnation: &str) -> Result<(), Stop> {
        let cluster = &*self.0;
        let claim = claim_key(request);
        let (old, _) = self.idle_volume(request)?;
        // No quota counts a copy, so a claim has one at a time.
        let is_rival = |other: &Arc<CachedVolume>| {
            annotation(&other.metadata, REPLACES) == Some(old.name()) && !is_terminating(&other.metadata)
        };
        if cluster.cache.all::<CachedVolume>().iter().any(is_rival) {
            return Err(
                format!("another revert of the claim {claim} is under way; see `kubectl get volumereverts`").into(),
            );
        }
        let snapshot = Key::new(&claim.namespace, &request.spec.snapshot_name);
        let unready = || {
            format!("the VolumeSnapshot {snapshot} does not exist or is not ready; see `kubectl get volumesnapshots`")
        };
        let handle = bound_snapshot(cluster, &snapshot).map_err(|stop| match stop {
            Stop::Waiting(_) => Stop::Refused(unready()),
            stop => stop,
        })?;
        let source = cluster.volume(&handle.volume).ok_or_else(unready)?;
        let SnapshotState::Ready { size_bytes, nodes } = source.snapshot_state(&handle.id) else {
            return Err(unready().into());
        };
        let owner = source.spec.claim.as_ref();
        if owner.is_none_or(|owner| Key::new(&owner.namespace, &owner.name) != claim) {
            return Err(format!("{snapshot} is no snapshot of {claim}; restore it into a new claim instead").into());
        }
        let mut spec = VolumeSpec {
            size_bytes: old.spec.size_bytes,
            replicas: old.spec.replicas,
            fs_type: old.spec.fs_type.clone(),
            blank: source.spec.snapshots.get(&handle.id).is_some_and(|taken| taken.blank),
            persistent_volume: old.spec.persistent_volume.clone(),
            claim: old.spec.claim.clone(),
            allowed_topologies: old.spec.allowed_topologies.clone(),
            source: Some(Source {
                volume: Some(handle.volume),
                snapshot: handle.id,
            }),
            ..VolumeSpec::default()
        };
        check_source(&spec, &source.spec, size_bytes)?;
        limits::check_allowance(cluster, &claim.namespace)?;
        let offers = cluster.storage_nodes_for_copy_of(old.name());
        limits::check_room(&old, &offers)?;
        // The PersistentVolume's node affinity stays.
        let pinned = (spec.replicas == 1).then_some(old.spec.first_node.as_str());
        spec.first_node = first_node(&spec, pinned, &nodes, &offers)
            .map_err(|reason| format!("the snapshot cannot be copied: {reason}"))?;
        let mut new = Volume::new(&copy_name(request), spec);
        annotate(&mut new.metadata, REPLACES, old.name());
        annotate(&mut new.metadata, REQUEST, &Key::of(request).to_string());
        annotate(&mut new.metadata, INCARNATION, incarnation);
        cluster.objects.create(&CachedVolume(new)).await?;
        Ok(())
    }

    /// Takes the next step, and returns the phase and the message.
    async fn step(&self, request: &Request, incarnation: &str) -> Result<(&'static str, String), Stop> {
        let cluster = &*self.0;
        let Some(new) = cluster
            .volume(&copy_name(request))
            .filter(|new| !is_terminating(&new.metadata))
        else {
            if !request.status.phase.is_empty() {
                return Err("the copy of the snapshot was deleted".to_owned().into());
            }
            return self
                .begin(request, incarnation)
                .await
                .map(|()| (COPYING, String::new()));
        };
        let Some(old_name) = annotation(&new.metadata, REPLACES) else {
            return self.outcome(request, &new);
        };
        if self.is_committed(&new) {
            return Ok((SWITCHING, String::new()));
        }
        if annotation(&new.metadata, INCARNATION) != Some(incarnation) {
            return Err(interrupted(&new));
        }
        let (old, bound) = self.idle_volume(request)?;
        if old.name() != old_name || old.spec.size_bytes > new.spec.size_bytes {
            return Err("the claim's volume was replaced or has grown meanwhile"
                .to_owned()
                .into());
        }
        // While a node of an earlier release may have made the copy, it is scrubbed as soon as it is whole.
        let record = new.spec.record.as_ref();
        let verdict = record.and_then(|record| record.scrubbed.as_ref());
        if has_damaged_seed(&new) || verdict.is_some_and(|verdict| verdict.unrepaired > 0) {
            return Err(damaged(request));
        }
        // The claim must not end with fewer copies than it has.
        let copies = limits::copies_of(&old);
        let is_complete = new.is_populated()
            && matches!(new.status.state.as_str(), "Healthy" | "Degraded")
            && new.in_sync_nodes().len() >= copies;
        if !is_complete {
            return Ok((COPYING, new.status.message.clone()));
        }
        if verdict.is_none() && record.is_some_and(|record| record.scrub > 0) {
            return Ok((COPYING, "verifying the copy".to_owned()));
        }
        if let Some(node) = &old.spec.attached_node {
            return Ok((COPYING, format!("waiting for node {node} to unmount the volume")));
        }
        switch::commit(cluster, &old, &bound, new.name()).await?;
        Ok((SWITCHING, String::new()))
    }

    /// Returns the result of a revert whose new Volume has lost its annotations.
    fn outcome(&self, request: &Request, new: &Volume) -> Result<(&'static str, String), Stop> {
        let cache = &self.0.cache;
        let key = claim_key(request);
        let claim = cache.get::<PersistentVolumeClaim>(&key);
        let claim = claim.ok_or_else(|| format!("the claim {key} was deleted meanwhile"))?;
        if volume_of_claim(cache, &key).is_none_or(|volume| volume.name() != new.name()) {
            return Err(interrupted(new));
        }
        if claim_phase(&claim) != "Bound" {
            return Ok((SWITCHING, "waiting for the claim to be bound again".to_owned()));
        }
        let message = format!("the claim has the data of the snapshot {}", request.spec.snapshot_name);
        Ok((VolumeRevert::SUCCEEDED, message))
    }

    fn is_committed(&self, new: &Volume) -> bool {
        let old = annotation(&new.metadata, REPLACES).and_then(|old| self.0.volume(old));
        old.is_some_and(|old| switch::successor(&old).as_deref() == Some(new.name()))
            || !persistent_volumes_of(&self.0.cache, new.name()).is_empty()
    }

    async fn sync_request(&self, request: &Request, incarnation: &str) -> Result<Requeue, ControlError> {
        let cluster = &*self.0;
        let (phase, message) = match Box::pin(self.step(request, incarnation)).await {
            Ok(progress) => progress,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Waiting(reason) | Stop::Refused(reason)) => (VolumeRevert::FAILED, reason),
        };
        let mut next = request.clone();
        next.status.phase = phase.to_owned();
        next.status.message.clone_from(&message);
        if next != *request {
            cluster.objects.set_status(&next).await?;
        }
        if !next.has_ended() {
            return Ok(Requeue::After(RETRY));
        }
        if let Some(claim) = cluster.cache.get::<PersistentVolumeClaim>(&claim_key(request)) {
            match phase {
                VolumeRevert::FAILED => cluster.event(&*claim, Warning, "VolumeRevertFailed", message),
                _ => cluster.event(&*claim, Normal, "VolumeReverted", message),
            }
        }
        Ok(Requeue::OnChange)
    }

    /// Completes or deletes the new Volume of a revert.
    async fn sync_copy(&self, new: &CachedVolume, old_name: &str, incarnation: &str) -> Result<Requeue, ControlError> {
        let cluster = &*self.0;
        cluster.cache.check_readable::<CachedVolume>(&named(old_name))?;
        if let Some(old) = cluster.volume(old_name)
            && switch::successor(&old).as_deref() == Some(new.name())
        {
            Box::pin(switch::proceed(cluster, &old, new)).await?;
            return Ok(Requeue::After(RETRY / 10));
        }
        // The revert may have been completed, and the copy used, after the cluster's snapshot was taken.
        let is_rewound = annotation(&new.metadata, INCARNATION) != Some(incarnation);
        if is_rewound || self.is_committed(new) || cluster.deleted_claim(new.name()).is_some() {
            let mut next = new.clone();
            for key in [REPLACES, REQUEST, INCARNATION] {
                remove_annotation(&mut next.metadata, key);
            }
            return cluster.objects.replace(&next).await.map(|_| Requeue::OnChange);
        }
        let text = annotation(&new.metadata, REQUEST).unwrap_or_default();
        let (namespace, name) = text.split_once('/').unwrap_or_default();
        let key = Key::new(namespace, name);
        cluster.cache.check_readable::<Request>(&key)?;
        let request = cluster.cache.get::<Request>(&key);
        if !is_terminating(&new.metadata)
            && request.is_none_or(|found| found.has_ended() || copy_name(&found) != new.name())
        {
            cluster.delete(new).await?;
        }
        Ok(Requeue::OnChange)
    }
}

impl Reconciler for Reverts {
    const NAME: &'static str = "volume-revert";
    /// One, so that a copy is not deleted while its revert is committed.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Request>();
        on.watches::<Request>(|change, _| Vec::from_iter(change.states().map(|request| named(&copy_name(request)))));
        on.watches::<CachedVolume>(|change, _| {
            let Some(volume) = &change.after else {
                return Vec::new();
            };
            let own = annotation(&volume.metadata, REPLACES).map(|_| change.key.clone());
            Vec::from_iter(own.into_iter().chain(switch::successor(volume).map(|new| named(&new))))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(incarnation) = self.0.incarnation() else {
            return Ok(Requeue::After(RETRY));
        };
        if !key.namespace.is_empty() {
            return match self.0.cache.get::<Request>(key).filter(|request| !request.has_ended()) {
                Some(request) => Box::pin(self.sync_request(&request, &incarnation)).await,
                None => Ok(Requeue::OnChange),
            };
        }
        let Some(new) = self.0.volume(&key.name) else {
            return Ok(Requeue::OnChange);
        };
        match annotation(&new.metadata, REPLACES) {
            Some(old_name) => Box::pin(self.sync_copy(&new, old_name, &incarnation)).await,
            None => Ok(Requeue::OnChange),
        }
    }
}
