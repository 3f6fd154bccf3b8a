//! Controllers that run on the leader: what keeps the objects of the API in line with the cluster.
//!
//! [`Controllers::start`] runs all of them for one term of leadership. Every write carries that term as its fence, so
//! that whatever is still under way when leadership ends is refused by the state machine. What a controller is made of
//! is in `frame/`; most live in crates beside this one, by what they are about.

mod controllers;
mod scheduler;

pub use controllers::{Controllers, FakeNodes, Settings};
pub use engenho_controller_runtime as frame;
pub use engenho_controller_runtime::{
    AgentHealth, Capacity, ControlDeps, ControllerHealth, LastError, Machine, Members, NodeFacts, NodeReport,
    NodeTaint, NodeVersions, StuckKey,
};
pub use engenho_lifecycle::{Authority, AuthorityError};
pub use engenho_scheduler::{Config as SchedulerConfig, ConfigError as SchedulerConfigError, NodeVerdict, Verdict};
pub use scheduler::{ExplainError, Scheduler, SchedulerFigures};
