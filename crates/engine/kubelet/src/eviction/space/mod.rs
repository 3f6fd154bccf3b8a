//! Space guard: keeps the writers that exceed their request out of the disk space that is promised to others.
//!
//! Directories have no quota, so a thread for each disk (`guard`) reads its free space (`watch`), and measures the
//! writers when that has changed enough (`audit`). `plan` and `inodes` decide. A pod that fills its emptyDirs or layers
//! is evicted. The pods of a claim are killed, and start again with a file size limit of zero, under which they can
//! still delete.
//!
//! A disk without claims, volumes and requests is not guarded. Node-pressure eviction applies to it alone.

mod audit;
mod baselines;
mod guard;
mod inodes;
mod ledger;
mod plan;
mod processes;
mod reservation;
mod survey;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_mounts::{VolumeError, Volumes};

use self::guard::GuardHandle;
use self::processes::Processes;
use self::survey::{PodWriter, Survey, lasting_directory, writable_claims};
use super::EvictionManager;
use crate::cgroups::Cgroups;
use crate::disk_state::DiskState;
use crate::pod_view::PodView;
use crate::volume_store::VolumeImage;
use crate::{blocking, disk};

/// Interval of the search for changed claims and volumes. A starting container triggers it too.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// The same while a claim is stopped, or has just resumed.
const SURVEY_INTERVAL_STOPPED: Duration = Duration::from_secs(3);
/// Shortest time between the searches that containers trigger.
const SURVEY_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// That time is also at least this multiple of the duration of a search.
const REST_FACTOR: u32 = 10;
/// Longest time for which a slow or hung disk keeps disk pressure from being noticed.
const FIRST_MEASUREMENT_MAX: Duration = Duration::from_secs(60);

/// The space guard and its dependencies.
#[derive(Clone)]
pub(crate) struct SpaceGuard {
    pub eviction: EvictionManager,
    pub volumes: Volumes,
    pub cgroups: Cgroups,
}

/// Returns the shortest time until the next search, after one that has `taken` this long.
fn rest_after(taken: Duration) -> Duration {
    (taken * REST_FACTOR).clamp(SURVEY_INTERVAL_MIN, SURVEY_INTERVAL_STOPPED)
}

impl SpaceGuard {
    fn state(&self) -> &Arc<DiskState> {
        &self.eviction.shared_disk.state
    }

    /// Guards the disks until the future is dropped.
    pub(crate) async fn run(self) {
        let images_dir = self.eviction.stats.images_dir().await;
        let started = Instant::now();
        let mut guards: BTreeMap<PathBuf, GuardHandle> = BTreeMap::new();
        loop {
            let began = Instant::now();
            let (deps, images) = (self.clone(), images_dir.clone());
            let known = Vec::from_iter(guards.keys().cloned());
            let find = move || deps.find_disks(images, known);
            if let Some(disks) = blocking::run("search for disks to guard", find).await.flatten() {
                guards.retain(|directory, _| disks.contains(directory));
                for directory in disks {
                    if !guards.contains_key(&directory)
                        && let Some(guard) = guard::start(self.clone(), directory.clone(), images_dir.clone())
                    {
                        guards.insert(directory, guard);
                    }
                }
            }
            if guards.values().all(GuardHandle::has_measured) || started.elapsed() >= FIRST_MEASUREMENT_MAX {
                self.state().mark_measured();
            }
            tokio::time::sleep(rest_after(began.elapsed())).await;
            let _ = tokio::time::timeout(SURVEY_INTERVAL, self.state().news()).await;
        }
    }

    /// Lists the writers, without their processes. Blocks.
    fn survey(&self) -> Option<Survey> {
        let writer = |view: Arc<PodView>| PodWriter {
            processes: Processes::default(),
            directories: BTreeSet::from_iter(self.volumes.writable_dirs(view.uid())),
            claims: writable_claims(&view.pod),
            view,
        };
        let claims = self.volumes.claim_directories();
        let warn =
            |error: &VolumeError| tracing::warn!(%error, "failed to list local-path volumes for the space guard");
        Some(Survey {
            claims: claims.inspect_err(warn).ok()?,
            pods: Vec::from_iter(self.eviction.pod_cache.active().into_iter().map(writer)),
            kept_empty_dirs: self.volumes.kept_empty_dirs(),
        })
    }

    /// Returns the volume images on the disk of a directory. Blocks.
    fn images_beside(&self, directory: &Path) -> Vec<VolumeImage> {
        let store = self.eviction.shared_disk.store.as_ref();
        let store = store.filter(|store| disk::is_shared(&store.directory(), directory));
        store.map(|store| store.images()).unwrap_or_default()
    }

    /// Returns a directory on each disk that pods can write to, and on which somebody has something to lose. It
    /// prefers the `known` ones. Blocks.
    fn find_disks(&self, images_dir: Option<PathBuf>, mut known: Vec<PathBuf>) -> Option<Vec<PathBuf>> {
        let survey = self.survey()?;
        let has_requests = survey.pods.iter().any(|pod| pod.request_bytes() > 0);
        let own = BTreeSet::from_iter(images_dir.into_iter().chain([self.eviction.shared_disk.dir.clone()]));
        let mut wanted = BTreeSet::from_iter(survey.claims.iter().filter_map(lasting_directory));
        for directory in own {
            let is_wanted = wanted.iter().any(|other| disk::is_shared(other, &directory));
            if !is_wanted && (has_requests || !self.images_beside(&directory).is_empty()) {
                wanted.insert(directory);
            }
        }
        known.retain(|directory| wanted.iter().any(|other| disk::is_shared(other, directory)));
        for directory in wanted {
            if directory.exists() && !known.iter().any(|other| disk::is_shared(other, &directory)) {
                known.push(directory);
            }
        }
        Some(known)
    }
}
