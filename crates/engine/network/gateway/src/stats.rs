//! Counters by route.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::usage::Usage;

/// Upper bounds of the buckets of the request duration.
pub const DURATION_BOUNDS_MS: [u64; 7] = [5, 25, 100, 250, 1_000, 5_000, 30_000];

/// The counters of one route. They survive changes of the route.
#[derive(Default)]
pub(crate) struct RouteCounters {
    responses: [AtomicU64; 5],
    durations: [AtomicU64; DURATION_BOUNDS_MS.len() + 1],
    duration_us: AtomicU64,
    connections: AtomicU64,
    pub usage: Arc<Usage>,
}

/// A reading of one route's counters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteStats {
    /// `KIND/NAMESPACE/NAME`; empty for requests that matched no route.
    pub route: String,
    /// Responses with a status of 1xx to 5xx.
    pub responses: Vec<u64>,
    /// Requests in each bucket of [`DURATION_BOUNDS_MS`], and slower ones. The counts are not cumulative.
    pub durations: Vec<u64>,
    /// Total time until the responses began, in microseconds.
    pub duration_us: u64,
    /// TLS and TCP connections, and UDP flows.
    pub connections: u64,
}

impl RouteCounters {
    pub(crate) fn response(&self, status: u16, took: Duration) {
        let (class, took_us) = (usize::from(status / 100).clamp(1, 5), took.as_micros() as u64);
        let bucket = DURATION_BOUNDS_MS.partition_point(|bound| bound * 1_000 < took_us);
        self.responses[class - 1].fetch_add(1, Ordering::Relaxed);
        self.durations[bucket].fetch_add(1, Ordering::Relaxed);
        self.duration_us.fetch_add(took_us, Ordering::Relaxed);
    }

    pub(crate) fn connection(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns `None` for a route that has had no traffic.
    pub(crate) fn read(&self, route: &str) -> Option<RouteStats> {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let is_used = self
            .responses
            .iter()
            .chain([&self.connections])
            .any(|counter| load(counter) > 0);
        is_used.then(|| RouteStats {
            route: route.to_owned(),
            responses: self.responses.iter().map(load).collect(),
            durations: self.durations.iter().map(load).collect(),
            duration_us: load(&self.duration_us),
            connections: load(&self.connections),
        })
    }
}
