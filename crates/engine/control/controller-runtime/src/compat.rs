//! Deprecated aliases of renamed public items.

/// Former name of [`KubeletHealth`](crate::KubeletHealth).
#[deprecated(since = "0.2.0", note = "renamed to `KubeletHealth`")]
pub type AgentHealth = crate::KubeletHealth;

/// Former name of [`HealthRegistry`](crate::HealthRegistry).
#[deprecated(since = "0.2.0", note = "renamed to `HealthRegistry`")]
pub type Board = crate::HealthRegistry;

/// Former name of [`ControllerContext`](crate::ControllerContext).
#[deprecated(since = "0.2.0", note = "renamed to `ControllerContext`")]
pub type Frame = crate::ControllerContext;

/// Former name of [`Requeue`](crate::Requeue).
#[deprecated(since = "0.2.0", note = "renamed to `Requeue`")]
pub type Next = crate::Requeue;

/// Former name of [`MemberInfo`](crate::MemberInfo).
#[deprecated(since = "0.2.0", note = "renamed to `MemberInfo`")]
pub type NodeFacts = crate::MemberInfo;

/// Former name of [`TypedClient`](crate::TypedClient).
#[deprecated(since = "0.2.0", note = "renamed to `TypedClient`")]
pub type Objects = crate::TypedClient;

/// Former name of [`WorkQueue`](crate::WorkQueue).
#[deprecated(since = "0.2.0", note = "renamed to `WorkQueue`")]
pub type Queue = crate::WorkQueue;

/// Former name of [`QueueStats`](crate::QueueStats).
#[deprecated(since = "0.2.0", note = "renamed to `QueueStats`")]
pub type QueueFigures = crate::QueueStats;

/// Former name of [`EventRecorder`](crate::EventRecorder).
#[deprecated(since = "0.2.0", note = "renamed to `EventRecorder`")]
pub type Recorder = crate::EventRecorder;

/// Former name of [`ManagerHandle`](crate::ManagerHandle).
#[deprecated(since = "0.2.0", note = "renamed to `ManagerHandle`")]
pub type Running = crate::ManagerHandle;

/// Former name of [`Manager`](crate::Manager).
#[deprecated(since = "0.2.0", note = "renamed to `Manager`")]
pub type Starter = crate::Manager;

/// Former name of [`Informer`](crate::Informer).
#[deprecated(since = "0.2.0", note = "renamed to `Informer`")]
pub type Table<T> = crate::Informer<T>;

/// Former name of [`Watches`](crate::Watches).
#[deprecated(since = "0.2.0", note = "renamed to `Watches`")]
pub type Watching = crate::Watches;
