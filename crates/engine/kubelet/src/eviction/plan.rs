//! When the machine is short of something.

use std::collections::BTreeMap;

/// Something that a machine can run out of, under upstream's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// `memory.available`.
    MemoryAvailable,
    /// `pid.available`.
    PidAvailable,
    /// `nodefs.available`: the file system of the agent's directory.
    NodefsAvailable,
    /// `nodefs.inodesFree`.
    NodefsInodesFree,
    /// `imagefs.available`: that of the images, if it is another one.
    ImagefsAvailable,
    /// `imagefs.inodesFree`.
    ImagefsInodesFree,
}

impl Signal {
    /// Each of them.
    pub const ALL: [Self; 6] = [
        Self::MemoryAvailable,
        Self::PidAvailable,
        Self::NodefsAvailable,
        Self::NodefsInodesFree,
        Self::ImagefsAvailable,
        Self::ImagefsInodesFree,
    ];

    /// As settings and metrics have it.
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

    /// What is lacking, as messages have it.
    pub fn resource(self) -> &'static str {
        match self {
            Self::MemoryAvailable => "memory",
            Self::PidAvailable => "pids",
            Self::NodefsAvailable | Self::ImagefsAvailable => "ephemeral-storage",
            Self::NodefsInodesFree | Self::ImagefsInodesFree => "inodes",
        }
    }

    /// Whether images can be removed instead of pods.
    pub fn is_disk(self) -> bool {
        !matches!(self, Self::MemoryAvailable | Self::PidAvailable)
    }
}

/// What must be left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Least {
    /// So many bytes, files or processes.
    Amount(u64),
    /// So many percent of all there is.
    Percent(u8),
}

impl Least {
    /// The amount, given all there is.
    fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Percent(percent) => {
                u64::try_from(u128::from(capacity) * u128::from(percent) / 100).unwrap_or(u64::MAX)
            }
        }
    }
}

/// A threshold that may be passed for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Soft {
    /// What should be left.
    pub least: Least,
    /// So long less is borne before a pod goes, milliseconds.
    pub patience_ms: u64,
}

/// When pods are evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thresholds {
    /// What must be left of each. What isn't named is not looked after.
    pub least: BTreeMap<Signal, Least>,
    /// What should be left. Pods that go for this get time to end.
    pub soft: BTreeMap<Signal, Soft>,
    /// The most of that time, seconds.
    pub soft_grace_s_max: u32,
    /// So long the Node shows a pressure after it is over, milliseconds: no flapping.
    pub transition_ms: u64,
}

impl Default for Thresholds {
    /// The kubelet's, but for the space on disks: a tenth of one is a hundred gigabytes on many machines.
    fn default() -> Self {
        Self {
            least: BTreeMap::from([
                (Signal::MemoryAvailable, Least::Amount(100 << 20)),
                (Signal::NodefsAvailable, Least::Percent(5)),
                (Signal::NodefsInodesFree, Least::Percent(5)),
                (Signal::ImagefsAvailable, Least::Percent(5)),
                (Signal::ImagefsInodesFree, Least::Percent(5)),
            ]),
            soft: BTreeMap::new(),
            soft_grace_s_max: 0,
            transition_ms: 300_000,
        }
    }
}

/// How much there is of something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Observation {
    pub available: u64,
    pub capacity: u64,
}

/// A threshold that is passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shortage {
    pub signal: Signal,
    pub available: u64,
    pub least: u64,
    /// That of a soft threshold; a hard one has none.
    pub patience_ms: Option<u64>,
}

impl Thresholds {
    /// What must be left of something, given all there is.
    pub fn least(&self, signal: Signal, capacity: u64) -> u64 {
        self.least.get(&signal).map_or(0, |least| least.of(capacity))
    }

