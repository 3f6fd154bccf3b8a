//! What controllers are made of: shared caches, queues of keys, a typed client.
//!
//! A controller is a [`Reconciler`]: it says which changes matter, looks at the [`Cache`], decides in a pure `plan.rs`,
//! and writes through [`Objects`]. [`Starter`] runs all of them for one term of leadership. Every write carries that
//! term as its fence, so that whatever is still under way when leadership ends is refused by the state machine.

mod cache;
mod client;
mod controller;
mod error;
mod facts;
mod frame;
mod health;
mod keyed;
mod kinds;
mod objects;
mod panics;
mod queue;
mod recorder;
mod table;
#[cfg(feature = "testing")]
pub mod testing;
pub mod times;
mod wake;

pub use cache::{Cache, RawChange};
pub use client::{Client, segment};
pub use controller::{Controller, Next};
pub use engenho_apiserver::roles;
pub use error::ControlError;
pub use facts::{AgentHealth, Capacity, Machine, Members, NodeFacts, NodeReport, NodeTaint, NodeVersions};
pub use frame::{ControlDeps, Frame, Running, Starter};
pub use health::{Board, ControllerHealth, LastError, STUCK_MAX, StuckKey};
pub use keyed::{Reconciler, Watching};
pub use kinds::{Key, Kind, controller_of, controller_reference};
pub use objects::{Delete, Objects, Propagation, path_of};
pub use queue::{Queue, QueueFigures};
pub use recorder::{EventKind, Recorder, reference};
pub use table::{Change, Table};
