//! API Priority and Fairness (APF, KEP-1040), as in Kubernetes 1.34: request classification, work estimation, fair
//! queuing, and borrowing of seats between priority levels.
//!
//! This crate never blocks or reads a clock. [`Levels`] is a state machine: the caller passes the time in nanoseconds
//! from a monotonic clock, and collects the queued requests that have been dispatched.

mod allocate;
mod classify;
mod config;
mod demand;
mod dropped;
mod dump;
mod levels;
mod queues;
mod shuffle_sharding;
mod status;
mod watchers;
mod work;

#[cfg(test)]
mod properties;

pub use classify::RequestDigest;
pub use config::{
    CATCH_ALL, Discipline, EXEMPT, FlowSchema, NamedObject, PriorityLevel, Queuing, mandatory_level, mandatory_schema,
};
pub use demand::{HistogramSnapshot, TimingHistogram, TimingKind};
pub use dropped::DroppedRequestsTracker;
pub use levels::{ADJUSTMENT_PERIOD_NS, Classification, DemandStats, Level, Levels, StartOutcome};
pub use queues::{Finished, Gauges, Rejection, SchemaGauges};
pub use status::dangling;
pub use watchers::{WatchKey, Watchers};
pub use work::{ListOptions, ListStats, WorkEstimate, estimate};
