//! The thread that guards one disk, and stops and resumes its writers. Neither busy tasks nor another disk delay it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use engenho_cri::v1::ContainerState;
use engenho_mounts::local_path::ClaimDirectory;
use engenho_podspec::cgroups::pod_cgroup;
use foundation::task::Thread;
use rustix::process::Signal as ProcessSignal;
use tokio_util::sync::CancellationToken;

use super::audit::{self, Books, Writer};
use super::processes::Processes;
use super::survey::{PodWriter, Survey};
use super::watch::Watch;
use super::{SURVEY_INTERVAL, SURVEY_INTERVAL_MIN, SURVEY_INTERVAL_STOPPED, SpaceGuard, rest_after};
use crate::disk;
use crate::disk_state::{DiskState, REASON, full_claim};
use crate::eviction::{GRACE_S, Signal};
use crate::pod_view::PodView;

/// Time after a claim has resumed in which its containers may still start with the file size limit.
const RESUMING: Duration = Duration::from_secs(30);
/// Interval of the check whether the walk of a large directory has ended.
const WALK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Ends a guard's thread when it is dropped.
pub(super) struct GuardHandle {
    stop: CancellationToken,
    has_measured: Arc<AtomicBool>,
    state: Arc<DiskState>,
}

impl GuardHandle {
    /// Returns true once the use of all directories has been known.
    pub(crate) fn has_measured(&self) -> bool {
        self.has_measured.load(Ordering::Acquire)
    }
}

impl Drop for GuardHandle {
    fn drop(&mut self) {
        self.stop.cancel();
        self.state.wake();
    }
}

/// Starts to guard the disk of a lasting directory. `images_dir` is that of the container images.
pub(super) fn start(deps: SpaceGuard, directory: PathBuf, images_dir: Option<PathBuf>) -> Option<GuardHandle> {
    let (stop, has_measured) = (CancellationToken::new(), Arc::<AtomicBool>::default());
    let state = deps.state().clone();
    let guard = Guard {
        watch: Watch::new(directory, state.clone()),
        deps,
        images_dir,
        stop: stop.clone(),
        has_measured: has_measured.clone(),
        books: Books::default(),
        layers: BTreeMap::new(),
        resuming: BTreeMap::new(),
    };
    if let Err(error) = Thread::critical("space guard").spawn(move || guard.run()) {
        tracing::error!(%error, "failed to start the space guard");
        return None;
    }
    Some(GuardHandle {
        stop,
        has_measured,
        state,
    })
}

struct Guard {
    deps: SpaceGuard,
    images_dir: Option<PathBuf>,
    stop: CancellationToken,
    has_measured: Arc<AtomicBool>,
    watch: Watch,
    books: Books,
    /// The container layers by pod UID. A layer outlives its processes.
    layers: BTreeMap<String, BTreeSet<PathBuf>>,
    /// The time at which each volume has resumed.
    resuming: BTreeMap<String, Instant>,
}

impl Guard {
    fn state(&self) -> &Arc<DiskState> {
        self.deps.state()
    }

    fn run(mut self) {
        let mut surveyed = Instant::now();
        let mut period = Duration::ZERO;
        let mut period_min = SURVEY_INTERVAL_MIN;
        let mut wakeups = 0;
        while !self.stop.is_cancelled() {
            self.watch.read();
            let is_periodic = surveyed.elapsed() >= period;
            if is_periodic || self.watch.needs_measurement() || self.books.ledger.has_result() {
                let began = Instant::now();
                if is_periodic {
                    self.watch.retry_reservation();
                }
                let has_stopped = self.pass();
                if is_periodic {
                    period_min = rest_after(began.elapsed());
                    surveyed = Instant::now();
                    period = SURVEY_INTERVAL;
                }
                if has_stopped {
                    period = period.min(SURVEY_INTERVAL_STOPPED);
                }
            }
            let poll = self.books.ledger.is_walking().then_some(WALK_POLL_INTERVAL);
            let intervals = self.watch.interval().into_iter().chain(poll);
            let limit = intervals.fold(period.saturating_sub(surveyed.elapsed()), Duration::min);
            if self.state().wait(&mut wakeups, limit) {
                period = period_min;
            }
        }
    }

    /// Measures the disk. Returns true if a claim is stopped, or has just resumed.
    fn pass(&mut self) -> bool {
        let Some(mut survey) = self.deps.survey() else {
            return false;
        };
        self.set_thresholds();
        self.find_processes(&mut survey.pods);
        let images = self.deps.images_beside(&self.watch.directory);
        let is_stopped = || self.stop.is_cancelled();
        let findings = audit::audit(&survey, &images, &mut self.watch, &mut self.books, &is_stopped);
        if self.stop.is_cancelled() {
            return false;
        }
        self.state().set_charges(&self.watch.directory, findings.charges);
        if self.books.ledger.is_complete() && !self.has_measured.swap(true, Ordering::AcqRel) {
            self.state().wake();
        }
        let has_stopped = !findings.to_stop.is_empty() || survey.claims.iter().any(|claim| claim.is_full);
        for (writer, usage) in findings.to_stop {
            match writer {
                Writer::Claim(claim) => self.stop_claim(claim, &usage, &survey.pods),
                Writer::Pod(pod) => self.evict(pod, &usage),
            }
        }
        for claim in findings.to_resume {
            self.resume(claim, &survey.pods);
        }
        self.lift_limits(&survey);
        has_stopped || !self.resuming.is_empty()
    }

    /// Tells the watch the kubelet's eviction thresholds, if the kubelet uses this disk.
    fn set_thresholds(&mut self) {
        let (eviction, watch) = (&self.deps.eviction, &mut self.watch);
        let is_here = |directory: &PathBuf| disk::is_shared(directory, &watch.directory);
        let (bytes, inodes) = if is_here(&eviction.shared_disk.dir) {
            (Signal::NodefsAvailable, Signal::NodefsInodesFree)
        } else if self.images_dir.as_ref().is_some_and(is_here) {
            (Signal::ImagefsAvailable, Signal::ImagefsInodesFree)
        } else {
            return;
        };
        watch.disk.threshold_bytes = eviction.thresholds.highest(bytes, watch.disk.total_bytes);
        watch.inodes.threshold = eviction.thresholds.highest(inodes, watch.inodes.total);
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

    /// Kills the pods that write to a claim. They are paused first, so that none restarts before the claim is marked.
    fn stop_claim(&mut self, claim: &ClaimDirectory, usage: &str, pods: &[PodWriter]) {
        let pods = Vec::from_iter(pods.iter().filter(|pod| pod.writes_to(claim)));
        for pod in &pods {
            self.processes(&pod.view).signal(ProcessSignal::STOP);
        }
        self.resuming.remove(&claim.volume);
        if let Err(error) = self.deps.volumes.set_full(&claim.volume, true) {
            tracing::warn!(volume = claim.volume, %error, "failed to mark a claim as full");
        }
        let title = format!("{}/{}", claim.namespace, claim.claim);
        let message = format!("Killed at a use of {usage}: {}", full_claim(&title, &claim.volume));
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
        self.books.ledger.invalidate(&claim.path);
        tracing::warn!(claim = title, usage, "stopped the writers of a claim");
    }

    fn evict(&self, pod: &PodWriter, usage: &str) {
        self.processes(&pod.view).signal(ProcessSignal::STOP);
        let message = format!(
            "The node was low on resource: ephemeral-storage. The pod's emptyDirs and container layers were using \
             {usage}, and the space that is left is promised to others. Write less, request ephemeral-storage, or use \
             a claim. "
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
