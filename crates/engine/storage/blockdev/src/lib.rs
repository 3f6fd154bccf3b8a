//! Block devices that are served from user space, and outlive the process that serves them.
//!
//! [`FuseLoop`] puts a loop device on the only file of a FUSE file system, which is mounted in no namespace.
//!
//! | Process | Job | If it is killed |
//! |---|---|---|
//! | Server | Answers requests, which it reads into shared memory | The next server gets the unanswered ones |
//! | Keeper | Holds the descriptors, and starts servers | The server becomes the keeper |
//! | Loop job | Binds, resizes or unbinds one loop device | That call fails |
//! | [`Tether`] | In a container, keeps one loop device bound | The device goes at its last close |
//!
//! If the keeper and the server die together, the kernel fails all I/O for good, as for an unplugged disk.
//!
//! The server must never use its own devices, or call `sync(2)`. A thread that waits for a FUSE reply cannot be killed,
//! so the server could never be replaced.

mod buffers;
mod connection;
mod error;
mod frontend;
mod fuse;
mod fuse_loop;
mod handover;
mod idle;
mod job;
mod keeper;
mod loop_device;
mod os;
mod probe;
mod server;
mod shared;
mod stalled;
mod tether;
mod threads;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use error::Error;
pub use frontend::{
    Device, Fault, Frontend, Handler, IN_FLIGHT_MAX, Op, REQUEST_BYTES_MAX, Reply, Request, SECTOR_BYTES, TAG_BYTES_MAX,
};
pub use fuse_loop::{FuseLoop, labels, release_orphan, release_orphans};
pub use idle::{Idle, Source};
pub use keeper::Processes;
pub use loop_device::LoopFile;
pub use probe::{Lack, probe};
pub use server::Keeper;
pub use stalled::Stalled;
pub use tether::Tether;
pub use threads::Threads;
