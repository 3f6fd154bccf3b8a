//! The division of a disk between its writers, and the choice of those to stop. No I/O.
//!
//! From the end of the disk, its free space consists of the *floor*, the *lead*, the space that is *reserved* for
//! requests, and the rest. A writer may exceed its share only into the rest.

use std::time::Duration;

use foundation::ordered::Order;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The write rate that the interval between readings allows for.
const BYTES_PER_MS_MAX: u64 = 4 * MIB;
const INTERVAL_MS_BUSY: u64 = 5;
const INTERVAL_MS_STILL: u64 = 50;
const INTERVAL_MS_MAX: u64 = 2000;
/// The growth below which an account does not count as writing.
const GROWTH_BYTES_MIN: u64 = MIB;

/// The lasting properties of a file system.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Disk {
    pub total_bytes: u64,
    /// The kubelet's eviction threshold, or 0 if the kubelet does not use the disk.
    pub threshold_bytes: u64,
    /// True if it has volume images or kept data, which give way before the eviction threshold is reached.
    pub has_copies: bool,
}

impl Disk {
    /// Returns the free space below which pods are evicted, or snapshots and kept data are given up.
    pub(crate) fn floor_bytes(self) -> u64 {
        let share = if self.has_copies { 2 } else { 1 };
        let own_bytes = share * (self.total_bytes / 20).min(2 * GIB);
        own_bytes.max(self.threshold_bytes)
    }

    /// Returns the space that a writer may take between crossing its limit and being stopped.
    pub(crate) fn lead_bytes(self) -> u64 {
        let small_bytes = (self.total_bytes / 8).min(128 * MIB);
        small_bytes.max((self.total_bytes / 32).min(GIB))
    }

    /// Returns the smallest change of the free space that is worth a measurement.
    pub(crate) fn step_bytes(self) -> u64 {
        self.lead_bytes() / 16
    }

    /// Returns the most that is reserved while the requests exceed the disk.
    fn overcommitted_bytes_max(self) -> u64 {
        let small_bytes = (self.total_bytes / 4).min(256 * MIB);
        small_bytes.max((self.total_bytes / 20).min(4 * GIB))
    }

    /// Returns the ephemeral storage for which no pod is stopped.
    pub(crate) fn allowance_bytes(self) -> u64 {
        (self.total_bytes / 64).min(256 * MIB)
    }

    /// Returns the space to preallocate, so that some is left after a writer has taken all that it saw in one call.
    /// It never brings the visible free space close to the floor.
    pub(crate) fn preallocation_bytes(self, free_bytes: u64, reserved_bytes: u64) -> u64 {
        let floor_bytes = self.floor_bytes();
        let bytes_max = if self.has_copies { 5 * GIB } else { GIB };
        let spare_bytes = free_bytes.saturating_sub(floor_bytes + self.lead_bytes());
        let wanted_bytes = floor_bytes.saturating_add(reserved_bytes);
        wanted_bytes.min(bytes_max).min(self.total_bytes / 3).min(spare_bytes)
    }
}

/// Returns the time until the next reading of a disk on which `room_bytes` can be written without harm.
pub(super) fn interval(room_bytes: u64, is_changing: bool) -> Duration {
    let least_ms = if is_changing {
        INTERVAL_MS_BUSY
    } else {
        INTERVAL_MS_STILL
    };
    Duration::from_millis((room_bytes / BYTES_PER_MS_MAX).clamp(least_ms, INTERVAL_MS_MAX))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A local-path directory.
    Claim,
    /// A pod's emptyDirs, container layers and deleted files that it holds open.
    Pod,
    /// The image of a sized volume, which cannot exceed its request.
    Image,
}

/// The space of one writer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Account {
    pub kind: Kind,
    pub request_bytes: u64,
    pub used_bytes: u64,
    /// The growth since the disk last had room. It is 0 for a writer that cannot be stopped.
    pub growth_bytes: u64,
}

/// The division of a disk at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Division {
    disk: Disk,
    free_bytes: u64,
    /// The largest share. Requests above it are not promised in full.
    level_bytes: u64,
    /// The free space that is kept for the accounts within their share.
    pub reserved_bytes: u64,
    /// The part of it that is also kept from an account within its request.
    reserved_bytes_min: u64,
}

/// Returns the indexes of those `candidates` that grew most. Each comes with its growth.
pub(super) fn main_writers(mut candidates: Vec<(usize, u64)>, growth_min: u64) -> Vec<usize> {
    let most = candidates.iter().map(|(_, growth)| *growth).max();
    candidates.retain(|(_, growth)| *growth >= growth_min.max(most.unwrap_or(0) / 2));
    Vec::from_iter(candidates.into_iter().map(|(index, _)| index))
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}

