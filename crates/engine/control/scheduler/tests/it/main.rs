//! Decisions on small clusters: what goes in, what comes out.

mod devices;
mod filters;
mod preemption;
mod properties;
mod queue;
mod scores;
mod volumes;
mod world;
