//! The times of a schedule, and the snapshots that its retention deletes.

use engenho_apimachinery::cron::ParseError;
use engenho_jobs::CronSchedule;
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use k8s_openapi::jiff::tz::TimeZone;

/// Least time between two snapshots, in seconds.
const INTERVAL_S_MIN: i64 = 60;
/// The time from which a new schedule is tried: 2024-01-01, so that a leap day follows.
const TRIAL_UNIX_S: i64 = 1_704_067_200;

/// The fault of a schedule's times.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    /// It is not in the syntax of a CronJob.
    #[error(transparent)]
    Malformed(#[from] ParseError),
    /// It names a date that does not exist.
    #[error("it matches no date")]
    Never,
    /// Its interval is too short.
    #[error("the interval must be at least 1m")]
    TooOften,
}

pub(super) fn parse(text: &str) -> Result<CronSchedule, ScheduleError> {
    let schedule = CronSchedule::parse(text, TimeZone::UTC)?;
    let first = schedule.next(TRIAL_UNIX_S).ok_or(ScheduleError::Never)?;
    match schedule.next(first) {
        Some(second) if second - first < INTERVAL_S_MIN => Err(ScheduleError::TooOften),
        _ => Ok(schedule),
    }
}

/// Checks the field `spec.schedule` of a SnapshotSchedule.
pub fn check_schedule(text: &str) -> Result<(), ScheduleError> {
    parse(text).map(drop)
}

/// The state of one of a schedule's snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// Not taken yet.
    Pending,
    Ready,
    /// Taken, but its copies were given up.
    Lost,
}

/// Returns the indexes of the snapshots to delete, of all those of a schedule from the newest to the oldest.
///
/// Only a newer snapshot that is ready replaces a ready one. A pending one is replaced by the next attempt.
pub(super) fn surplus(states: &[State], keep: usize) -> Vec<usize> {
    let (mut ready, mut lost) = (0, 0);
    let is_surplus = |&index: &usize| {
        let has_enough = ready >= keep;
        let is_replaced = match states[index] {
            State::Pending => index > 0,
            State::Ready => {
                ready += 1;
                has_enough
            }
            State::Lost => {
                lost += 1;
                has_enough || lost > keep
            }
        };
        let copies = if is_replaced { Copies::Redundant } else { Copies::Last };
        disposal::decide(copies, Custody::Impossible, Consent::Implied) == Verdict::Destroy
    };
    Vec::from_iter((0..states.len()).filter(is_surplus))
}

#[cfg(test)]
mod tests {
    use super::State::{Lost, Pending, Ready};
    use super::*;

    #[test]
    fn only_ready_snapshots_count_towards_the_retention() {
        assert_eq!(surplus(&[Ready, Ready, Ready, Lost], 2), [2, 3]);
        assert_eq!(surplus(&[Pending, Pending, Lost, Ready, Ready], 2), [1]);
        assert_eq!(surplus(&[Lost, Lost, Ready], 1), [1]);
    }

    #[test]
    fn schedule_must_fire_and_at_most_once_a_minute() {
        for text in [
            "* * * * *",
            "@daily",
            "@every 1m",
            "TZ=Europe/Lisbon 0 3 * * *",
            "0 0 29 2 *",
        ] {
            assert!(check_schedule(text).is_ok(), "{text}");
        }
        for text in ["", "hourly", "@every 59s", "0 0 30 2 *", "TZ=Nowhere @daily"] {
            assert!(check_schedule(text).is_err(), "{text}");
        }
    }
}
