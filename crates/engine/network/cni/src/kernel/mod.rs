//! Kernel networking over rtnetlink: links, addresses, routes, neighbours, traffic control and sysctls.
//!
//! [`Kernel`] is a netlink socket in one network namespace. It wraps the `rtnetlink` crate and adds the failed
//! operation to errors, which are otherwise bare errno values.

mod addresses;
mod host;
mod links;
mod monitor;
mod namespace;
mod os;
mod shaping;
pub(crate) mod sysctl;

use std::io;

use foundation::task;
use rtnetlink::Handle;
use rustix::io::Errno;

pub(crate) use self::addresses::{InterfaceAddress, NextHop};
pub(crate) use self::host::HostInterfaces;
#[cfg(test)]
pub(crate) use self::host::Interface;
pub(crate) use self::links::{Link, VethPair, VxlanLink};
pub(crate) use self::monitor::NetlinkMonitor;
pub use self::namespace::scratch;
pub(crate) use self::namespace::{Namespace, interfaces};
use crate::error::Error;

/// An rtnetlink socket. Its task ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Kernel {
    handle: Handle,
}

impl Kernel {
    /// Opens a socket in the calling thread's network namespace. Must be called in a tokio runtime.
    pub(crate) fn open() -> Result<Self, Error> {
        let (connection, handle, _) =
            rtnetlink::new_connection().map_err(|e| Error::kernel("open a netlink socket", e))?;
        task::isolated("rtnetlink connection", connection).spawn();
        Ok(Self { handle })
    }
}

/// Adds the name of the operation to an rtnetlink error.
pub(crate) trait Context<T> {
    /// Wraps an error. `what` returns the verb phrase that follows "failed to".
    fn context(self, what: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T> Context<T> for Result<T, rtnetlink::Error> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|error| Error::kernel(what(), to_io(error)))
    }
}

fn to_io(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        rtnetlink::Error::UnexpectedMessage(_) => io::Error::other("unexpected netlink message"),
        other => io::Error::other(other.to_string()),
    }
}

/// Treats the `allowed` errno values as success, such as `EEXIST` on creation or `ENOENT` on deletion.
pub(crate) fn ignore_errno(result: Result<(), Error>, allowed: &[Errno]) -> Result<(), Error> {
    match result {
        Err(error) if error.errno().is_some_and(|errno| allowed.contains(&errno)) => Ok(()),
        result => result,
    }
}
