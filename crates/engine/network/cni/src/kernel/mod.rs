//! What the kernel has and does: links, addresses, routes, neighbours, traffic control, sysctls.
//!
//! [`Kernel`] is a netlink socket in one network namespace. Requests go through `rtnetlink`; this adds what was to be
//! done to errors, which are bare numbers.

mod addresses;
mod changes;
mod links;
mod machine;
mod namespace;
mod os;
mod shaping;
pub(crate) mod sysctl;

use std::io;

use rtnetlink::Handle;
use rustix::io::Errno;

pub(crate) use self::addresses::{Hop, Placed};
pub(crate) use self::changes::Changes;
pub(crate) use self::links::{Link, Port, TunnelLink};
#[cfg(test)]
pub(crate) use self::machine::Interface;
pub(crate) use self::machine::Machine;
pub use self::namespace::scratch;
pub(crate) use self::namespace::{Namespace, interfaces};
use crate::error::Error;

/// A netlink socket. Its task ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Kernel {
    handle: Handle,
}

impl Kernel {
    /// Opens a socket in the network namespace of the calling thread. Has to be called in a tokio runtime.
    pub fn open() -> Result<Self, Error> {
        let (connection, handle, _) = rtnetlink::new_connection().map_err(|e| Error::kernel("netlink", e))?;
        tokio::spawn(connection);
        Ok(Self { handle })
    }
}

/// What a request came to, with words for what it was.
pub(crate) trait Doing<T> {
    /// Says what was to be done if it failed.
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T> Doing<T> for Result<T, rtnetlink::Error> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|error| Error::kernel(what(), to_io(error)))
    }
}

fn to_io(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

/// Treats one refusal as done: what was to be made is there, or what was to go is gone.
pub(crate) fn allow(result: Result<(), Error>, allowed: &[Errno]) -> Result<(), Error> {
    match result {
        Err(error) if error.errno().is_some_and(|errno| allowed.contains(&errno)) => Ok(()),
        result => result,
    }
}
