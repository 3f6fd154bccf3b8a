//! The decision to trim a file system. A trim writes to every replica, so it needs a sign that blocks were freed.

use std::time::Duration;

/// The freed space that is worth a trim, and the least time since the last one.
const USUAL: (u64, Duration) = (16 << 20, Duration::from_secs(5 * 60));
/// The same while the host is short of space.
const URGENT: (u64, Duration) = (1 << 20, Duration::from_secs(30));
/// The written data that is worth a trim without another sign, and the least time since the last one.
const DAILY: (u64, Duration) = (64 << 20, Duration::from_secs(24 * 60 * 60));

/// One measurement of a volume.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// The data path's counter, which restarts with it.
    pub written_bytes: u64,
    /// The space in use in the file system.
    pub used_bytes: u64,
    /// The disk space of this node's replica, if it has one.
    pub image_bytes: Option<u64>,
}

impl Usage {
    /// Returns the space that the image takes beyond the files. Some of it is the file system's own.
    fn excess_bytes(self) -> u64 {
        self.image_bytes.unwrap_or(0).saturating_sub(self.used_bytes)
    }
}

/// The state of a volume's surroundings.
#[derive(Clone, Copy, Default)]
pub(super) struct Conditions {
    pub is_short_of_space: bool,
    pub has_snapshots: bool,
}

/// The changes of a file system since its last trim. Times count from any fixed moment.
#[derive(Default)]
pub(super) struct Ledger {
    attempted_at: Option<Duration>,
    counter: u64,
    written_bytes: u64,
    used_bytes_max: u64,
    /// The excess that the last trim did not remove.
    excess_bytes: u64,
}

impl Ledger {
    pub(crate) fn observe(&mut self, usage: Usage) {
        let written = usage.written_bytes.checked_sub(self.counter);
        self.written_bytes += written.unwrap_or(usage.written_bytes);
        self.counter = usage.written_bytes;
        self.used_bytes_max = self.used_bytes_max.max(usage.used_bytes);
    }

    pub(crate) fn is_due(&self, usage: Usage, conditions: Conditions, now: Duration) -> bool {
        let since = self.attempted_at.map(|at| now.saturating_sub(at));
        let is_daily = self.written_bytes >= DAILY.0 && since.unwrap_or(now) >= DAILY.1;
        // A block that a snapshot holds is copied before its discard. That frees nothing, and needs space meanwhile.
        if conditions.has_snapshots {
            return is_daily && !conditions.is_short_of_space;
        }
        let shrunk = self.used_bytes_max.saturating_sub(usage.used_bytes);
        let freed = shrunk.max(usage.excess_bytes().saturating_sub(self.excess_bytes));
        let (bytes, pause) = if conditions.is_short_of_space { URGENT } else { USUAL };
        is_daily || (self.written_bytes > 0 && freed >= bytes && since.is_none_or(|since| since >= pause))
    }

    /// Starts afresh from the measurement after a trim.
    pub(crate) fn trimmed(&mut self, usage: Usage, now: Duration) {
        *self = Self {
            attempted_at: Some(now),
            counter: usage.written_bytes,
            written_bytes: 0,
            used_bytes_max: usage.used_bytes,
            excess_bytes: usage.excess_bytes(),
        };
    }

    /// Delays the next attempt after one that did not finish.
    pub(crate) fn postpone(&mut self, now: Duration) {
        self.attempted_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOMY: Conditions = Conditions {
        is_short_of_space: false,
        has_snapshots: false,
    };
    const SHORT: Conditions = Conditions {
        is_short_of_space: true,
        ..ROOMY
    };

    fn mib(written: u64, used: u64, image: Option<u64>) -> Usage {
        Usage {
            written_bytes: written << 20,
            used_bytes: used << 20,
            image_bytes: image.map(|image| image << 20),
        }
    }

    /// Returns the minutes after which a trim follows one at 100 MiB of files in an image of 130 MiB.
    fn due_after(usage: Usage, conditions: Conditions) -> Option<u64> {
        let mut ledger = Ledger::default();
        ledger.trimmed(mib(500, 100, Some(130)), Duration::ZERO);
        ledger.observe(usage);
        (0..3000).find(|minutes| ledger.is_due(usage, conditions, Duration::from_secs(60 * minutes)))
    }

    #[test]
    fn idle_volume_is_never_trimmed() {
        assert_eq!(due_after(mib(500, 100, Some(130)), SHORT), None);
        // The data path has restarted.
        assert_eq!(due_after(mib(0, 100, Some(130)), SHORT), None);
        // The trim's own flush.
        assert_eq!(due_after(mib(501, 100, Some(130)), SHORT), None);
    }

    #[test]
    fn freed_blocks_are_trimmed_sooner_on_a_short_disk() {
        for freed in [mib(501, 50, Some(130)), mib(501, 50, None), mib(550, 100, Some(180))] {
            assert_eq!((due_after(freed, ROOMY), due_after(freed, SHORT)), (Some(5), Some(1)));
        }
        let few = mib(501, 95, Some(130));
        assert_eq!((due_after(few, ROOMY), due_after(few, SHORT)), (None, Some(1)));
    }

    #[test]
    fn writes_without_a_sign_of_freed_blocks_are_trimmed_daily() {
        assert_eq!(due_after(mib(900, 100, None), ROOMY), Some(24 * 60));
    }

    #[test]
    fn volume_with_snapshots_is_trimmed_daily_and_only_with_room() {
        let (freed, has_snapshots) = (mib(900, 10, Some(130)), true);
        assert_eq!(due_after(freed, Conditions { has_snapshots, ..ROOMY }), Some(24 * 60));
        assert_eq!(due_after(freed, Conditions { has_snapshots, ..SHORT }), None);
    }
}
