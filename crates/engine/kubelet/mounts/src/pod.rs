//! The volumes of one pod: which are ready, and what brings the others there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Volume};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::blocking::blocking;
use crate::claims::{Claimed, look_up};
use crate::csi::{Failed, Request};
use crate::error::{SetUpError, VolumeFailure};
use crate::files::Followed;
use crate::inner::Inner;
use crate::kinds::{empty_dir, host_path, local, nfs};
use crate::layout::{EMPTY_DIR, LOCAL, NFS, PodLayout};
use crate::plan::{Kind, Owners, Planned, plan};
use crate::pod_volumes::{HostVolume, PodVolumes};
use crate::pods::{self, Used};
use crate::stats::Meter;
use crate::tree::apply_ownership;
use crate::{VolumeError, grow};

/// A pod that is known here.
pub(crate) struct PodSlot {
    /// Held while its volumes are worked on, which may take minutes.
    pub state: tokio::sync::Mutex<PodState>,
    /// Its volumes that are ready, for those who can't wait so long.
    pub ready: parking_lot::Mutex<Vec<Up>>,
    /// Cancelled when its volumes are to be undone: whoever still waits for its turn comes too late.
    pub over: CancellationToken,
    /// Cancelled when its files are no longer refreshed, at the latest with `over`.
    pub frozen: CancellationToken,
}

impl PodSlot {
    /// One whose work ends with `stop` too.
    pub fn new(stop: &CancellationToken) -> Self {
        let over = stop.child_token();
        Self {
            state: tokio::sync::Mutex::default(),
            ready: parking_lot::Mutex::default(),
            frozen: over.child_token(),
            over,
        }
    }
}

/// What was done for a pod.
#[derive(Default)]
pub(crate) struct PodState {
    /// As it was given last.
    pub pod: Option<Arc<Pod>>,
    /// Volumes that are ready.
    pub up: BTreeMap<String, Up>,
    /// Volumes of files, ready or not: their sources are watched between attempts.
    pub followed: BTreeMap<String, Arc<Followed>>,
    /// The answer, if all that this pod uses is ready.
    ready: Option<Arc<PodVolumes>>,
    /// Ends the task that follows the sources.
    pub follower: Option<DropGuard>,
}

/// A volume that is ready.
#[derive(Clone)]
pub(crate) struct Up {
    pub planned: Arc<Planned>,
    pub host: HostVolume,
    pub meter: Meter,
}

impl PodState {
    /// The answer, if nothing is to be done for the pod as it is now.
    pub fn current(&self, pod: &Pod) -> Option<Arc<PodVolumes>> {
        let known = self.pod.as_deref()?;
        let is_same = known.metadata.labels == pod.metadata.labels
            && known.metadata.annotations == pod.metadata.annotations
            && known.spec == pod.spec;
        self.ready.clone().filter(|_| is_same)
    }

    /// Makes all volumes ready that the pod uses, and brings files up to date that tell of the pod.
    pub async fn set_up(
        &mut self,
        inner: &Inner,
        pod: &Arc<Pod>,
        stop: &CancellationToken,
    ) -> Result<Arc<PodVolumes>, SetUpError> {
        self.ready = None;
        self.pod = Some(pod.clone());
        let used = Used::of(pod);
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
        // Those that were ready are brought up to date meanwhile.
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
                    let up = Up {
                        planned: Arc::new(planned),
                        host,
                        meter: Meter::default(),
                    };
                    self.up.insert(name, up);
                }
                Ok(None) => {}
                Err(Failed { step, error }) => {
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

    /// Finds out what volumes are, and begins to watch what their files come from.
    async fn plan(
        &mut self,
        inner: &Inner,
        pod: &Pod,
        used: &Used,
        volumes: &[&Volume],
    ) -> (Vec<Planned>, Vec<VolumeFailure>) {
        let mut claims: BTreeMap<String, Result<Claimed, String>> =
            look_up(&inner.client, pod, volumes).await.into_iter().collect();
        let (mut all, mut failures) = (Vec::new(), Vec::new());
        for volume in volumes {
            let planned = match claims.remove(&volume.name).transpose() {
                Ok(claimed) => plan(pod, volume, used, claimed.as_ref(), &inner.origins.allocatable),
                Err(error) => Err(VolumeFailure::unprocessed(&volume.name, &error)),
            };
            match planned {
                Ok(planned) => {
                    if let Kind::Files(files) = &planned.kind {
                        let follow = || Arc::new(Followed::new(&planned.name, files.clone(), pod, &inner.origins));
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

pub(crate) const SET_UP: &str = "MountVolume.SetUp";

fn is_device(kind: &Kind) -> bool {
    match kind {
        Kind::LocalDevice(_) => true,
        Kind::Csi(volume) => volume.is_device,
        _ => false,
    }
}

/// Makes one volume ready, and gives its path; `None` if the runtime is to make it.
async fn set_up_one(
    inner: &Inner,
    pod: &Arc<Pod>,
    dir: &PodLayout,
    planned: &Planned,
    followed: Option<&Followed>,
    stop: &CancellationToken,
) -> Result<Option<PathBuf>, Failed> {
    if let Kind::Csi(volume) = &planned.kind {
        let request = Request {
            pod,
            spec_name: &planned.spec_name,
            volume,
            owners: Owners::of(pod),
            is_again: false,
            stop,
        };
        let path = inner.csi.set_up(&request).await?;
        grow::grow(inner, pod, planned, &request).await;
        return Ok(Some(path));
    }
    let made = by_machine(inner, pod, dir, planned, followed).await;
    made.map_err(|error| Failed { step: SET_UP, error })
}

/// The same for all volumes that need no driver.
async fn by_machine(
    inner: &Inner,
    pod: &Pod,
    dir: &PodLayout,
    planned: &Planned,
    followed: Option<&Followed>,
) -> Result<Option<PathBuf>, VolumeError> {
    let owners = Owners::of(pod);
    let ownership = owners.ownership(planned.is_read_only).filter(|_| !planned.is_read_only);
    let path = match planned.kind.clone() {
        Kind::EmptyDir(medium) => {
            let (pod, name) = (dir.clone(), planned.name.clone());
            let ownership = owners.ownership_always(false);
            blocking(move || empty_dir::set_up(&pod, &name, medium, ownership)).await?;
            dir.volume(EMPTY_DIR, &planned.name)
        }
        Kind::HostPath { path, r#type } => {
            let checked = path.clone();
            blocking(move || host_path::set_up(&checked, &r#type)).await?;
            path
        }
        Kind::LocalPath { path, is_deleted } => {
            let (paths, name, made) = (inner.local_paths.clone(), planned.spec_name.clone(), path.clone());
            blocking(move || paths.set_up(&name, &made, is_deleted, ownership)).await?;
            path
        }
        Kind::Local { path, fs_type, options } => {
            let target = dir.volume(LOCAL, &planned.spec_name);
            let (shown, is_read_only) = (target.clone(), planned.is_read_only);
            blocking(move || {
                local::set_up(&path, &fs_type, &options, &shown, is_read_only)?;
                ownership.map_or(Ok(()), |ownership| apply_ownership(&shown, ownership))
            })
            .await?;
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
        // They need what is asked for by `set_up_one`.
        Kind::Csi(_) => return Ok(None),
    };
    Ok(Some(path))
}
