//! Deprecated aliases of renamed public items.

/// Former name of [`KubeletHealth`](crate::KubeletHealth).
#[deprecated(since = "0.2.0", note = "renamed to `KubeletHealth`")]
pub type AgentHealth = crate::KubeletHealth;

/// Former name of [`MemberInfo`](crate::MemberInfo).
#[deprecated(since = "0.2.0", note = "renamed to `MemberInfo`")]
pub type NodeFacts = crate::MemberInfo;

/// Former name of [`SchedulerStats`](crate::SchedulerStats).
#[deprecated(since = "0.2.0", note = "renamed to `SchedulerStats`")]
pub type SchedulerFigures = crate::SchedulerStats;

/// Former name of [`runtime`](crate::runtime).
#[deprecated(since = "0.2.0", note = "renamed to `runtime`")]
pub mod frame {
    pub use engenho_controller_runtime::*;
}