/// Returns the level at which the requests, each cut to it, add up to `capacity_bytes`.
fn level(accounts: &[Account], mut capacity_bytes: u64) -> u64 {
    let mut requests = Vec::from_iter(accounts.iter().map(|account| account.request_bytes));
    requests.order();
    for (index, request_bytes) in requests.iter().enumerate() {
        let even_bytes = capacity_bytes / (requests.len() - index) as u64;
        if *request_bytes > even_bytes {
            return even_bytes;
        }
        capacity_bytes -= request_bytes;
    }
    u64::MAX
}

impl Division {
    pub(crate) fn new(disk: Disk, free_bytes: u64, accounts: &[Account]) -> Self {
        // A writer cannot change this sum, so it cannot write its way out of the promises to others.
        let used_bytes = sum(accounts.iter().map(|account| account.used_bytes));
        let capacity_bytes = free_bytes.saturating_add(used_bytes).saturating_sub(disk.floor_bytes());
        // Requests that fill the disk to the brim would leave no pod any scratch space.
        let capacity_bytes = capacity_bytes.saturating_sub((capacity_bytes / 8).max(disk.lead_bytes()));
        let level_bytes = level(accounts, capacity_bytes);
        let unfilled = |account: &Account| {
            account
                .request_bytes
                .min(level_bytes)
                .saturating_sub(account.used_bytes)
        };
        let unfilled_bytes = sum(accounts.iter().map(unfilled));
        let reserved_bytes_min = match level_bytes {
            u64::MAX => unfilled_bytes,
            _ => unfilled_bytes.min(disk.overcommitted_bytes_max()),
        };
        // One request beyond the disk must not void the promises that fit.
        let fitting = accounts.iter().filter(|account| account.request_bytes <= level_bytes);
        let reserved_bytes = sum(fitting.map(unfilled)).max(reserved_bytes_min);
        Self {
            disk,
            free_bytes,
            level_bytes,
            reserved_bytes,
            reserved_bytes_min,
        }
    }

    /// Returns the free space below which writers over their request are stopped.
    pub(crate) fn line_bytes(&self) -> u64 {
        let bytes = self.disk.floor_bytes() + self.disk.lead_bytes();
        bytes.saturating_add(self.reserved_bytes)
    }

    pub(crate) fn is_short(&self) -> bool {
        self.free_bytes < self.line_bytes()
    }

    /// Returns the space by which an account exceeds its share.
    pub(crate) fn excess_bytes(&self, account: &Account) -> u64 {
        let share_bytes = account.request_bytes.min(self.level_bytes);
        account.used_bytes.saturating_sub(match account.kind {
            Kind::Claim => share_bytes,
            Kind::Pod => share_bytes.max(self.disk.allowance_bytes()),
            Kind::Image => u64::MAX,
        })
    }

    /// Returns whether an account may not grow. `margin_bytes` raises the limits of the free space.
    fn is_barred(&self, account: &Account, margin_bytes: u64) -> bool {
        let free_bytes = self.free_bytes.saturating_sub(margin_bytes);
        let is_exhausted = free_bytes < self.disk.floor_bytes() + self.disk.lead_bytes() / 2;
        let is_unpromised = account.kind == Kind::Claim && account.request_bytes > self.level_bytes;
        let mut line_bytes = self.line_bytes();
        if account.used_bytes <= account.request_bytes {
            line_bytes -= self.reserved_bytes - self.reserved_bytes_min;
        }
        (free_bytes < line_bytes && self.excess_bytes(account) > 0) || (is_exhausted && is_unpromised)
    }

    /// Returns the indexes of the accounts to stop: of those that may not grow, the ones that grew most.
    pub(crate) fn choose(&self, accounts: &[Account]) -> Vec<usize> {
        let barred = (0..accounts.len()).filter(|index| self.is_barred(&accounts[*index], 0));
        let growths = barred.map(|index| (index, accounts[index].growth_bytes));
        main_writers(Vec::from_iter(growths), GROWTH_BYTES_MIN)
    }

