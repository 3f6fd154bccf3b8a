//! The work estimator: the seats that a request occupies, and its additional latency.

use crate::classify::RequestDigest;

/// Nanoseconds per second.
pub(crate) const SECOND_NS: u64 = 1_000_000_000;

/// Maximum seats of a list request and of a mutating request.
const LIST_SEATS_MAX: u64 = 100;
const MUTATING_SEATS_MAX: u64 = 10;
/// Bytes of memory per seat.
const BYTES_PER_SEAT: u64 = 100_000;
/// Maximum memory of a list served from cache, which is streamed.
const STREAMED_BYTES_MAX: u64 = 1_000_000;
/// Assumed object size when the real one is unknown.
const OBJECT_BYTES_MAX: u64 = 1_500_000;
/// Number of watches per seat during event delivery, and the duration of a delivery.
const WATCHES_PER_SEAT: u64 = 10;
const EVENT_NS: u64 = 5_000_000;

/// An amount of work, in units of 10^-8 seat-seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct SeatSeconds(pub i128);

impl SeatSeconds {
    const SCALE: i128 = 100_000_000;

    /// Returns the work of `seats` seats for `ns` nanoseconds, which may be negative.
    pub(crate) fn of(seats: f64, ns: f64) -> Self {
        let scaled = seats * ns * (Self::SCALE as f64) / SECOND_NS as f64;
        Self(if scaled.is_finite() { scaled.round() as i128 } else { 0 })
    }

    /// Converts to seat-seconds.
    pub(crate) fn to_f64(self) -> f64 {
        self.0 as f64 / Self::SCALE as f64
    }

    /// Returns the nanoseconds that this work takes on `seats` seats.
    pub(crate) fn per_seat_ns(self, seats: u64) -> u64 {
        let ns = self.0 as f64 / seats.max(1) as f64 * (SECOND_NS as f64 / Self::SCALE as f64);
        if ns > 0.0 { ns as u64 } else { 0 }
    }
}

impl std::ops::Add for SeatSeconds {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl std::ops::Sub for SeatSeconds {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl std::fmt::Display for SeatSeconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let whole = self.0.unsigned_abs();
        let scale = Self::SCALE.unsigned_abs();
        write!(f, "{sign}{}.{:08}ss", whole / scale, whole % scale)
    }
}

/// The estimated cost of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkEstimate {
    /// Seats occupied while the request executes.
    pub initial_seats: u64,
    /// Seats occupied after the response, while watchers are notified.
    pub final_seats: u64,
    /// Duration in nanoseconds for which seats stay occupied after the response.
    pub additional_latency_ns: u64,
}

impl WorkEstimate {
    /// One seat until the response is sent.
    pub const ONE: Self = Self {
        initial_seats: 1,
        final_seats: 0,
        additional_latency_ns: 0,
    };

    /// Returns the larger of the initial and final seats.
    pub fn max_seats(&self) -> u64 {
        self.initial_seats.max(self.final_seats)
    }
}

/// Storage statistics of a listed resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListStats {
    /// Number of objects in all namespaces.
    pub objects: u64,
    /// Average object size in bytes.
    pub bytes_each: u64,
}

/// The query parameters that determine the cost of a list or watch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ListOptions<'a> {
    /// `resourceVersion`
    pub revision: &'a str,
    /// `resourceVersionMatch`
    pub revision_match: &'a str,
    /// `limit`, or `None` if it is not a number.
    pub limit: Option<u64>,
    /// `continue`
    pub token: &'a str,
    /// True if there is a label or field selector.
    pub selects: bool,
    /// `sendInitialEvents`
    pub initial_events: bool,
}

/// Estimates the work of a request. `seats_max` is the level's maximum per request, or 0 for none. `stats` returns the
/// resource's storage statistics if they are known. `watches` returns the number of interested watches.
pub fn estimate(
    digest: &RequestDigest<'_>,
    selection: &ListOptions<'_>,
    seats_max: u64,
    stats: impl FnOnce() -> Option<ListStats>,
    watches: impl FnOnce() -> u64,
) -> WorkEstimate {
    match digest.verb {
        "list" | "watch" if digest.resource_request => WorkEstimate {
            initial_seats: list_seats(digest, selection, bound(seats_max, LIST_SEATS_MAX), stats),
            ..WorkEstimate::ONE
        },
        "create" | "update" | "patch" | "delete" => mutating(digest, bound(seats_max, MUTATING_SEATS_MAX), watches),
        _ => WorkEstimate::ONE,
    }
}

fn bound(level: u64, limit: u64) -> u64 {
    if level == 0 { limit } else { level.min(limit) }
}

fn list_seats(
    digest: &RequestDigest<'_>,
    selection: &ListOptions<'_>,
    seats_max: u64,
    stats: impl FnOnce() -> Option<ListStats>,
) -> u64 {
    let Some(limit) = selection.limit else {
        // The request is malformed and will be rejected.
        return seats_max;
    };
    let watch = digest.verb == "watch";
    if watch && !selection.initial_events && !matches!(selection.revision, "" | "0") {
        return 1;
    }
    let Some(mut stats) = stats() else { return 1 };
    if stats.bytes_each == 0 && stats.objects != 0 {
        stats.bytes_each = OBJECT_BYTES_MAX;
    }
    let from_memory = watch || is_from_memory(selection, limit);
    let limited = if limit > 0 {
        limit.min(stats.objects)
    } else {
        stats.objects
    };
    let objects = if !digest.name.is_empty() {
        1
    } else if !from_memory && selection.selects {
        limited.max(stats.objects / 2)
    } else {
        limited
    };
    let mut bytes = objects.saturating_mul(stats.bytes_each);
    if from_memory {
        bytes = bytes.min(STREAMED_BYTES_MAX);
    }
    bytes.div_ceil(BYTES_PER_SEAT).clamp(1, seats_max.max(1))
}

