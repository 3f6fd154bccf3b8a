//! Tests against an in-process API server, in paused time. They play the scheduler, the nodes and the users.

mod admission;
mod failover;
mod lifecycle;
mod recovery;
mod world;
