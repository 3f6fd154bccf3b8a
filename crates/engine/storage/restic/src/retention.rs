//! Retention policy for a series of snapshots.

use std::cmp::Reverse;

use foundation::ordered::Order;
use jiff::tz::Offset;

use crate::repository::Snapshot;

/// restic's `--keep-*` options. Each keeps the newest snapshot of that many periods that have one, in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

impl Retention {
    /// Returns the IDs that no rule keeps, newest first. The newest snapshot is always kept, and without a rule all are.
    pub fn expired(&self, series: &[Snapshot]) -> Vec<String> {
        if *self == Self::default() {
            return Vec::new();
        }
        let mut series = Vec::from_iter(series);
        series.order_by_key(|snapshot| Reverse((snapshot.time, snapshot.id.clone())));
        series.dedup_by(|a, b| a.id == b.id);
        let mut rules = [
            self.last,
            self.hourly,
            self.daily,
            self.weekly,
            self.monthly,
            self.yearly,
        ]
        .map(|count| (count, None::<i64>));
        let mut expired = Vec::new();
        for (position, snapshot) in (0_i64..).zip(series) {
            let (hour, date) = (
                snapshot.time.as_second().div_euclid(3600),
                Offset::UTC.to_datetime(snapshot.time),
            );
            let (day, year) = (hour.div_euclid(24), i64::from(date.year()));
            // Weeks begin on Monday, and day 0 was a Thursday.
            let periods = [
                position,
                hour,
                day,
                (day + 3).div_euclid(7),
                year * 12 + i64::from(date.month()),
                year,
            ];
            let mut is_kept = false;
            for ((left, previous), period) in rules.iter_mut().zip(periods) {
                if *left > 0 && previous.replace(period) != Some(period) {
                    *left -= 1;
                    is_kept = true;
                }
            }
            if !is_kept {
                expired.push(snapshot.id.clone());
            }
        }
        expired
    }
}
