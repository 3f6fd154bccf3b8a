//! Per-pod volume state, and setup of the volumes that are not ready yet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Volume};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::bindings::History;
use crate::blocking::{blocking, reporting};
use crate::claims::{BoundClaim, look_up};
use crate::csi::{Request, StepError};
use crate::error::{FAILED_MOUNT, SetUpError, VolumeFailure};
use crate::files::{PodFiles, WatchedVolume};
use crate::fs_group::FsGroup;
use crate::fstab::{self, Needs};
use crate::inner::Inner;
use crate::kinds::{empty_dir, host_path, local, nfs};
use crate::layout::{EMPTY_DIR, LOCAL, NFS, PodLayout};
use crate::plan::{Kind, Owners, VolumePlan, plan};
use crate::pod_volumes::{HostVolume, PodVolumes};
use crate::pods::{self, UsedVolumes};
use crate::stats::UsageCache;
use crate::{VolumeError, VolumeEvent, expand, iscsi};

/// Entry of a pod in the volume manager.
pub(crate) struct PodSlot {
    /// Locked during setup and teardown, which may take minutes.
    pub state: tokio::sync::Mutex<PodState>,
    /// Copy of the ready volumes, readable without waiting for `state`.
    pub ready: parking_lot::Mutex<Vec<ReadyVolume>>,
    /// Cancelled when teardown begins, which aborts any setup that is still waiting for the lock.
    pub over: CancellationToken,
    /// Cancelled when the pod's files are no longer refreshed, at the latest with `over`.
    pub frozen: CancellationToken,
}

impl PodSlot {
    /// Creates an entry whose work is also cancelled by `stop`.
    pub(crate) fn new(stop: &CancellationToken) -> Self {
        let over = stop.child_token();
        Self {
            state: tokio::sync::Mutex::default(),
            ready: parking_lot::Mutex::default(),
            frozen: over.child_token(),
            over,
        }
    }
}

/// Setup state of a pod's volumes.
#[derive(Default)]
pub(crate) struct PodState {
    /// The most recently seen version of the pod.
    pub pod: Option<Arc<Pod>>,
    /// Volumes that are ready.
    pub up: BTreeMap<String, ReadyVolume>,
    /// File volumes, whether ready or not. Their sources stay watched between attempts.
    pub followed: BTreeMap<String, Arc<WatchedVolume>>,
    /// The size limit of the file volumes.
    files: Arc<PodFiles>,
    /// Cached result, set once all of the pod's volumes are ready.
    ready: Option<Arc<PodVolumes>>,
    /// Stops the refresh task when dropped.
    pub follower: Option<DropGuard>,
}

/// A volume that is set up.
#[derive(Clone)]
pub(crate) struct ReadyVolume {
    pub planned: Arc<VolumePlan>,
    pub host: HostVolume,
    pub meter: UsageCache,
}

impl PodState {
    /// Returns the cached result if the pod's spec, labels and annotations are unchanged.
    pub(crate) fn current(&self, pod: &Pod) -> Option<Arc<PodVolumes>> {
        let known = self.pod.as_deref()?;
        let is_same = known.metadata.labels == pod.metadata.labels
            && known.metadata.annotations == pod.metadata.annotations
            && known.spec == pod.spec;
        self.ready.clone().filter(|_| is_same)
    }

    /// Makes the next setup include the volumes of a CSI driver.
    pub(crate) fn forget_driver(&mut self, driver: &str) {
        self.ready = None;
        self.up
            .retain(|_, up| !matches!(&up.planned.kind, Kind::Csi(volume) if volume.driver == driver));
    }

