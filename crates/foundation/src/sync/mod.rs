//! Concurrency utilities on top of tokio: a per-key mutex, a revocable stream, and wrappers of `spawn_blocking`.

mod blocking;
mod keyed_mutex;
mod revocable;

pub use blocking::{run_blocking, try_blocking};
pub use keyed_mutex::{KeyGuard, KeyedMutex};
pub use revocable::Revocable;
