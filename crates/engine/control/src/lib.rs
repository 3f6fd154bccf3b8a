//! The equivalent of kube-controller-manager and kube-scheduler: all controllers that run on the leader.
//!
//! [`Controllers::start`] runs them for one leader term. Every write carries that term as a fencing token, so the state
//! machine rejects writes that are still in flight when leadership ends. The informer cache, work queues and clients
//! are in `controller-runtime/`. Most controllers are in sibling crates, grouped by subject.

mod controllers;
mod scheduler;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use controllers::{
    CompactionSamples, ControllerSet, Controllers, Extension, FakeNodes, FindGrants, Settings, StandaloneControllers,
};
pub use engenho_controller_runtime as runtime;
pub use engenho_controller_runtime::{
    Capacity, ClusterHealth, ControlDeps, ControllerHealth, KubeletHealth, LastError, Machine, MemberInfo, Members,
    NodeReport, NodeTaint, NodeVersions, PortUser, StuckKey, UsedPort,
};
pub use engenho_endpoints::Component;
pub use engenho_lifecycle::{Authority, AuthorityError};
pub use engenho_scheduler::{Config as SchedulerConfig, ConfigError as SchedulerConfigError, NodeVerdict, Verdict};
pub use scheduler::{ExplainError, Scheduler, SchedulerStats};
