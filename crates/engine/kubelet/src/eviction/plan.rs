//! Eviction signals, hard and soft eviction thresholds, and node pressure conditions. No I/O.

use std::collections::{BTreeMap, VecDeque};

use crate::node_report::Pressure;

/// An eviction signal, named as upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// `memory.available`.
    MemoryAvailable,
    /// `pid.available`.
    PidAvailable,
    /// `nodefs.available`: the file system of the kubelet's root directory.
    NodefsAvailable,
    /// `nodefs.inodesFree`.
    NodefsInodesFree,
    /// `imagefs.available`: the image file system, if it is a separate one.
    ImagefsAvailable,
    /// `imagefs.inodesFree`.
    ImagefsInodesFree,
}

impl Signal {
    /// All signals.
    pub const ALL: [Self; 6] = [
        Self::MemoryAvailable,
        Self::PidAvailable,
        Self::NodefsAvailable,
        Self::NodefsInodesFree,
        Self::ImagefsAvailable,
        Self::ImagefsInodesFree,
    ];

    /// Returns the name used in the configuration and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::MemoryAvailable => "memory.available",
            Self::PidAvailable => "pid.available",
            Self::NodefsAvailable => "nodefs.available",
            Self::NodefsInodesFree => "nodefs.inodesFree",
            Self::ImagefsAvailable => "imagefs.available",
            Self::ImagefsInodesFree => "imagefs.inodesFree",
        }
    }

    /// Returns the resource name used in eviction messages.
    pub fn resource(self) -> &'static str {
        match self {
            Self::MemoryAvailable => "memory",
            Self::PidAvailable => "pids",
            Self::NodefsAvailable | Self::ImagefsAvailable => "ephemeral-storage",
            Self::NodefsInodesFree | Self::ImagefsInodesFree => "inodes",
        }
    }

    /// Returns true for disk signals, which image GC may relieve without evicting pods.
    pub fn is_disk(self) -> bool {
        !matches!(self, Self::MemoryAvailable | Self::PidAvailable)
    }
}

/// The value of an eviction threshold: the minimum that must remain available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ThresholdValue {
    /// An absolute number of bytes, inodes or PIDs.
    Amount(u64),
    /// A percentage of the capacity.
    Percent(u8),
}

impl ThresholdValue {
    /// Returns the absolute value for a capacity.
    fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Percent(percent) => {
                u64::try_from(u128::from(capacity) * u128::from(percent) / 100).unwrap_or(u64::MAX)
            }
        }
    }
}

/// A soft eviction threshold, which may be met for a grace period before pods are evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftThreshold {
    /// The minimum that should remain available.
    pub value: ThresholdValue,
    /// `evictionSoftGracePeriod`, in milliseconds.
    pub grace_period_ms: u64,
}

/// Eviction thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thresholds {
    /// Hard thresholds (`evictionHard`). Signals that are not listed have none.
    pub hard: BTreeMap<Signal, ThresholdValue>,
    /// Soft thresholds (`evictionSoft`). Pods evicted for these terminate gracefully.
    pub soft: BTreeMap<Signal, SoftThreshold>,
    /// Maximum termination grace period of a soft eviction (`evictionMaxPodGracePeriod`), in seconds.
    pub soft_grace_s_max: u32,
    /// Time that a pressure condition stays true after the pressure has ended (`evictionPressureTransitionPeriod`), in
    /// milliseconds. It prevents flapping.
    pub transition_ms: u64,
}

impl Default for Thresholds {
    /// Upstream's defaults, except for disk space: 10% of a disk is a hundred gigabytes on many machines.
    fn default() -> Self {
        Self {
            hard: BTreeMap::from([
                (Signal::MemoryAvailable, ThresholdValue::Amount(100 << 20)),
                (Signal::NodefsAvailable, ThresholdValue::Percent(5)),
                (Signal::NodefsInodesFree, ThresholdValue::Percent(5)),
                (Signal::ImagefsAvailable, ThresholdValue::Percent(5)),
                (Signal::ImagefsInodesFree, ThresholdValue::Percent(5)),
            ]),
            soft: BTreeMap::new(),
            soft_grace_s_max: 0,
            transition_ms: 300_000,
        }
    }
}

/// The observed value of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Observation {
    pub available: u64,
    pub capacity: u64,
}

/// A threshold that is met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MetThreshold {
    pub signal: Signal,
    pub available: u64,
    pub value: u64,
    /// Grace period of a soft threshold; `None` for a hard one.
    pub grace_period_ms: Option<u64>,
}