/// Returns true if a list is served from the in-memory state at the latest revision.
fn is_from_memory(selection: &ListOptions<'_>, limit: u64) -> bool {
    match selection.revision_match {
        "NotOlderThan" => true,
        "" => {
            let exact = limit > 0 && !matches!(selection.revision, "" | "0");
            selection.token.is_empty() && !exact
        }
        _ => false,
    }
}

fn mutating(digest: &RequestDigest<'_>, seats_max: u64, watches: impl FnOnce() -> u64) -> WorkEstimate {
    // A TokenRequest does not change the ServiceAccount, so it causes no watch events.
    if digest.resource == "serviceaccounts" && digest.subresource == "token" {
        return WorkEstimate::ONE;
    }
    let watches = watches();
    if watches < WATCHES_PER_SEAT {
        return WorkEstimate::ONE;
    }
    let seats = watches.div_ceil(WATCHES_PER_SEAT);
    let work = SeatSeconds::of(seats as f64, EVENT_NS as f64);
    let final_seats = seats.min(seats_max.max(1));
    WorkEstimate {
        initial_seats: 1,
        final_seats,
        additional_latency_ns: work.per_seat_ns(final_seats),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(name: &str, selection: ListOptions<'_>, seats_max: u64, objects: u64, bytes_each: u64) -> u64 {
        let digest = RequestDigest {
            resource_request: true,
            verb: "list",
            resource: "pods",
            name,
            ..RequestDigest::default()
        };
        let stats = || Some(ListStats { objects, bytes_each });
        estimate(&digest, &selection, seats_max, stats, || 0).initial_seats
    }

    #[test]
    fn list_seats_follow_memory_use() {
        let all = ListOptions {
            limit: Some(0),
            ..ListOptions::default()
        };
        assert_eq!(list("", all, 0, 10, 1000), 1);
        assert_eq!(list("", all, 0, 450, 1000), 5);
        // A list from cache is streamed, one megabyte at a time.
        assert_eq!(list("", all, 0, 100_000, 10_000), 10);
        let old = ListOptions {
            revision: "7",
            revision_match: "Exact",
            ..all
        };
        assert_eq!(list("", old, 0, 100_000, 10_000), 100);
        assert_eq!(list("", old, 8, 100_000, 10_000), 8);
        assert_eq!(list("", ListOptions { limit: Some(50), ..old }, 0, 100_000, 10_000), 5);
        assert_eq!(
            list(
                "",
                ListOptions {
                    limit: Some(50),
                    selects: true,
                    ..old
                },
                0,
                1000,
                10_000
            ),
            50
        );
        assert_eq!(list("one", old, 0, 100_000, 10_000), 1);
        assert_eq!(list("", ListOptions::default(), 7, 1, 1), 7);
    }

    #[test]
    fn watch_with_initial_events_is_estimated_as_a_list() {
        let digest = RequestDigest {
            resource_request: true,
            verb: "watch",
            resource: "pods",
            ..RequestDigest::default()
        };
        let seats = |selection: ListOptions<'_>| {
            let stats = || {
                Some(ListStats {
                    objects: 500,
                    bytes_each: 1000,
                })
            };
            estimate(&digest, &selection, 0, stats, || 0).initial_seats
        };
        let plain = ListOptions {
            limit: Some(0),
            ..ListOptions::default()
        };
        assert_eq!(seats(plain), 5);
        assert_eq!(seats(ListOptions { revision: "9", ..plain }), 1);
        assert_eq!(
            seats(ListOptions {
                revision: "9",
                initial_events: true,
                ..plain
            }),
            5
        );
    }

    #[test]
    fn mutating_work_follows_the_number_of_watches() {
        let weigh = |resource, subresource, watches: u64, seats_max| {
            let digest = RequestDigest {
                resource_request: true,
                verb: "create",
                resource,
                subresource,
                ..RequestDigest::default()
            };
            estimate(&digest, &ListOptions::default(), seats_max, || None, || watches)
        };
        assert_eq!(weigh("pods", "", 9, 0), WorkEstimate::ONE);
        let result = weigh("pods", "", 95, 0);
        assert_eq!((result.final_seats, result.additional_latency_ns), (10, 5_000_000));
        // The same work on fewer seats takes longer.
        let result = weigh("pods", "", 1000, 5);
        assert_eq!((result.final_seats, result.additional_latency_ns), (5, 100_000_000));
        assert_eq!(weigh("serviceaccounts", "token", 1000, 0), WorkEstimate::ONE);
    }

    #[test]
    fn seat_seconds_format_as_upstream() {
        assert_eq!(SeatSeconds::of(2.0, 1.5e9).to_string(), "3.00000000ss");
        assert_eq!(SeatSeconds::of(1.0, -3e6).to_string(), "-0.00300000ss");
    }
}