    /// What is short, the most urgent first.
    pub(super) fn met(&self, observations: &BTreeMap<Signal, Observation>) -> Vec<Shortage> {
        let hard = self.least.iter().map(|(signal, least)| (*signal, *least, None));
        let soft = self.soft.iter();
        let soft = soft.map(|(signal, soft)| (*signal, soft.least, Some(soft.patience_ms)));
        let passed = |(signal, least, patience_ms): (Signal, Least, Option<u64>)| {
            let seen = observations.get(&signal)?;
            let least = least.of(seen.capacity);
            (seen.available < least).then_some(Shortage {
                signal,
                available: seen.available,
                least,
                patience_ms,
            })
        };
        hard.chain(soft).filter_map(passed).collect()
    }
}

/// The conditions of the Node that tell of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    /// `MemoryPressure`.
    pub memory: bool,
    /// `DiskPressure`.
    pub disk: bool,
    /// `PIDPressure`.
    pub pids: bool,
}

/// When each was short last, milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(super) struct Met {
    memory_ms: Option<u64>,
    disk_ms: Option<u64>,
    pids_ms: Option<u64>,
    /// Since when soft thresholds are passed without a break.
    soft_since_ms: BTreeMap<Signal, u64>,
}

impl Met {
    /// Notes what is short now, and gives what the Node shows.
    pub fn note(&mut self, low: &[Shortage], transition_ms: u64, now_ms: u64) -> Pressure {
        let soft = low.iter().filter(|shortage| shortage.patience_ms.is_some());
        let since = |signal| (signal, self.soft_since_ms.get(&signal).copied().unwrap_or(now_ms));
        self.soft_since_ms = soft.map(|shortage| since(shortage.signal)).collect();
        for Shortage { signal, .. } in low {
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

    /// The first of the shortages just noted for which a pod has to go.
    pub fn due(&self, low: &[Shortage], now_ms: u64) -> Option<Shortage> {
        let is_due = |shortage: &Shortage| {
            let since_ms = self.soft_since_ms.get(&shortage.signal).copied().unwrap_or(now_ms);
            now_ms.saturating_sub(since_ms) >= shortage.patience_ms.unwrap_or(0)
        };
        low.iter().copied().find(is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(available: u64, capacity: u64) -> Observation {
        Observation { available, capacity }
    }

    #[test]
    fn what_is_short_is_told_in_order() {
        let thresholds = Thresholds::default();
        let all = BTreeMap::from([
            (Signal::NodefsAvailable, seen(4, 100)),
            (Signal::NodefsInodesFree, seen(5, 100)),
            (Signal::MemoryAvailable, seen(99 << 20, 4 << 30)),
            (Signal::PidAvailable, seen(0, 100)),
        ]);
        let low: Vec<Signal> = thresholds.met(&all).into_iter().map(|low| low.signal).collect();
        assert_eq!(low, [Signal::MemoryAvailable, Signal::NodefsAvailable]);
    }

    #[test]
    fn a_soft_threshold_has_to_be_passed_without_a_break() {
        let mut thresholds = Thresholds::default();
        let soft = Soft {
            least: Least::Percent(20),
            patience_ms: 30,
        };
        thresholds.soft.insert(Signal::NodefsAvailable, soft);
        let mut met = Met::default();
        // Time, what is left, whether the Node tells, and the threshold for which a pod goes.
        for (now_ms, available, is_told, due) in [
            (0, 19, true, None),
            (29, 19, true, None),
            (30, 20, false, None),
            (40, 19, true, None),
            (50, 4, true, Some(5)),
            (69, 19, true, None),
            (70, 19, true, Some(20)),
        ] {
            let low = thresholds.met(&BTreeMap::from([(Signal::NodefsAvailable, seen(available, 100))]));
            assert_eq!(met.note(&low, 0, now_ms).disk, is_told, "at {now_ms}");
            assert_eq!(met.due(&low, now_ms).map(|low| low.least), due, "at {now_ms}");
        }
    }

    #[test]
    fn a_pressure_lasts_a_while() {
        let mut met = Met::default();
        let low = Thresholds::default().met(&BTreeMap::from([(Signal::ImagefsAvailable, seen(0, 100))]));
        assert!(met.note(&low, 300_000, 1_000).disk);
        assert!(met.note(&[], 300_000, 300_999).disk);
        assert_eq!(met.note(&[], 300_000, 301_000), Pressure::default());
    }
}