impl MetThreshold {
    /// Returns the amount that must be freed.
    pub(crate) fn shortfall(&self) -> u64 {
        self.value - self.available
    }

    /// Returns true if the volumes on the disk must make room, and not the pods. `pod_bytes` is the use of all pods
    /// beyond their requests.
    ///
    /// Pods that are spared leave half of the threshold free. Beyond that they go first, because a snapshot is data.
    pub(crate) fn is_due_to_volumes(&self, volume_bytes: u64, pod_bytes: u64) -> bool {
        volume_bytes >= self.shortfall() && pod_bytes < self.value / 2
    }

    /// Returns true if less is free than volumes ever leave, so that something else is filling the disk.
    pub(crate) fn is_disk_exhausted(&self) -> bool {
        self.available < (self.value / 4).min(512 << 20)
    }
}

/// Returns the amount by which a signal is below its hard threshold. No snapshot is given up for a soft one.
pub(super) fn hard_shortfall(met: &[MetThreshold], signal: Signal) -> u64 {
    let is_hard = |threshold: &&MetThreshold| threshold.signal == signal && threshold.grace_period_ms.is_none();
    met.iter().find(is_hard).map_or(0, MetThreshold::shortfall)
}

/// The recent use of a disk by everything but volumes. It shows a pod's growth before the pod's cached stats do.
#[derive(Debug, Default)]
pub(super) struct RecentUse(VecDeque<u64>);

impl RecentUse {
    /// The number of periods for which a pod's disk usage may be cached.
    const PERIODS: usize = 9;

    /// Adds this period's use, and returns its growth over the lowest recent one.
    pub(crate) fn growth_to(&mut self, used_bytes: u64) -> u64 {
        self.0.truncate(Self::PERIODS);
        self.0.push_front(used_bytes);
        used_bytes - self.0.iter().fold(used_bytes, |lowest, bytes| lowest.min(*bytes))
    }
}

impl Thresholds {
    /// Returns the absolute hard threshold of a signal for a capacity, or 0 if the signal has none.
    pub fn hard_threshold(&self, signal: Signal, capacity: u64) -> u64 {
        self.hard.get(&signal).map_or(0, |value| value.of(capacity))
    }

    /// Returns the higher of a signal's hard and soft thresholds, or 0 if it has none.
    pub fn highest(&self, signal: Signal, capacity: u64) -> u64 {
        let soft = self.soft.get(&signal).map_or(0, |soft| soft.value.of(capacity));
        soft.max(self.hard_threshold(signal, capacity))
    }

    /// Returns the thresholds that are met, most urgent first.
    pub(super) fn met(&self, observations: &BTreeMap<Signal, Observation>) -> Vec<MetThreshold> {
        let hard = self.hard.iter().map(|(signal, value)| (*signal, *value, None));
        let soft = self.soft.iter();
        let soft = soft.map(|(signal, soft)| (*signal, soft.value, Some(soft.grace_period_ms)));
        let passed = |(signal, value, grace_period_ms): (Signal, ThresholdValue, Option<u64>)| {
            let seen = observations.get(&signal)?;
            let value = value.of(seen.capacity);
            (seen.available < value).then_some(MetThreshold {
                signal,
                available: seen.available,
                value,
                grace_period_ms,
            })
        };
        hard.chain(soft).filter_map(passed).collect()
    }
}

/// The last time that each kind of threshold was met, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(super) struct ThresholdHistory {
    memory_ms: Option<u64>,
    disk_ms: Option<u64>,
    pids_ms: Option<u64>,
    /// The time since which each soft threshold has been met continuously.
    soft_since_ms: BTreeMap<Signal, u64>,
}

impl ThresholdHistory {
    /// Records the thresholds that are met now, and returns the Node's pressure conditions.
    pub(crate) fn record(&mut self, met: &[MetThreshold], transition_ms: u64, now_ms: u64) -> Pressure {
        let soft = met.iter().filter(|threshold| threshold.grace_period_ms.is_some());
        let since = |signal| (signal, self.soft_since_ms.get(&signal).copied().unwrap_or(now_ms));
        self.soft_since_ms = soft.map(|threshold| since(threshold.signal)).collect();
        for MetThreshold { signal, .. } in met {
            let last = match signal {
                Signal::MemoryAvailable => &mut self.memory_ms,
                Signal::PidAvailable => &mut self.pids_ms,
                _ => &mut self.disk_ms,
            };
            *last = Some(now_ms);
        }
        let holds = |last: Option<u64>| last.is_some_and(|last| now_ms.saturating_sub(last) < transition_ms.max(1));
        Pressure {
            memory: holds(self.memory_ms),
            disk: holds(self.disk_ms),
            pids: holds(self.pids_ms),
        }
    }

