//! Deprecated aliases of renamed public items.

/// Former name of [`PvcInfo`](crate::PvcInfo).
#[deprecated(since = "0.2.0", note = "renamed to `PvcInfo`")]
pub type ClaimRow = crate::PvcInfo;

/// Former name of [`QueueStats`](crate::QueueStats).
#[deprecated(since = "0.2.0", note = "renamed to `QueueStats`")]
pub type Figures = crate::QueueStats;

/// Former name of [`NodeInfo`](crate::NodeInfo).
#[deprecated(since = "0.2.0", note = "renamed to `NodeInfo`")]
pub type NodeRow = crate::NodeInfo;

/// Former name of [`ExtensionPoint`](crate::ExtensionPoint).
#[deprecated(since = "0.2.0", note = "renamed to `ExtensionPoint`")]
pub type Point = crate::ExtensionPoint;

/// Former name of [`SchedulingQueue`](crate::SchedulingQueue).
#[deprecated(since = "0.2.0", note = "renamed to `SchedulingQueue`")]
pub type Queue = crate::SchedulingQueue;

/// Former name of [`FitError`](crate::FitError).
#[deprecated(since = "0.2.0", note = "renamed to `FitError`")]
pub type Refusal = crate::FitError;

/// Former name of [`StorageClassInfo`](crate::StorageClassInfo).
#[deprecated(since = "0.2.0", note = "renamed to `StorageClassInfo`")]
pub type StorageClassRow = crate::StorageClassInfo;

/// Former name of [`PvInfo`](crate::PvInfo).
#[deprecated(since = "0.2.0", note = "renamed to `PvInfo`")]
pub type VolumeRow = crate::PvInfo;
