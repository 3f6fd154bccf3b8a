//! Space guard: keeps the writers that exceed their request out of the disk space that is promised to others.
//!
//! Directories have no quota, so one thread reads the free space of each disk (`watch`), and measures the writers
//! when it has changed enough (`audit`). `plan` decides. A pod that fills its emptyDirs or layers is evicted. The
//! pods of a claim are killed, and start again with a file size limit of zero, under which they can still delete.
//!
//! A disk without claims, volumes and requests is not guarded. Node-pressure eviction applies to it alone.

mod audit;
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

use engenho_cri::v1::ContainerState;
use engenho_mounts::Volumes;
use engenho_mounts::local_path::ClaimDirectory;
use engenho_podspec::cgroups::pod_cgroup;
use foundation::task::Thread;
use rustix::process::Signal as ProcessSignal;
use tokio_util::sync::CancellationToken;

use self::audit::Writer;
use self::ledger::Ledger;
use self::plan::Account;
use self::processes::Processes;
use self::survey::{PodWriter, Survey, lasting_directory, writable_claims};
use self::watch::Watch;
use super::shared_disk::VolumeImage;
use super::{EvictionManager, GRACE_S, Signal, rank};
use crate::cgroups::Cgroups;
use crate::disk;
use crate::disk_state::{DiskState, REASON, full_claim_message};
use crate::pod_view::PodView;

/// Interval of the search for changed claims and volumes. A starting container triggers it too.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// The same while a claim is stopped, or has just resumed.
const SURVEY_INTERVAL_STOPPED: Duration = Duration::from_secs(3);
/// Shortest time between the searches that containers trigger.
const SURVEY_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// That time is also at least this multiple of the duration of a search.
const REST_FACTOR: u32 = 10;
/// Time after a claim has resumed in which its containers may still start with the file size limit.
const RESUMING: Duration = Duration::from_secs(30);

/// The space guard and its dependencies.
#[derive(Clone)]
pub(crate) struct SpaceGuard {
    pub eviction: EvictionManager,
    pub volumes: Volumes,
    pub cgroups: Cgroups,
}

/// Ends the guard's thread when it is dropped.
struct StopOnDrop(CancellationToken, Arc<DiskState>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
        self.1.wake();
    }
}

impl SpaceGuard {
    /// Guards the disks until the future is dropped. It has a thread, because busy tasks must not delay a reading.
    pub async fn run(self) {
        let stop = StopOnDrop(CancellationToken::new(), self.eviction.shared_disk.state.clone());
        let guard = Guard {
            images_dir: self.eviction.stats.images_dir().await,
            deps: self,
            stop: stop.0.clone(),
            disks: Vec::new(),
            layers: BTreeMap::new(),
            resuming: BTreeMap::new(),
        };
        match Thread::critical("space guard").spawn(move || guard.run()) {
            Ok(_) => std::future::pending().await,
            Err(error) => tracing::error!(%error, "failed to start the space guard"),
        }
    }
}

/// The state of the guard's thread.
struct Guard {
    deps: SpaceGuard,
    images_dir: Option<PathBuf>,
    stop: CancellationToken,
    disks: Vec<(Watch, Ledger)>,
    /// The container layers by pod UID. A layer outlives its processes.
    layers: BTreeMap<String, BTreeSet<PathBuf>>,
    /// The time at which each volume has resumed.
    resuming: BTreeMap<String, Instant>,
}

impl Guard {
    fn state(&self) -> &Arc<DiskState> {
        &self.deps.eviction.shared_disk.state
    }

    fn run(mut self) {
        let mut surveyed = Instant::now();
        let mut period = Duration::ZERO;
        let mut period_min = SURVEY_INTERVAL_MIN;
        while !self.stop.is_cancelled() {
            self.disks.iter_mut().for_each(|(watch, _)| watch.read());
            let is_periodic = surveyed.elapsed() >= period;
            if is_periodic || self.disks.iter().any(|(watch, _)| watch.needs_measurement()) {
                let began = Instant::now();
                let has_stopped = self.pass(is_periodic);
                if is_periodic {
                    self.state().mark_measured();
                    period_min = SURVEY_INTERVAL_MIN
                        .max(began.elapsed() * REST_FACTOR)
                        .min(SURVEY_INTERVAL_STOPPED);
                    surveyed = Instant::now();
                    period = SURVEY_INTERVAL;
                }
                if has_stopped {
                    period = period.min(SURVEY_INTERVAL_STOPPED);
                }
            }
            let intervals = self.disks.iter().filter_map(|(watch, _)| watch.interval());
            let limit = intervals.fold(period.saturating_sub(surveyed.elapsed()), Duration::min);
            if self.state().wait(limit) {
                period = period_min;
            }
        }
    }