    /// Returns whether a stopped claim may write again.
    pub(crate) fn may_resume(&self, account: &Account) -> bool {
        !self.is_barred(account, self.disk.lead_bytes() / 2)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Its floor is 5 GiB, and its lead 1 GiB.
    const DISK: Disk = Disk {
        total_bytes: 100 * GIB,
        threshold_bytes: 5 * GIB,
        has_copies: false,
    };

    fn claim(request_gib: u64, used_gib: u64, growth_gib: u64) -> Account {
        Account {
            kind: Kind::Claim,
            request_bytes: request_gib * GIB,
            used_bytes: used_gib * GIB,
            growth_bytes: growth_gib * GIB,
        }
    }

    fn divide(accounts: &[Account]) -> Division {
        let used_bytes = sum(accounts.iter().map(|account| account.used_bytes));
        Division::new(DISK, DISK.total_bytes.saturating_sub(used_bytes), accounts)
    }

    fn stopped(accounts: &[Account]) -> Vec<usize> {
        divide(accounts).choose(accounts)
    }

    #[test]
    fn claim_exceeds_its_request_only_into_unpromised_space() {
        assert!(stopped(&[claim(40, 10, 10), claim(1, 54, 54)]).is_empty());
        assert_eq!(stopped(&[claim(40, 10, 10), claim(1, 55, 1)]), [1]);
        assert!(stopped(&[claim(40, 40, 30), claim(1, 58, 0)]).is_empty());
        let image = Account {
            kind: Kind::Image,
            ..claim(40, 0, 0)
        };
        assert_eq!(stopped(&[image, claim(1, 55, 1)]), [1]);
    }

    #[test]
    fn only_the_main_writer_is_stopped() {
        let small_pod = Account {
            kind: Kind::Pod,
            request_bytes: 0,
            used_bytes: 200 * MIB,
            growth_bytes: 200 * MIB,
        };
        let large_pod = Account {
            kind: Kind::Pod,
            ..claim(0, 15, 15)
        };
        assert_eq!(stopped(&[claim(40, 0, 0), claim(1, 40, 1), large_pod, small_pod]), [2]);
        assert!(stopped(&[claim(40, 0, 0), claim(1, 55, 0), small_pod]).is_empty());
    }

    #[test]
    fn requests_beyond_the_disk_stop_nobody_until_it_is_nearly_full() {
        let home = |media_gib| {
            [
                claim(1000, media_gib, 5),
                claim(500, 1, 1),
                claim(10, 1, 1),
                claim(1, 3, 0),
            ]
        };
        assert!(stopped(&home(85)).is_empty());
        assert_eq!(stopped(&home(86)), [0]);
        assert!(stopped(&[claim(1000, 94, 5)]).is_empty());
        assert_eq!(stopped(&[claim(1000, 95, 5)]), [0]);
    }

    #[test]
    fn request_beyond_the_disk_does_not_void_a_promise_that_fits() {
        let home = |hog_gib| [claim(1000, 1, 0), claim(30, 0, 0), claim(1, hog_gib, 5)];
        assert!(stopped(&home(63)).is_empty());
        assert_eq!(stopped(&home(64)), [2]);
    }

    #[test]
    fn last_space_is_only_for_requests_that_are_promised_in_full() {
        assert_eq!(stopped(&[claim(1000, 85, 0), claim(500, 6, 1), claim(10, 4, 4)]), [1]);
    }

    #[test]
    fn claim_resumes_with_room_to_spare_or_within_its_request() {
        let resumes = |own: Account| divide(&[claim(40, 0, 0), own, claim(1, 30, 0)]).may_resume(&own);
        assert!(!resumes(claim(1, 24, 0)));
        assert!(resumes(claim(1, 23, 0)));
        assert!(resumes(claim(25, 25, 0)));
    }

    #[test]
    fn interval_follows_the_time_to_full() {
        let millis = |bytes, is_changing| interval(bytes, is_changing).as_millis();
        assert_eq!([millis(100 * GIB, true), millis(GIB, true)], [2000, 256]);
        assert_eq!([millis(0, true), millis(0, false)], [5, 50]);
    }

    proptest! {
        #[test]
        fn promise_that_fits_is_kept(sizes in vec((0..30_u64, 0..30_u64), 0..6), free_gib in 0..100_u64) {
            let accounts = Vec::from_iter(sizes.iter().map(|(request, used)| claim(*request, *used, *used)));
            let division = Division::new(DISK, free_gib * GIB, &accounts);
            let unfilled_gib = sum(sizes.iter().map(|(request, used)| request.saturating_sub(*used)));
            let stopped = division.choose(&accounts);
            if division.level_bytes == u64::MAX {
                let has_excess = sizes.iter().any(|(request, used)| used > request);
                prop_assert_eq!(!stopped.is_empty(), has_excess && free_gib < unfilled_gib + 6);
                prop_assert!(stopped.iter().all(|index| sizes[*index].1 > sizes[*index].0));
            } else {
                prop_assert!(stopped.iter().all(|index| sizes[*index].1 > sizes[*index].0) || free_gib < 10);
            }
            let preallocated_bytes = DISK.preallocation_bytes(free_gib * GIB, division.reserved_bytes);
            prop_assert!(preallocated_bytes == 0 || free_gib * GIB - preallocated_bytes >= 6 * GIB);
        }
    }
}
