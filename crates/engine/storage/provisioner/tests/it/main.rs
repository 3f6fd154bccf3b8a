//! Tests against an in-process API server, in paused time. They play the scheduler, the nodes and the users.

mod admission;
mod crashes;
mod deleted;
mod drain;
mod failover;
mod lifecycle;
mod placement;
mod recovery;
mod rollout;
mod world;
