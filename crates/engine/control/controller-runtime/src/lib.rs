//! Controller runtime: manager, shared informer cache, work queues, reconcile loop, API clients and event recorder.
//!
//! Every controller implements [`Reconciler`]: it registers watches, reads from the shared [`Cache`], computes the
//! desired state in a pure `plan.rs`, and writes through a [`TypedClient`]. The [`Manager`] runs all controllers for one
//! leader term. Every write carries that term as a fencing token, so the state machine rejects writes that are still
//! in flight when leadership ends.
//!
//! A controller has a key for each object, or is a [singleton](Watches::singleton) with one key for all of them. Either
//! way, an object that cannot be decoded or handled is skipped and reported, and is never taken for absent.
//!
//! | client-go, controller-runtime | here |
//! |---|---|
//! | Manager; ControllerContext | [`Manager`]; [`ControllerContext`] |
//! | SharedInformerFactory, listers | [`Cache`] |
//! | SharedIndexInformer, Indexer | [`Informer`] |
//! | RateLimitingQueue | [`WorkQueue`] |
//! | Builder: `For`, `Owns`, `Watches` | [`Watches`] |
//! | Reconciler; `Result.RequeueAfter` | [`Reconciler`]; [`Requeue::After`] |
//! | EventRecorder | [`EventRecorder`] |
//! | expectations | not needed: see [`Cache::wait_for_sync`] |

mod bundled;
mod burst;
mod cache;
mod client;
mod error;
mod health;
mod indexer;
mod informer;
mod kinds;
mod listing;
mod manager;
mod members;
mod panics;
pub mod quarantine;
mod range_watch;
pub mod rebalancing;
mod reconciler;
mod recorder;
mod singleton;
pub mod times;
mod trace;
mod typed_client;
mod work_queue;

pub use bundled::Readiness;
pub use burst::burst_max;
pub use cache::{Cache, RawChange};
pub use client::{Client, segment};
pub use engenho_backend::users;
pub use error::ControlError;
pub use health::{ControllerHealth, HealthRegistry, LastError, STUCK_MAX, StuckKey};
pub use informer::{Change, Informer};
pub use kinds::{Key, Kind, controller_of, controller_reference};
pub use listing::Listing;
pub use manager::{ControlDeps, ControllerContext, Manager, ManagerHandle};
pub use members::{
    Capacity, ClusterHealth, KubeletHealth, Machine, MemberInfo, Members, NodeReport, NodeTaint, NodeVersions,
    PortUser, UsedPort,
};
pub use reconciler::{Reconciler, Requeue, Watches};
pub use recorder::{EventKind, EventRecorder, reference};
pub use singleton::{Followed, Singleton};
pub use trace::reconcile_span;
pub use typed_client::{Delete, Propagation, TypedClient, path_of};
pub use work_queue::{QueueStats, WorkQueue};