    /// Returns the first of the thresholds just recorded whose grace period has elapsed.
    pub(crate) fn due(&self, met: &[MetThreshold], now_ms: u64) -> Option<MetThreshold> {
        let is_due = |threshold: &MetThreshold| {
            let since_ms = self.soft_since_ms.get(&threshold.signal).copied().unwrap_or(now_ms);
            now_ms.saturating_sub(since_ms) >= threshold.grace_period_ms.unwrap_or(0)
        };
        met.iter().copied().find(is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(available: u64, capacity: u64) -> Observation {
        Observation { available, capacity }
    }

    #[test]
    fn met_thresholds_are_ordered_by_urgency() {
        let thresholds = Thresholds::default();
        let all = BTreeMap::from([
            (Signal::NodefsAvailable, seen(4, 100)),
            (Signal::NodefsInodesFree, seen(5, 100)),
            (Signal::MemoryAvailable, seen(99 << 20, 4 << 30)),
            (Signal::PidAvailable, seen(0, 100)),
        ]);
        let met: Vec<Signal> = thresholds.met(&all).into_iter().map(|met| met.signal).collect();
        assert_eq!(met, [Signal::MemoryAvailable, Signal::NodefsAvailable]);
    }

    #[test]
    fn soft_threshold_must_be_met_for_its_whole_grace_period() {
        let mut thresholds = Thresholds::default();
        let soft = SoftThreshold {
            value: ThresholdValue::Percent(20),
            grace_period_ms: 30,
        };
        thresholds.soft.insert(Signal::NodefsAvailable, soft);
        let mut history = ThresholdHistory::default();
        // Time, available space, DiskPressure, and the threshold that triggers an eviction.
        for (now_ms, available, has_pressure, due) in [
            (0, 19, true, None),
            (29, 19, true, None),
            (30, 20, false, None),
            (40, 19, true, None),
            (50, 4, true, Some(5)),
            (69, 19, true, None),
            (70, 19, true, Some(20)),
        ] {
            let met = thresholds.met(&BTreeMap::from([(Signal::NodefsAvailable, seen(available, 100))]));
            assert_eq!(history.record(&met, 0, now_ms).disk, has_pressure, "at {now_ms}");
            assert_eq!(history.due(&met, now_ms).map(|met| met.value), due, "at {now_ms}");
        }
    }

    #[test]
    fn pressure_condition_lasts_for_the_transition_period() {
        let mut history = ThresholdHistory::default();
        let met = Thresholds::default().met(&BTreeMap::from([(Signal::ImagefsAvailable, seen(0, 100))]));
        assert!(history.record(&met, 300_000, 1_000).disk);
        assert!(history.record(&[], 300_000, 300_999).disk);
        assert_eq!(history.record(&[], 300_000, 301_000), Pressure::default());
    }

    #[test]
    fn growth_counts_until_the_stats_of_pods_show_it() {
        let mut recent = RecentUse::default();
        assert_eq!([50, 40, 70].map(|bytes| recent.growth_to(bytes)), [0, 0, 30]);
        let later = (0..20).take_while(|_| recent.growth_to(70) == 30);
        assert_eq!(later.count(), RecentUse::PERIODS - 1);
    }

    #[test]
    fn volumes_make_room_unless_they_are_too_small_or_pods_take_much() {
        let threshold = MetThreshold {
            signal: Signal::NodefsAvailable,
            available: 90,
            value: 100,
            grace_period_ms: None,
        };
        assert!(threshold.is_due_to_volumes(10, 49));
        assert!(!threshold.is_due_to_volumes(9, 0) && !threshold.is_due_to_volumes(1000, 50));
        let is_exhausted = |available| MetThreshold { available, ..threshold }.is_disk_exhausted();
        assert_eq!([24, 25].map(is_exhausted), [true, false]);
    }

    #[test]
    fn snapshots_make_room_only_for_the_hard_threshold() {
        let met = [(Some(1000), 300), (None, 100)].map(|(grace_period_ms, value)| MetThreshold {
            signal: Signal::NodefsAvailable,
            available: 90,
            value,
            grace_period_ms,
        });
        assert_eq!(hard_shortfall(&met, Signal::NodefsAvailable), 10);
        assert_eq!(hard_shortfall(&met[..1], Signal::NodefsAvailable), 0);
        assert_eq!(hard_shortfall(&met, Signal::ImagefsAvailable), 0);
    }
}
