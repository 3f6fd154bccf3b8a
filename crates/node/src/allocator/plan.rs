//! The choice of the times at which a member returns memory, from its CPU time.

use std::time::Duration;

/// An interval is busy if it takes this much more CPU time than three times the quietest one.
const BUSY_MARGIN: Duration = Duration::from_millis(20);
/// Busy time before the second release. Each further one needs four times as much, up to the maximum. The early ones
/// follow a join or a promotion. The maximum keeps their page faults below a hundredth of the work.
const WORK_MIN: Duration = Duration::from_millis(50);
const WORK_MAX: Duration = Duration::from_secs(2);

/// The memory to return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Release {
    Nothing,
    /// The allocator's free pages.
    FreePages,
    /// Also caches and the executable's pages, which the next load has to bring back.
    Everything,
}

/// The history of a process's CPU time. It is relative, because an idle small board is as busy as a server at work.
#[derive(Debug, Default)]
pub(super) struct Activity {
    cpu_time: Duration,
    quietest: Option<Duration>,
    /// CPU time of the busy intervals since the last release of everything, and the amount that allows the next.
    work: Duration,
    work_needed: Duration,
    /// True if the last interval may have freed memory.
    has_garbage: bool,
}

impl Activity {
    /// Records the end of an interval, at which the process has used `cpu_time` in all.
    pub(super) fn observe(&mut self, cpu_time: Duration) -> Release {
        let used = cpu_time.saturating_sub(std::mem::replace(&mut self.cpu_time, cpu_time));
        let is_busy = |time: Duration, quietest: Duration| time > 3 * quietest + BUSY_MARGIN;
        let Some(before) = self.quietest.replace(self.quietest.map_or(used, |it| it.min(used))) else {
            return Release::FreePages;
        };
        if is_busy(used, before) {
            self.work += used;
            self.has_garbage = true;
            return Release::Nothing;
        }
        if is_busy(before, used) {
            // The load has lasted since the start, and passed for quiet.
            self.work = self.work.max(self.work_needed);
        }
        if self.work >= self.work_needed {
            self.work = Duration::ZERO;
            self.work_needed = (4 * self.work_needed).clamp(WORK_MIN, WORK_MAX);
            self.has_garbage = true;
            return Release::Everything;
        }
        match std::mem::take(&mut self.has_garbage) {
            true => Release::FreePages,
            false => Release::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Release::{Everything, FreePages, Nothing};
    use super::*;

    fn releases(intervals_ms: impl IntoIterator<Item = u64>) -> Vec<Release> {
        let mut activity = Activity::default();
        let mut total = Duration::ZERO;
        let observe = |ms| {
            total += Duration::from_millis(ms);
            activity.observe(total)
        };
        intervals_ms.into_iter().map(observe).collect()
    }

    fn full_releases(intervals_ms: impl IntoIterator<Item = u64>) -> usize {
        releases(intervals_ms).iter().filter(|it| **it == Everything).count()
    }

    #[test]
    fn memory_is_returned_after_the_start_and_after_a_load() {
        let found = releases([400, 8, 8, 8, 900, 900, 9, 8, 8]);
        assert_eq!(found[..4], [FreePages, Everything, FreePages, Nothing]);
        assert_eq!(found[4..], [Nothing, Nothing, Everything, FreePages, Nothing]);
    }

    #[test]
    fn steady_member_releases_once_on_any_processor() {
        for idle_ms in [1, 10, 200, 4_000] {
            let jittered = (0..1_000).map(|round| idle_ms + idle_ms * (round % 3) / 2);
            assert_eq!(full_releases([20 * idle_ms].into_iter().chain(jittered)), 1);
        }
    }

    #[test]
    fn recurring_small_loads_seldom_cost_page_faults() {
        // A scrape of 50 ms in every fourth interval, 100 times: releases after 0, 1, 5, 21, 61 scrapes.
        assert_eq!(full_releases([400, 4].into_iter().chain([50, 4, 4, 4].repeat(100))), 5);
    }

    #[test]
    fn end_of_a_load_that_began_with_the_process_is_noticed() {
        assert_eq!(releases([900, 900, 900, 900, 5])[4], Everything);
    }
}
