//! Eviction manager: node-pressure eviction for memory, disk and PIDs, and eviction of pods over their ephemeral
//! storage limits.

mod limits;
mod plan;
mod rank;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::is_critical;
use engenho_podspec::status::Failure;
use tokio::time::{MissedTickBehavior, interval};

pub use self::plan::{Least, Pressure, Signal, Soft, Thresholds};
use self::plan::{Met, Observation, Shortage};
use crate::clock;
use crate::collect;
use crate::events::Kind;
use crate::handle::PodView;
use crate::pods::plan::End;
use crate::pods::{Pods, grace_within};
use crate::shared::Shared;
use crate::stats::{FsStats, NodeStats, Summary};

/// Interval between checks of the eviction thresholds.
const PERIOD: Duration = Duration::from_secs(10);
/// Ephemeral storage limits are checked once in this many periods.
const PODS_EACH: u32 = 3;
/// Maximum wait for an evicted pod to release its resources before the next eviction, in milliseconds.
const CLEANUP_MS: u64 = 30_000;
/// Grace period for hard evictions, in seconds.
const GRACE_S: u32 = 1;

/// Monitors the thresholds and evicts pods until the future is dropped.
pub(crate) async fn run(pods: Arc<Pods>) {
    let shared = pods.shared().clone();
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut met = Met::default();
    let mut last: Option<(String, u64)> = None;
    let mut round = 0_u32;
    loop {
        ticks.tick().await;
        let active = active(&shared);
        let now_ms = clock::now_ms();
        let thresholds = &shared.tuning.eviction;
        let low = thresholds.met(&observations(&shared.gatherer.node(&shared).await));
        let pressure = met.note(&low, thresholds.transition_ms, now_ms);
        shared.facts.send_if_modified(|facts| {
            let is_news = facts.pressure != pressure;
            if is_news {
                Arc::make_mut(facts).pressure = pressure;
            }
            is_news
        });
        let due = met.due(&low, now_ms);
        let are_pods_due = round.is_multiple_of(PODS_EACH) && active.iter().any(|view| limits::has_any(&view.granted));
        round = round.wrapping_add(1);
        if due.is_none() && !are_pods_due {
            continue;
        }
        let summary = shared.gatherer.summary(&shared).await;
        if evict_greedy(&pods, &summary, &active) {
            continue;
        }
        // Wait out the grace period of a soft eviction, unless a hard threshold is met meanwhile.
        let is_patient = due.is_some_and(|shortage| shortage.patience_ms.is_some());
        let is_ending = |(uid, since_ms): &(String, u64)| {
            let is_here = active.iter().any(|view| view.pod.metadata.uid.as_ref() == Some(uid));
            let grace_ms = u64::from(thresholds.soft_grace_s_max) * 1000 * u64::from(is_patient);
            is_here && now_ms.saturating_sub(*since_ms) < CLEANUP_MS + grace_ms
        };
        if last.as_ref().is_some_and(is_ending) {
            continue;
        }
        let Some(shortage) = due else {
            continue;
        };
        let signal = shortage.signal;
        let message = format!("Attempting to reclaim {}", signal.resource());
        shared
            .recorder
            .node(&shared.node_name(), Kind::Warning, "EvictionThresholdMet", message);
        if signal.is_disk() {
            collect::images(&shared, true).await;
            let still = thresholds.met(&observations(&shared.gatherer.node(&shared).await));
            if !still
                .iter()
                .any(|low| (low.signal, low.least) == (signal, shortage.least))
            {
                continue;
            }
        }
        last = evict(&pods, &summary, &active, shortage);
    }
}

fn active(shared: &Shared) -> Vec<Arc<PodView>> {
    let mut views = shared.table.active();
    views.retain(|view| view.sandbox.is_some());
    views
}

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

/// Evicts the pods that exceed an ephemeral storage limit. Returns true if it evicted any.
fn evict_greedy(pods: &Pods, summary: &Summary, active: &[Arc<PodView>]) -> bool {
    let mut is_any = false;
    for view in active.iter().filter(|view| !is_critical(&view.pod)) {
        let uid = view.pod.metadata.uid.as_deref().unwrap_or_default();
        let stats = summary.pods.iter().find(|stats| stats.pod_ref.uid == uid);
        let Some(message) = stats.and_then(|stats| limits::exceeded(&view.granted, stats)) else {
            continue;
        };
        is_any |= end(pods, view, message, false, GRACE_S);
    }
    is_any
}

/// Evicts the highest-ranked candidate. Returns its UID and the time of the eviction.
fn evict(pods: &Pods, summary: &Summary, active: &[Arc<PodView>], shortage: Shortage) -> Option<(String, u64)> {
    let signal = shortage.signal;
    let candidates = active.iter().filter(|view| !view.is_ending && !is_critical(&view.pod));
    let candidates = candidates.map(|view| {
        let uid = view.pod.metadata.uid.as_deref().unwrap_or_default();
        let stats = summary.pods.iter().find(|stats| stats.pod_ref.uid == uid);
        rank::Candidate::new(&view.granted, stats)
    });
    let first = rank::first(candidates.collect(), signal)?;
    let view = active
        .iter()
        .find(|view| view.pod.metadata.uid.as_ref() == Some(&first.uid))?;
    let message = rank::message(&first, signal, shortage.least, shortage.available);
    let grace_s = match shortage.patience_ms {
        Some(_) => grace_within(&view.pod, pods.shared().tuning.eviction.soft_grace_s_max.into()),
        None => GRACE_S,
    };
    let name = pods.shared().metrics.evictions.with_label_values(&[signal.name()]);
    end(pods, view, message, true, grace_s).then(|| {
        name.inc();
        (first.uid, clock::now_ms())
    })
}

fn end(pods: &Pods, view: &PodView, message: String, is_disruption: bool, grace_s: u32) -> bool {
    if view.is_ending {
        return false;
    }
    let uid = view.pod.metadata.uid.as_deref().unwrap_or_default();
    pods.shared().recorder.warning(&view.pod, "Evicted", message.clone());
    pods.end(
        uid,
        End {
            grace_s: Some(grace_s),
            failure: Some(Failure {
                reason: "Evicted".to_owned(),
                message,
                is_disruption,
            }),
        },
    )
}