    /// Sets up the volumes that the pod uses, and refreshes its downward API files.
    pub(crate) async fn set_up(
        &mut self,
        inner: &Inner,
        pod: &Arc<Pod>,
        stop: &CancellationToken,
    ) -> Result<Arc<PodVolumes>, SetUpError> {
        self.ready = None;
        self.pod = Some(pod.clone());
        let used = UsedVolumes::of(pod);
        let missing: Vec<&Volume> = pods::volumes(pod)
            .iter()
            .filter(|volume| used.has(&volume.name) && !self.up.contains_key(&volume.name))
            .collect();
        let (planned, mut failures) = self.plan(inner, pod, &used, &missing).await;
        let dir = inner.layout.pod(pods::uid(pod));
        let set_up = planned.into_iter().map(|planned| {
            let (dir, followed) = (&dir, self.followed.get(&planned.name).cloned());
            async move {
                let made = set_up_one(inner, pod, dir, &planned, followed.as_deref(), stop).await;
                (planned, made)
            }
        });
        // Refresh the ready file volumes concurrently.
        let told = self
            .followed
            .iter()
            .filter(|(name, _)| self.up.contains_key(*name))
            .map(|(name, followed)| {
                let dir = &dir;
                async move { (name, followed.write(dir, pod, &inner.origins).await) }
            });
        let (made, told) = tokio::join!(join_all(set_up), join_all(told));
        for (name, written) in told {
            failures.extend(
                written
                    .err()
                    .map(|error| VolumeFailure::of_step(name, SET_UP, name, &error)),
            );
        }
        for (planned, made) in made {
            match made {
                Ok(Some(path)) => {
                    let host = HostVolume {
                        path,
                        is_read_only: planned.is_read_only,
                        is_device: is_device(&planned.kind),
                        spec_name: planned.spec_name.clone(),
                    };
                    let name = planned.name.clone();
                    let up = ReadyVolume {
                        planned: Arc::new(planned),
                        host,
                        meter: UsageCache::default(),
                    };
                    self.up.insert(name, up);
                }
                Ok(None) => {}
                Err(StepError { step, error }) => {
                    failures.push(VolumeFailure::of_step(&planned.name, step, &planned.spec_name, &error));
                }
            }
        }
        if !failures.is_empty() {
            return Err(SetUpError { failures });
        }
        let groups: BTreeSet<i64> = self.up.values().filter_map(|up| up.planned.group).collect();
        let ready = Arc::new(PodVolumes {
            volumes: self
                .up
                .iter()
                .map(|(name, up)| (name.clone(), up.host.clone()))
                .collect(),
            supplemental_groups: groups.into_iter().collect(),
        });
        self.ready = Some(ready.clone());
        Ok(ready)
    }

    /// Resolves volumes, and starts watching the sources of file volumes.
    async fn plan(
        &mut self,
        inner: &Inner,
        pod: &Pod,
        used: &UsedVolumes,
        volumes: &[&Volume],
    ) -> (Vec<VolumePlan>, Vec<VolumeFailure>) {
        let mut claims: BTreeMap<String, Result<BoundClaim, String>> =
            look_up(&inner.client, pod, volumes).await.into_iter().collect();
        refuse_held(inner, &mut claims).await;
        let (mut all, mut failures) = (Vec::new(), Vec::new());
        for volume in volumes {
            let planned = match claims.remove(&volume.name).transpose() {
                Ok(claimed) => plan(pod, volume, used, claimed.as_ref(), &inner.origins.allocatable),
                Err(error) => Err(VolumeFailure::unprocessed(&volume.name, &error)),
            };
            match planned {
                Ok(planned) => {
                    if let Kind::Files(files) = &planned.kind {
                        let (name, shared) = (&planned.name, self.files.clone());
                        let follow = || Arc::new(WatchedVolume::new(name, files.clone(), pod, &inner.origins, shared));
                        self.followed.entry(planned.name.clone()).or_insert_with(follow);
                    }
                    all.push(planned);
                }
                Err(failure) => failures.push(failure),
            }
        }
        (all, failures)
    }
}

/// Fails the claims that have had newer data than that of their volume.
async fn refuse_held(inner: &Inner, claims: &mut BTreeMap<String, Result<BoundClaim, String>>) {
    if claims.is_empty() {
        return;
    }
    let records = inner.local_paths.clone();
    let history = blocking(move || History::read(&records)).await;
    for found in claims.values_mut() {
        let reason = match (&*found, &history) {
            (Ok(bound), Ok(history)) => history.hold_of(&bound.volume).map(|hold| hold.to_string()),
            (Ok(_), Err(error)) => Some(error.to_string()),
            (Err(_), _) => None,
        };
        if let Some(reason) = reason {
            *found = Err(reason);
        }
    }
}

pub(crate) const SET_UP: &str = "MountVolume.SetUp";

fn is_device(kind: &Kind) -> bool {
    match kind {
        Kind::LocalDevice(_) => true,
        Kind::Csi(volume) => volume.is_device,
        Kind::Iscsi(volume) => volume.is_device,
        _ => false,
    }
}

