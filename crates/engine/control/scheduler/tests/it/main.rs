//! Scheduling tests on small in-memory clusters.

mod colocation;
mod devices;
mod features;
mod filters;
mod preemption;
mod properties;
mod queue;
mod scores;
mod volumes;
mod world;
