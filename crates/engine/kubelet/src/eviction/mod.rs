//! Eviction manager: node-pressure eviction for memory, disk and PIDs, and eviction of pods over their ephemeral
//! storage limits. [`space`] acts before the disk is under pressure.

mod limits;
mod plan;
mod rank;
pub(crate) mod shared_disk;
pub(crate) mod space;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::is_critical;
use engenho_podspec::status::Failure;
use foundation::tick::Ticks;

use self::plan::{MetThreshold, Observation, RecentUse, ThresholdHistory};
pub use self::plan::{Signal, SoftThreshold, ThresholdValue, Thresholds};
use self::shared_disk::{SharedDisk, SharedUsage};
use crate::events::{Kind, Recorder};
use crate::images::gc::ImageGc;
use crate::logs::last::LastLogs;
use crate::metrics::Metrics;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;
use crate::pod_view::PodView;
use crate::pods::plan::Termination;
use crate::pods::{PodWorkers, grace_within};
use crate::stats::{FsStats, NodeStats, StatsProvider, Summary};
use crate::{blocking, clock};

/// Interval between checks of the eviction thresholds.
const PERIOD: Duration = Duration::from_secs(10);
/// Ephemeral storage limits are checked once in this many periods.
const STORAGE_LIMITS_EVERY: u32 = 3;
/// Maximum wait for an evicted pod to release its resources before the next eviction, in milliseconds.
const CLEANUP_MS: u64 = 30_000;
/// Grace period for hard evictions, in seconds.
const GRACE_S: u32 = 1;
/// Maximum number of requests for snapshots' space in one period. Volumes may be growing meanwhile.
const RECLAIMS_MAX: usize = 3;

/// The eviction manager and its dependencies.
#[derive(Clone)]
pub(crate) struct EvictionManager {
    pub workers: Arc<PodWorkers>,
    pub pod_cache: Arc<PodCache>,
    pub stats: Arc<StatsProvider>,
    pub image_gc: Arc<ImageGc>,
    pub last_logs: Arc<LastLogs>,
    pub shared_disk: Arc<SharedDisk>,
    pub node: Arc<NodeState>,
    pub recorder: Recorder,
    pub metrics: Arc<Metrics>,
    pub thresholds: Thresholds,
}

impl EvictionManager {
    /// Monitors the thresholds and evicts pods until the future is dropped.
    pub(crate) async fn run(self) {
        let mut ticks = Ticks::every(PERIOD);
        let mut history = ThresholdHistory::default();
        let mut last_eviction: Option<(String, u64)> = None;
        let mut recent_use = RecentUse::default();
        let mut round = 0_u32;
        loop {
            ticks.tick().await;
            let mut met = self.met_thresholds().await;
            let mut filled_by_volumes = None;
            if let Some(usage) = self.shared_disk.usage().await {
                let growth_bytes = recent_use.growth_to(usage.other_bytes);
                let since_ms = last_eviction.as_ref().map_or(0, |(_, since_ms)| *since_ms);
                // The files of an evicted pod are about to be deleted.
                let may_reclaim = clock::now_ms().abs_diff(since_ms) >= CLEANUP_MS;
                let relief = self.relieve_shared_disk(&mut met, usage, growth_bytes, may_reclaim);
                filled_by_volumes = Box::pin(relief).await.then_some(usage.signal);
            }
            let active = self.active_pods();
            let now_ms = clock::now_ms();
            let pressure = history.record(&met, self.thresholds.transition_ms, now_ms);
            self.node.update_status(|status| &mut status.pressure, pressure);
            met.retain(|threshold| Some(threshold.signal) != filled_by_volumes);
            let due = history.due(&met, now_ms);
            let are_limits_due = round.is_multiple_of(STORAGE_LIMITS_EVERY)
                && active.iter().any(|view| limits::has_any(&view.allocated));
            round = round.wrapping_add(1);
            if due.is_none() && !are_limits_due {
                continue;
            }
            let summary = self.stats.summary().await;
            if self.evict_over_storage_limits(&summary, &active) {
                continue;
            }
            // Wait out the grace period of a soft eviction, unless a hard threshold is met meanwhile.
            let is_soft = due.is_some_and(|threshold| threshold.grace_period_ms.is_some());
            let grace_ms = u64::from(self.thresholds.soft_grace_s_max) * 1000 * u64::from(is_soft);
            let is_cleaning_up = last_eviction.as_ref().is_some_and(|(uid, since_ms)| {
                let is_active = active.iter().any(|view| view.pod.metadata.uid.as_ref() == Some(uid));
                is_active && now_ms.saturating_sub(*since_ms) < CLEANUP_MS + grace_ms
            });
            if is_cleaning_up {
                continue;
            }
            let Some(threshold) = due else {
                continue;
            };
            let signal = threshold.signal;
            let message = format!("Attempting to reclaim {}", signal.resource());
            self.recorder
                .node(&self.node.name(), Kind::Warning, "EvictionThresholdMet", message);
            if signal.is_disk() {
                self.reclaim_disk().await;
                let still = self.met_thresholds().await;
                if !still
                    .iter()
                    .any(|met| (met.signal, met.value) == (signal, threshold.value))
                {
                    continue;
                }
            }
            let is_shared = signal.is_disk() && !self.shared_disk.charges().await.is_empty();
            last_eviction = self.evict_first(&summary, &active, threshold, is_shared);
        }
    }

