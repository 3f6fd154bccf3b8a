//! The interface between a kernel's block devices and the code that stores their data.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::Error;

/// The logical block size. Every size, offset and length is a multiple of it.
pub const SECTOR_BYTES: u64 = 512;
/// The longest read or write.
pub const REQUEST_BYTES_MAX: usize = 512 << 10;
/// The most unanswered requests of one device. Further ones wait in the kernel.
pub const IN_FLIGHT_MAX: usize = 64;
/// The longest [`Device::tag`].
pub const TAG_BYTES_MAX: usize = 2000;

/// The operation of a request. Its range is within the device, and not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Returns exactly `length` bytes.
    Read { offset: u64, length: u32 },
    /// Stores `data`, which need not be durable before the next flush.
    Write { offset: u64, data: Bytes },
    /// Makes every answered write durable, including those that an earlier server answered.
    Flush,
    /// Makes a range of up to 4 GiB read as zeros. A discard arrives as this, with `unmap`.
    Zero { offset: u64, length: u64, unmap: bool },
}

/// The cause of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `EIO`.
    Io,
    /// `ENOSPC`.
    NoSpace,
}

/// The means to answer one request, from any thread and without blocking.
///
/// If it is dropped, as in a panic, the request waits for the next server or for [`Frontend::fail`].
#[must_use]
pub struct Reply(Box<dyn FnOnce(Result<&[u8], Fault>) + Send + Sync>);

impl Reply {
    /// Creates a reply that passes the result to `send`.
    pub fn new(send: impl FnOnce(Result<&[u8], Fault>) + Send + Sync + 'static) -> Self {
        Self(Box::new(send))
    }

    /// Answers with the data of a read, which is empty for other operations.
    pub fn send(self, result: Result<&[u8], Fault>) {
        (self.0)(result);
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

/// One request from the kernel. Requests may be answered in any order, and never time out.
#[derive(Debug)]
pub struct Request {
    pub op: Op,
    pub reply: Reply,
}

/// Receives the waiting requests of one device, on that device's thread. It may block, which delays only this device,
/// but must not wait for [`Frontend::attach`], [`Frontend::grow`] or [`Frontend::detach`], because they need that thread.
pub type Handler = Arc<dyn Fn(Vec<Request>) + Send + Sync>;

/// The state of a block device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub name: String,
    /// The server's own state for this device. It is empty if the keeper and the server died together.
    pub tag: Vec<u8>,
    /// The device node. It means this device until [`Frontend::detach`], even after a failure.
    pub path: PathBuf,
    pub size_bytes: u64,
    /// Whether all I/O fails for good.
    pub failed: bool,
}

/// A provider of block devices that outlive this process.
///
/// `attach`, `grow` and `detach` block, and must not overlap for one name. The other methods never wait for I/O or call
/// the handler, so the caller may hold its own locks.
pub trait Frontend: Send + Sync {
    /// Creates a device. `name` has at most 160 characters from `A-Za-z0-9._-`.
    fn attach(&self, name: &str, tag: &[u8], size_bytes: u64) -> Result<Device, Error>;

    /// Lists the devices, including those of earlier servers.
    fn devices(&self) -> Vec<Device>;

    /// Sets the handler of a new or inherited device, whose I/O waits until then. The handler first gets the requests
    /// that an earlier server left unanswered. It is dropped when the device fails or is detached.
    fn serve(&self, name: &str, handler: Handler) -> Result<(), Error>;

    /// Continues on a new thread if the handler's current call has lasted `blocked_max`. Later calls overlap that one.
    fn unblock(&self, name: &str, blocked_max: Duration);

    /// Returns the error of the first device thread that failed to start.
    fn thread_failure(&self) -> Option<String>;

    /// Replaces [`Device::tag`] atomically. It only writes to memory.
    fn set_tag(&self, name: &str, tag: &[u8]) -> Result<(), Error>;

    /// Enlarges a device that may be in use, unless it is that large. Keep serving its requests meanwhile.
    fn grow(&self, name: &str, size_bytes: u64) -> Result<(), Error>;

    /// Fails all unanswered and future requests, also under later servers. Late replies are ignored.
    fn fail(&self, name: &str);

    /// Flushes and removes a device, if it exists. Keep serving its requests meanwhile, or [fail](Self::fail) it.
    /// Returns [`Error::Busy`] for a mounted device, unless that has failed.
    fn detach(&self, name: &str) -> Result<(), Error>;
}