    /// Measures all disks, or those that need it. Returns true if a claim is stopped, or has just resumed.
    fn pass(&mut self, is_periodic: bool) -> bool {
        let mut survey = match self.survey() {
            Ok(survey) => survey,
            Err(error) => {
                tracing::warn!(%error, "failed to list local-path volumes for the space guard");
                return false;
            }
        };
        let store = self.deps.eviction.shared_disk.store.clone();
        let images = store.as_ref().map(|store| store.images()).unwrap_or_default();
        let store_dir = store.map(|store| store.directory()).filter(|_| !images.is_empty());
        self.find_disks(&survey, store_dir.as_deref());
        if !self.disks.is_empty() {
            self.find_processes(&mut survey.pods);
        }
        let mut has_stopped = survey.claims.iter().any(|claim| claim.is_full && !claim.is_deleted);
        let mut disks = std::mem::take(&mut self.disks);
        for (watch, ledger) in &mut disks {
            if is_periodic {
                watch.retry_reservation();
            } else if !watch.needs_measurement() {
                continue;
            }
            let has_images = store_dir
                .as_ref()
                .is_some_and(|dir| disk::is_shared(dir, &watch.directory));
            let images: &[VolumeImage] = if has_images { &images } else { &[] };
            let findings = audit::audit(&survey, images, watch, ledger, &|| self.stop.is_cancelled());
            if self.stop.is_cancelled() {
                return false;
            }
            self.state().set_charges(&watch.directory, findings.charges);
            for (writer, account) in findings.to_stop {
                has_stopped = true;
                match writer {
                    Writer::Claim(claim) => self.stop_claim(claim, &account, &survey.pods),
                    Writer::Pod(pod) => self.evict(pod, &account),
                }
            }
            for claim in findings.to_resume {
                self.resume(claim, &survey.pods);
            }
        }
        self.disks = disks;
        self.lift_limits(&survey);
        has_stopped || !self.resuming.is_empty()
    }

    fn survey(&self) -> Result<Survey, engenho_mounts::VolumeError> {
        let volumes = &self.deps.volumes;
        let writer = |view: Arc<PodView>| PodWriter {
            processes: Processes::default(),
            directories: BTreeSet::from_iter(volumes.writable_dirs(view.uid())),
            claims: writable_claims(&view.pod),
            view,
        };
        Ok(Survey {
            claims: volumes.claim_directories()?,
            pods: Vec::from_iter(self.deps.eviction.pod_cache.active().into_iter().map(writer)),
            kept_empty_dirs: volumes.kept_empty_dirs(),
        })
    }

    fn processes(&self, view: &PodView) -> Processes {
        let cgroup = pod_cgroup(&view.allocated, &self.deps.eviction.node.settings());
        Processes(self.deps.cgroups.container_processes(&cgroup, view.sandbox.as_deref()))
    }

    fn find_processes(&mut self, pods: &mut [PodWriter]) {
        let mut known = std::mem::take(&mut self.layers);
        for pod in pods {
            pod.processes = self.processes(&pod.view);
            let mut layers = known.remove(pod.view.uid()).unwrap_or_default();
            layers.extend(pod.processes.layers());
            layers.retain(|layer| layer.exists());
            pod.directories.extend(layers.iter().cloned());
            self.layers.insert(pod.view.uid().to_owned(), layers);
        }
    }

    /// Watches the disks that pods can write to, and on which somebody has something to lose.
    fn find_disks(&mut self, survey: &Survey, store_dir: Option<&Path>) {
        let eviction = &self.deps.eviction;
        let root = &eviction.shared_disk.dir;
        let own = [
            (Some(root), Signal::NodefsAvailable),
            (self.images_dir.as_ref(), Signal::ImagefsAvailable),
        ];
        let own = Vec::from_iter(own.into_iter().filter_map(|(dir, signal)| Some((dir?, signal))));
        let has_requests = survey.pods.iter().any(|pod| pod.request_bytes() > 0);
        let is_wanted = |dir: &&PathBuf| has_requests || store_dir.is_some_and(|store| disk::is_shared(store, dir));
        let mut wanted = BTreeSet::from_iter(survey.claims.iter().filter_map(lasting_directory));
        wanted.extend(own.iter().map(|(dir, _)| *dir).filter(is_wanted).cloned());
        self.disks
            .retain(|(watch, _)| wanted.iter().any(|dir| disk::is_shared(dir, &watch.directory)));
        for dir in wanted {
            if !self
                .disks
                .iter()
                .any(|(watch, _)| disk::is_shared(&dir, &watch.directory))
            {
                let watch = Watch::new(dir, eviction.shared_disk.state.clone());
                self.disks.push((watch, Ledger::default()));
            }
        }
        for (watch, _) in &mut self.disks {
            let signal = own.iter().find(|(dir, _)| disk::is_shared(dir, &watch.directory));
            let capacity = disk::space(&watch.directory).map_or(0, |space| space.capacity);
            watch.disk.threshold_bytes = signal.map_or(0, |(_, signal)| eviction.thresholds.highest(*signal, capacity));
        }
    }