    /// Removes unused images, and then the last logs of pods if their disk is still too full.
    async fn reclaim_disk(&self) {
        self.image_gc.remove_unused().await;
        let is_nodefs = |met: &MetThreshold| matches!(met.signal, Signal::NodefsAvailable | Signal::NodefsInodesFree);
        if self.met_thresholds().await.iter().any(is_nodefs) {
            let last_logs = self.last_logs.clone();
            blocking::run("last log removal", move || last_logs.clear()).await;
        }
    }

    /// Returns the pods that have a ready sandbox and are not terminal.
    fn active_pods(&self) -> Vec<Arc<PodView>> {
        let mut views = self.pod_cache.active();
        views.retain(|view| view.sandbox.is_some());
        views
    }

    /// The space guard's reservation counts as free. So does the excess of a stopped claim: no eviction frees it, no
    /// snapshot must pay for it, and disk pressure would keep out the pod that deletes its files.
    async fn met_thresholds(&self) -> Vec<MetThreshold> {
        let mut observed = observations(&self.stats.node_stats().await);
        observed.retain(|signal, _| !signal.is_disk() || self.shared_disk.state.has_measured());
        for (signal, charges) in self.shared_disk.charges().await {
            if let Some(seen) = observed.get_mut(&signal) {
                seen.available += charges.reservation_bytes + charges.stopped_bytes;
            }
        }
        self.thresholds.met(&observed)
    }

    /// Has unused images and then snapshots make room on a disk with volumes, and updates `met`. Returns true if
    /// it is still too full, and evicting pods would not help. `growth_bytes` count as written by pods.
    async fn relieve_shared_disk(
        &self,
        met: &mut Vec<MetThreshold>,
        usage: SharedUsage,
        growth_bytes: u64,
        may_reclaim: bool,
    ) -> bool {
        let highest = |met: &[MetThreshold]| {
            let own = met.iter().filter(|threshold| threshold.signal == usage.signal);
            own.max_by_key(|threshold| threshold.value).copied()
        };
        if highest(met).is_none() {
            return false;
        }
        self.reclaim_disk().await;
        let summary = self.stats.summary().await;
        let pods = candidates(&summary, &self.active_pods());
        let excesses = pods.iter().map(|pod| pod.disk.used.saturating_sub(pod.disk.requested));
        let pod_bytes = excesses.fold(growth_bytes, u64::saturating_add);
        let warn = |reason: &'static str, cause: &str| {
            let message = format!("{cause}; run `engenho volume usage` on the node, and free some space");
            self.recorder.node(&self.node.name(), Kind::Warning, reason, message);
        };
        for attempt in 0.. {
            *met = self.met_thresholds().await;
            let Some(threshold) = highest(met).filter(|it| it.is_due_to_volumes(usage.volume_bytes, pod_bytes)) else {
                return false;
            };
            if !may_reclaim {
                return true;
            }
            let bytes = plan::hard_shortfall(met, usage.signal);
            if bytes > 0 && attempt < RECLAIMS_MAX && self.shared_disk.reclaim(bytes).await {
                warn(
                    "VolumeSnapshotsGivenUp",
                    "Gave up volume snapshots to avoid disk pressure",
                );
            } else if threshold.is_disk_exhausted() {
                return false;
            } else {
                break;
            }
        }
        warn(
            "EvictionSkipped",
            "The disk is nearly full, and pods take too little of it to be evicted",
        );
        true
    }

    /// Evicts the pods that exceed an ephemeral storage limit. Returns true if it evicted any.
    fn evict_over_storage_limits(&self, summary: &Summary, active: &[Arc<PodView>]) -> bool {
        let mut is_any = false;
        for view in active.iter().filter(|view| !is_critical(&view.pod)) {
            let uid = view.pod.metadata.uid.as_deref().unwrap_or_default();
            let stats = summary.pods.iter().find(|stats| stats.pod_ref.uid == uid);
            let Some(message) = stats.and_then(|stats| limits::exceeded(&view.allocated, stats)) else {
                continue;
            };
            is_any |= self.evict(view, message, false, GRACE_S);
        }
        is_any
    }

    /// Evicts the highest-ranked candidate. Returns its UID and the time of the eviction. On a disk that
    /// `is_shared` with claims, a pod that takes little of it is no candidate.
    fn evict_first(
        &self,
        summary: &Summary,
        active: &[Arc<PodView>],
        threshold: MetThreshold,
        is_shared: bool,
    ) -> Option<(String, u64)> {
        let signal = threshold.signal;
        let mut candidates = candidates(summary, active.iter().filter(|view| !view.is_terminating));
        candidates.retain(|candidate| !is_shared || candidate.adds_to(signal, threshold.value));
        let first = rank::first(candidates, signal)?;
        let view = active
            .iter()
            .find(|view| view.pod.metadata.uid.as_ref() == Some(&first.uid))?;
        let message = rank::message(&first, signal, threshold.value, threshold.available);
        let grace_s = match threshold.grace_period_ms {
            Some(_) => grace_within(&view.pod, self.thresholds.soft_grace_s_max.into()),
            None => GRACE_S,
        };
        let evictions = self.metrics.evictions.with_label_values(&[signal.name()]);
        self.evict(view, message, true, grace_s).then(|| {
            evictions.inc();
            (first.uid, clock::now_ms())
        })
    }

    /// Evicts one pod. Returns false if the pod is already terminating or gone.
    fn evict(&self, view: &PodView, message: String, is_disruption: bool, grace_s: u32) -> bool {
        if view.is_terminating {
            return false;
        }
        let uid = view.pod.metadata.uid.as_deref().unwrap_or_default();
        self.recorder.warning(&view.pod, "Evicted", message.clone());
        let termination = Termination {
            grace_s: Some(grace_s),
            failure: Some(Failure {
                reason: "Evicted".to_owned(),
                message,
                is_disruption,
            }),
        };
        self.workers.terminate(uid, termination)
    }
}

