//! Concurrency utilities on top of tokio: a per-key mutex, fair slots, a revocable stream, and wrappers of `spawn_blocking`.

mod blocking;
mod fair_slots;
mod keyed_mutex;
mod revocable;

pub use blocking::{run_blocking, try_blocking};
pub use fair_slots::{FairSlots, Slot};
pub use keyed_mutex::{KeyGuard, KeyedMutex};
pub use revocable::Revocable;
