//! The controller of VolumeSwitches. It finishes or undoes the replacement of a claim's volume, for moves, restores,
//! adoptions and imports.
//!
//! A key is the name of a VolumeSwitch, which is also that of the PersistentVolume that it replaces.

pub(crate) mod admission;
pub(crate) mod bug;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{Cache, ControlError, Key, Kind, Reconciler, Requeue, Watches};
use engenho_volume_api::{SavedBinding, SwitchOperation, SwitchPhase, SwitchStatus, Volume, VolumeSwitch, handle_of};
use engenho_volumes::storage::{annotate, is_terminating, name, remove_annotation};
use engenho_volumes::users::is_terminated;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::plan::{Binding, Commit, Disposal, Step, View};
use crate::cached::{Cached, CachedVolume};
use crate::cluster::{Cluster, named, persistent_volumes_of, set_finalizer};
use crate::deleted::keep;
use crate::liveness::Presence;

/// Interval between looks at the lease, at Volumes and at an object that is refused.
const RETRY: Duration = Duration::from_secs(1);

type Switch = Cached<VolumeSwitch>;

pub(crate) struct Switches {
    cluster: Arc<Cluster>,
    /// The resourceVersion of each switch, and the time at which this leader first saw it. No wall clock is involved.
    seen: Mutex<BTreeMap<String, (Option<String>, Instant)>>,
    /// The UID of each switch that this leader has followed from its first phase.
    followed: Mutex<BTreeMap<String, Option<String>>>,
}

fn all_keys(cache: &Cache) -> Vec<Key> {
    Vec::from_iter(cache.all::<Switch>().iter().map(|switch| named(switch.name())))
}

fn claim_key(switch: &VolumeSwitch) -> Key {
    Key::new(&switch.spec.claim.namespace, &switch.spec.claim.name)
}

fn decode(switch: &VolumeSwitch) -> Option<Box<Commit>> {
    let binding = |saved: &SavedBinding| {
        Some(Binding {
            volume: keep::load(&saved.persistent_volume).ok()?,
            claim: saved.claim.as_ref().map(keep::load).transpose().ok()?,
        })
    };
    let commit = switch.spec.commit.as_ref()?;
    Some(Box::new(Commit {
        new: binding(&commit.new)?,
        former: match &commit.former {
            Some(former) => Some(binding(former)?),
            None => None,
        },
    }))
}

/// Returns whether a move keeps pods from a Volume.
pub(crate) fn holds(cluster: &Cluster, volume: &Volume) -> bool {
    let all = persistent_volumes_of(&cluster.cache, volume.name());
    all.iter().any(|bound| VolumeSwitch::holds(bound))
}

/// Takes the next step that deletes a PersistentVolume, even a bound one, and leaves its data.
pub(crate) async fn remove_volume(cluster: &Cluster, live: &PersistentVolume) -> Result<(), ControlError> {
    write(cluster, plan::remove_volume(live)).await
}

/// Carries out a step that writes another object than the switch.
async fn write(cluster: &Cluster, step: Step) -> Result<(), ControlError> {
    let objects = &cluster.objects;
    match step {
        Step::CreateVolume(volume) => objects.create(&*volume).await.map(drop),
        Step::UpdateVolume(volume) => objects.replace(&*volume).await.map(drop),
        Step::ProtectVolume(mut volume) => {
            keep::protect(cluster, &mut volume);
            objects.replace(&*volume).await.map(drop)
        }
        Step::DeleteVolume(volume) => cluster.delete(&*volume).await,
        Step::CreateClaim(claim) => objects.create(&*claim).await.map(drop),
        Step::UpdateClaim(claim) => objects.replace(&*claim).await.map(drop),
        Step::DeleteClaim(claim) => cluster.delete(&*claim).await,
        Step::DeletePod(pod) => cluster.delete(&*pod).await,
        Step::Wait(_) | Step::Enter(_) | Step::Undo(..) | Step::End(..) => Ok(()),
    }
}