/// Sets up one volume and returns its host path, or `None` for an image volume, which the runtime mounts.
async fn set_up_one(
    inner: &Inner,
    pod: &Arc<Pod>,
    dir: &PodLayout,
    planned: &VolumePlan,
    followed: Option<&WatchedVolume>,
    stop: &CancellationToken,
) -> Result<Option<PathBuf>, StepError> {
    if let Kind::Csi(volume) = &planned.kind {
        let request = Request {
            pod,
            spec_name: &planned.spec_name,
            volume,
            owners: Owners::of(pod),
            is_republish: false,
            stop,
        };
        let path = inner.csi.set_up(&request).await?;
        expand::expand_if_needed(inner, pod, planned, &request).await;
        return Ok(Some(path));
    }
    if let Kind::Iscsi(volume) = &planned.kind {
        return Box::pin(iscsi::set_up(inner, pod, planned, volume, stop))
            .await
            .map(Some);
    }
    let made = set_up_in_tree(inner, pod, dir, planned, followed).await;
    made.map_err(|error| StepError { step: SET_UP, error })
}

/// Sets up a volume that needs no CSI driver.
async fn set_up_in_tree(
    inner: &Inner,
    pod: &Pod,
    dir: &PodLayout,
    planned: &VolumePlan,
    followed: Option<&WatchedVolume>,
) -> Result<Option<PathBuf>, VolumeError> {
    let owners = Owners::of(pod);
    let ownership = owners.ownership(planned.is_read_only).filter(|_| !planned.is_read_only);
    let group = ownership.map(|ownership| FsGroup::new(&inner.layout, pod, dir, &planned.spec_name, ownership));
    let report = || {
        let name = &planned.spec_name;
        let message =
            format!("{SET_UP} is still waiting for volume {name:?}: the disk or server of its path does not answer");
        inner.record_event(VolumeEvent::warning(pod, FAILED_MOUNT, message));
    };
    let path = match planned.kind.clone() {
        Kind::EmptyDir(medium) => {
            let (pod, name) = (dir.clone(), planned.name.clone());
            let ownership = owners.ownership_always(false);
            blocking(move || empty_dir::set_up(&pod, &name, medium, ownership)).await?;
            dir.volume(EMPTY_DIR, &planned.name)
        }
        Kind::HostPath { path, r#type } => {
            let path = inner.layout.host_path(&path);
            let checked = path.clone();
            let needs = match pods::sees_later_mounts(pod, &planned.name) {
                true => Needs::Own,
                false => Needs::Nested,
            };
            let set_up = blocking(move || {
                fstab::require_mounted(&checked, needs)?;
                host_path::set_up(&checked, &r#type)
            });
            reporting(set_up, report).await?;
            path
        }
        Kind::LocalPath(volume) => {
            let (records, name) = (inner.local_paths.clone(), planned.spec_name.clone());
            let dir = dir.clone();
            let group = group.filter(|_| volume.takes_fs_group);
            let published = blocking(move || {
                fstab::require_mounted(&volume.path, Needs::Own)?;
                volume.acquire(&name, &records, &dir)?;
                volume.publish(&name, &dir)?;
                Ok(volume.path)
            });
            let path = reporting(published, report).await?;
            if let Some(group) = group {
                Box::pin(group.apply_once(&path, pod, &inner.events)).await?;
            }
            path
        }
        Kind::Local { path, fs_type, options } => {
            let target = dir.volume(LOCAL, &planned.spec_name);
            let (shown, is_read_only) = (target.clone(), planned.is_read_only);
            let mounted = blocking(move || local::set_up(&path, &fs_type, &options, &shown, is_read_only));
            reporting(mounted, report).await?;
            if let Some(group) = group {
                Box::pin(group.apply_once(&target, pod, &inner.events)).await?;
            }
            target
        }
        Kind::LocalDevice(path) => blocking(move || local::device(&path)).await?,
        Kind::Nfs(export) => {
            let target = dir.volume(NFS, &planned.spec_name);
            nfs::set_up(&export, &target).await?;
            target
        }
        Kind::Files(files) => {
            let followed = followed.ok_or(VolumeError::Stopped)?;
            followed.wait_for_sources().await;
            followed.write(dir, pod, &inner.origins).await?;
            dir.volume(files.plugin, &planned.name)
        }
        Kind::Image => return Ok(None),
        // These are handled in `set_up_one`.
        Kind::Csi(_) | Kind::Iscsi(_) => return Ok(None),
    };
    Ok(Some(path))
}