/// Returns the pods that may be evicted, with their usage.
fn candidates<'a>(summary: &Summary, views: impl IntoIterator<Item = &'a Arc<PodView>>) -> Vec<rank::Candidate> {
    let evictable = views.into_iter().filter(|view| !is_critical(&view.pod));
    let candidates = evictable.map(|view| {
        let uid = view.pod.metadata.uid.as_deref().unwrap_or_default();
        let stats = summary.pods.iter().find(|stats| stats.pod_ref.uid == uid);
        rank::Candidate::new(&view.allocated, stats)
    });
    candidates.collect()
}

/// Extracts the eviction signals from the node's stats.
fn observations(node: &NodeStats) -> BTreeMap<Signal, Observation> {
    let mut all = BTreeMap::new();
    let mut note = |signal, available: Option<u64>, capacity: Option<u64>| {
        if let (Some(available), Some(capacity)) = (available, capacity) {
            all.insert(signal, Observation { available, capacity });
        }
    };
    if let Some(memory) = &node.memory {
        let capacity = memory
            .available_bytes
            .zip(memory.working_set_bytes)
            .map(|(free, used)| free + used);
        note(Signal::MemoryAvailable, memory.available_bytes, capacity);
    }
    let mut space = |fs: Option<&FsStats>, bytes, inodes| {
        let Some(fs) = fs else { return };
        note(bytes, fs.available_bytes, fs.capacity_bytes);
        // File systems without an inode limit report 0 inodes.
        note(inodes, fs.inodes_free, fs.inodes.filter(|inodes| *inodes > 0));
    };
    space(node.fs.as_ref(), Signal::NodefsAvailable, Signal::NodefsInodesFree);
    let images = node.runtime.as_ref().and_then(|runtime| runtime.image_fs.as_ref());
    // If images are on the node's root file system, the nodefs thresholds apply.
    let is_same = |images: &&FsStats| {
        let own = node.fs.as_ref();
        own.is_some_and(|own| own.capacity_bytes == images.capacity_bytes && own.inodes == images.inodes)
    };
    let images = images.filter(|images| !is_same(images));
    space(images, Signal::ImagefsAvailable, Signal::ImagefsInodesFree);
    if let Some((most, running)) = node.rlimit.as_ref().and_then(|limit| limit.max_pid.zip(limit.running)) {
        let free = u64::try_from(most.saturating_sub(running)).unwrap_or(0);
        note(Signal::PidAvailable, Some(free), u64::try_from(most).ok());
    }
    all
}