impl Switches {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            seen: Mutex::default(),
            followed: Mutex::default(),
        }
    }

    fn is_expired(&self, switch: &VolumeSwitch) -> bool {
        let version = &switch.metadata.resource_version;
        let mut seen = self.seen.lock();
        match seen.get(switch.name()) {
            Some((known, since)) if known == version => since.elapsed() >= VolumeSwitch::LEASE,
            _ => {
                seen.insert(switch.name().to_owned(), (version.clone(), Instant::now()));
                false
            }
        }
    }

    /// Below the format level of switches, any earlier leader may have been one that does not know them.
    fn is_unattended(&self, switch: &VolumeSwitch) -> bool {
        let uid = &switch.metadata.uid;
        let mut followed = self.followed.lock();
        if switch.status.phase == SwitchPhase::Pending {
            followed.insert(switch.name().to_owned(), uid.clone());
        }
        followed.get(switch.name()) != Some(uid) && !self.cluster.has_custody()
    }

    /// Reads an object whose absence matters.
    fn read<T: Kind>(&self, key: &Key) -> Result<Option<Arc<T>>, ControlError> {
        self.cluster.cache.check_readable::<T>(key)?;
        Ok(self.cluster.cache.get(key))
    }

    fn volume_of(&self, volume: Option<&PersistentVolume>) -> Result<Option<Arc<CachedVolume>>, ControlError> {
        volume
            .and_then(handle_of)
            .map_or(Ok(None), |name| self.read(&named(name)))
    }

    /// Returns whether a PersistentVolume refers to the same data as `volume`, which is not stored.
    fn is_referred_to(&self, volume: &PersistentVolume) -> bool {
        let cache = &self.cluster.cache;
        match handle_of(volume) {
            Some(handle) => !persistent_volumes_of(cache, handle).is_empty(),
            None => cache.get::<PersistentVolume>(&Key::of(volume)).is_some(),
        }
    }

    /// Deletes data that has no PersistentVolume. A directory goes by way of a DeletedClaim, which its node erases.
    async fn delete_data(&self, volume: &PersistentVolume) -> Result<(), ControlError> {
        let cluster = &*self.cluster;
        match self.volume_of(Some(volume))? {
            Some(stored) if !is_terminating(&stored.metadata) => cluster.delete(&*stored).await,
            None if keep::directory_of(volume).is_some() && cluster.keeps_claims() => {
                keep::keep(cluster, volume, 0).await
            }
            _ => Ok(()),
        }
    }

    async fn dispose(&self, disposal: Disposal, volume: Option<&PersistentVolume>) -> Result<(), ControlError> {
        let cluster = &*self.cluster;
        let Some(volume) = volume.filter(|volume| !self.is_referred_to(volume)) else {
            return Ok(());
        };
        match disposal {
            Disposal::None => Ok(()),
            Disposal::DeleteCopy | Disposal::DeleteFormer => self.delete_data(volume).await,
            Disposal::KeepFormer => {
                let mut kept = volume.clone();
                remove_annotation(&mut kept.metadata, VolumeSwitch::HOLD_ANNOTATION);
                annotate(&mut kept.metadata, keep::PROTECT, "true");
                keep::keep(cluster, &kept, keep::replaced_period_ms(cluster, &kept)).await
            }
        }
    }

    fn announce(&self, ended: &Switch, claim: Option<&PersistentVolumeClaim>) {
        let cluster = &*self.cluster;
        let spec = &ended.spec;
        let (kind, reason, message) = match (ended.status.phase, spec.operation) {
            (SwitchPhase::Undone, _) => (Warning, "VolumeSwitchUndone", ended.summary()),
            (_, SwitchOperation::Move) => {
                let message = format!("Moved from PersistentVolume {} on node {}", ended.name(), spec.node);
                (Normal, "VolumeMoved", message)
            }
            (_, SwitchOperation::Rebind) => return,
        };
        match claim {
            Some(claim) => cluster.event(claim, kind, reason, message),
            None => cluster.event(ended, kind, reason, message),
        }
    }

    async fn advance(&self, switch: &Switch, incarnation: &str) -> Result<(), ControlError> {
        let cluster = &*self.cluster;
        let commit = decode(switch);
        let wanted = commit.as_ref().map(|commit| &commit.new.volume);
        let former = commit.as_ref().and_then(|commit| commit.former.as_ref());
        let former = former.map(|former| &former.volume);
        let copy = switch.spec.copy.as_ref();
        let copy = copy.and_then(|copy| keep::load::<PersistentVolume>(copy).ok().map(Box::new));
        let live = self.read::<PersistentVolume>(&named(switch.name()))?;
        let new = wanted.map_or(Ok(None), |wanted| self.read::<PersistentVolume>(&Key::of(wanted)))?;
        let key = claim_key(switch);
        let claim = self.read::<PersistentVolumeClaim>(&key)?;
        let pods = cluster.scheduled_pods(&key);
        let old_volume = self.volume_of(former.or(live.as_deref()))?;
        let new_volume = self.volume_of(wanted)?;
        let copy_volume = self.volume_of(copy.as_deref())?;
        let is_up = |node: &&str| cluster.liveness.of(node) == Presence::Up;
        let holders = match &new_volume {
            Some(volume) if !is_terminating(&volume.metadata) => volume.in_sync_nodes(),
            None if wanted.and_then(handle_of).is_none() => vec![switch.spec.node.as_str()],
            _ => Vec::new(),
        };
        let namespace = cluster.cache.get::<Namespace>(&named(&key.namespace));
        let view = View {
            switch,
            commit: commit.as_deref(),
            named: live.as_deref(),
            new: new.as_deref(),
            claim: claim.as_deref(),
            pods: Vec::from_iter(pods.iter().map(|pod| &**pod).filter(|pod| !is_terminated(pod))),
            old_volume: old_volume.as_deref().map(|volume| &volume.0),
            new_volume: new_volume.as_deref().map(|volume| &volume.0),
            new_copies: holders.into_iter().filter(is_up).count(),
            is_copy_used: copy.as_deref().is_some_and(|copy| self.is_referred_to(copy))
                || copy_volume.is_some_and(|volume| volume.spec.claim.is_some()),
            is_reverted: old_volume
                .as_deref()
                .is_some_and(|volume| crate::revert::is_replaced(volume)),
            has_namespace: namespace.is_some_and(|namespace| !is_terminating(&namespace.metadata)),
            is_expired: self.is_expired(switch),
            is_rewound: !["", incarnation].contains(&switch.status.incarnation.as_str()),
            is_unattended: self.is_unattended(switch),
            keeps_claims: cluster.keeps_claims(),
        };
        let mut next = switch.clone();
        next.status = SwitchStatus {
            message: String::new(),
            is_refused: false,
            ..switch.status.clone()
        };
        if next.status.incarnation.is_empty() {
            incarnation.clone_into(&mut next.status.incarnation);
        }
        let status = &mut next.status;
        match plan::next(&view) {
            Step::Wait(message) => status.message = message,
            Step::Enter(phase) => status.phase = phase,
            Step::Undo(phase, cause) => (status.phase, status.cause) = (phase, cause),
            Step::End(phase, note, disposal) => {
                let data = match disposal {
                    Disposal::DeleteCopy => copy.as_deref(),
                    _ => former,
                };
                Box::pin(self.dispose(disposal, data)).await?;
                status.phase = phase;
                status.message = note;
            }
            step => match Box::pin(write(cluster, step)).await {
                Err(ControlError::Api {
                    code: 400 | 403 | 404 | 422,
                    method: "POST",
                    message,
                    ..
                }) => match plan::after_refusal(&view) {
                    Some(Step::Undo(phase, cause)) => (status.phase, status.cause) = (phase, cause),
                    // Another write would start the lease anew.
                    _ if switch.status.is_refused => return Ok(()),
                    _ => (status.is_refused, status.message) = (true, message),
                },
                written => return written,
            },
        }
        if next.status != switch.status {
            cluster.objects.set_status(&next).await?;
            if next.has_ended() {
                self.announce(&next, claim.as_deref());
            }
        }
        Ok(())
    }

    /// Frees a PersistentVolume whose switch was removed by force.
    async fn remove_stray_hold(&self, volume: Option<Arc<PersistentVolume>>) -> Result<(), ControlError> {
        let Some(volume) = volume.filter(|volume| VolumeSwitch::holds(volume)) else {
            return Ok(());
        };
        let mut next = Box::new((*volume).clone());
        remove_annotation(&mut next.metadata, VolumeSwitch::HOLD_ANNOTATION);
        tracing::info!(
            volume = name(&volume.metadata),
            "removing the hold of a move that no longer exists"
        );
        write(&self.cluster, Step::UpdateVolume(next)).await
    }
}

