//! Controller runtime: manager, shared informer cache, work queues, reconcile loops, API clients and event recorder.
//!
//! Most controllers implement [`Reconciler`]: they register watches, read from the shared [`Cache`], compute the
//! desired state in a pure `plan.rs`, and write through a [`TypedClient`]. The [`Manager`] runs all controllers for one
//! leader term. Every write carries that term as a fencing token, so the state machine rejects writes that are still
//! in flight when leadership ends.
//!
//! | client-go, controller-runtime | here |
//! |---|---|
//! | Manager; ControllerContext | [`Manager`]; [`ControllerContext`] |
//! | SharedInformerFactory, listers | [`Cache`] |
//! | SharedIndexInformer, Indexer | [`Informer`] |
//! | RateLimitingQueue | [`WorkQueue`] |
//! | Builder: `For`, `Owns`, `Watches` | [`Watches`] |
//! | Reconciler; `Result.RequeueAfter` | [`Reconciler`], or [`Controller`] without keys; [`Requeue::After`] |
//! | EventRecorder | [`EventRecorder`] |
//! | expectations | not needed: see [`Cache::wait_for_sync`] |

mod bundled;
mod burst;
mod cache;
mod client;
mod compat;
mod controller;
mod error;
mod health;
mod indexer;
mod informer;
mod kinds;
mod manager;
mod members;
mod panics;
mod pod_codec;
pub mod quarantine;
mod range_watch;
mod reconciler;
mod recorder;
#[cfg(feature = "testing")]
pub mod testing;
pub mod times;
mod trace;
mod typed_client;
mod work_queue;

pub use bundled::Readiness;
pub use burst::burst_max;
pub use cache::{Cache, RawChange};
pub use client::{Client, segment};
#[allow(deprecated)]
pub use compat::{
    AgentHealth, Board, Frame, Next, NodeFacts, Objects, Queue, QueueFigures, Recorder, Running, Starter, Table,
    Watching,
};
pub use controller::{Controller, Requeue};
pub use engenho_apiserver::roles;
pub use error::ControlError;
pub use health::{ControllerHealth, HealthRegistry, LastError, STUCK_MAX, StuckKey};
pub use informer::{Change, Informer};
pub use kinds::{Key, Kind, controller_of, controller_reference};
pub use manager::{ControlDeps, ControllerContext, Manager, ManagerHandle};
pub use members::{
    Capacity, KubeletHealth, Machine, MemberInfo, Members, NodeReport, NodeTaint, NodeVersions, PortUser, UsedPort,
};
pub use reconciler::{Reconciler, Watches};
pub use recorder::{EventKind, EventRecorder, reference};
pub use trace::reconcile_span;
pub use typed_client::{Delete, Propagation, TypedClient, path_of};
pub use work_queue::{QueueStats, WorkQueue};