    /// Kills the pods that write to a claim. They are paused first, so that none restarts before the claim is marked.
    fn stop_claim(&mut self, claim: &ClaimDirectory, account: &Account, pods: &[PodWriter]) {
        let pods = Vec::from_iter(pods.iter().filter(|pod| pod.writes_to(claim)));
        for pod in &pods {
            self.processes(&pod.view).signal(ProcessSignal::STOP);
        }
        self.resuming.remove(&claim.volume);
        if let Err(error) = self.deps.volumes.set_full(&claim.volume, true) {
            tracing::warn!(volume = claim.volume, %error, "failed to mark a claim as full");
        }
        let title = format!("{}/{}", claim.namespace, claim.claim);
        let message = format!(
            "Killed at a use of {}, with a request of {}: {}",
            rank::bytes(account.used_bytes),
            rank::bytes(claim.request_bytes.unwrap_or(0)),
            full_claim_message(&title, &claim.volume)
        );
        for pod in pods {
            for container in pod
                .view
                .containers
                .iter()
                .filter(|one| one.state == ContainerState::ContainerRunning)
            {
                let file = format!("containers/{}/{}", container.name, container.attempt);
                // The termination message. The Event says the same if the disk has no room for it.
                let _ = std::fs::write(self.deps.volumes.pod_dir(pod.view.uid()).join(file), &message);
            }
            if claim.is_full {
                // The limit has not held, as with a runtime that does not know it.
                self.state().delay_successors(&pod.view.pod);
            }
            self.processes(&pod.view).signal(ProcessSignal::KILL);
            self.deps
                .eviction
                .recorder
                .warning(&pod.view.pod, REASON, message.clone());
        }
        tracing::warn!(
            claim = title,
            used_bytes = account.used_bytes,
            "stopped the writers of a claim"
        );
    }

    fn evict(&self, pod: &PodWriter, account: &Account) {
        self.processes(&pod.view).signal(ProcessSignal::STOP);
        let message = format!(
            "The node was low on resource: ephemeral-storage. The pod was using {} in emptyDirs and container layers, \
             request is {}, and the space that is left is promised to others. Write less, request ephemeral-storage, \
             or use a claim. ",
            rank::bytes(account.used_bytes),
            rank::bytes(account.request_bytes),
        );
        self.state().delay_successors(&pod.view.pod);
        let eviction = &self.deps.eviction;
        if eviction.evict(&pod.view, message, true, GRACE_S) {
            let evictions = &eviction.metrics.evictions;
            evictions.with_label_values(&[Signal::NodefsAvailable.name()]).inc();
        }
        self.processes(&pod.view).signal(ProcessSignal::KILL);
    }

    fn resume(&mut self, claim: &ClaimDirectory, pods: &[PodWriter]) {
        if let Err(error) = self.deps.volumes.set_full(&claim.volume, false) {
            tracing::warn!(volume = claim.volume, %error, "failed to allow writes to a claim again");
            return;
        }
        self.resuming.insert(claim.volume.clone(), Instant::now());
        for pod in pods.iter().filter(|pod| pod.writes_to(claim)) {
            let message = format!("The claim {} can be written again", claim.claim);
            self.deps
                .eviction
                .recorder
                .normal(&pod.view.pod, "DiskSpaceAvailable", message);
        }
    }

    /// Lets the running containers of the claims that have resumed write again.
    fn lift_limits(&mut self, survey: &Survey) {
        for pod in survey.pods.iter().filter(|pod| !pod.processes.is_empty()) {
            let claims = || survey.claims.iter().filter(|claim| pod.writes_to(claim));
            let Some(since) = claims().filter_map(|claim| self.resuming.get(&claim.volume)).max() else {
                continue;
            };
            if claims().any(|claim| self.deps.volumes.is_full(&claim.volume)) {
                continue;
            }
            let Err(error) = pod.processes.allow_writes() else {
                continue;
            };
            tracing::debug!(uid = pod.view.uid(), %error, "failed to lift the file size limit");
            // A restart lifts it too. The command that has freed the space gets time to finish.
            let policy = pod
                .view
                .pod
                .spec
                .as_ref()
                .and_then(|spec| spec.restart_policy.as_deref());
            if policy == Some("Always") && since.elapsed() > RESUMING / 3 {
                pod.processes.signal(ProcessSignal::KILL);
            }
        }
        self.resuming.retain(|_, since| since.elapsed() < RESUMING);
    }
}