impl Reconciler for Switches {
    const NAME: &'static str = "volume-switch";
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Switch>();
        on.watches::<PersistentVolume>(|change, cache| {
            let is_held = change.after.as_deref().is_some_and(VolumeSwitch::holds);
            let mut keys = all_keys(cache);
            keys.extend(is_held.then(|| change.key.clone()));
            keys
        });
        on.watches::<PersistentVolumeClaim>(|_, cache| all_keys(cache));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cluster = &*self.cluster;
        // In this order, because a switch exists before its hold.
        let volume = cluster.cache.get::<PersistentVolume>(key);
        let Some(switch) = cluster.cache.get::<Switch>(key) else {
            self.seen.lock().remove(&*key.name);
            self.followed.lock().remove(&*key.name);
            return Box::pin(self.remove_stray_hold(volume))
                .await
                .map(|()| Requeue::OnChange);
        };
        let mut next = (*switch).clone();
        set_finalizer(&mut next.metadata, !switch.has_ended());
        if next.metadata != switch.metadata && (switch.has_ended() || !is_terminating(&switch.metadata)) {
            cluster.objects.replace(&next).await?;
        } else if !switch.has_ended() {
            if let Some(incarnation) = cluster.incarnation() {
                Box::pin(self.advance(&switch, &incarnation)).await?;
            }
        } else if self.is_expired(&switch) {
            // Its command has had the time to read the result.
            cluster.delete(&*switch).await?;
        }
        Ok(Requeue::After(RETRY))
    }
}
