//! Cache of a value that is derived from the host's links, addresses and routes.
//!
//! Several tasks check the addresses every few seconds, and a listing takes system calls for each pod's interface.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType};

/// `RTMGRP_LINK`, and `RTMGRP_*_IFADDR` and `RTMGRP_*_ROUTE` of both families. See rtnetlink(7).
const GROUPS: u32 = 0x1 | 0x10 | 0x40 | 0x100 | 0x400;
/// The kernel removes some routes without a notification.
const AGE_MAX: Duration = Duration::from_secs(30);

/// A value that is kept until the kernel reports a change. All callers must be in one network namespace.
pub(super) struct NetworkCache<T>(Mutex<Option<(T, Instant, OwnedFd)>>);

impl<T: Clone> NetworkCache<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the cached value, or else that of `read`.
    pub(crate) fn get(&self, now: Instant, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut cached = self.0.lock();
        if let Some((value, read_at, changes)) = &*cached
            && now < *read_at + AGE_MAX
            && rustix::net::recv(changes, &mut [0_u8; 1], RecvFlags::DONTWAIT) == Err(Errno::AGAIN)
        {
            return Ok(value.clone());
        }
        *cached = None;
        // Subscribe first, so that no change is missed.
        let changes = subscribe();
        let value = read()?;
        *cached = changes.ok().map(|changes| (value.clone(), now, changes));
        Ok(value)
    }
}

fn subscribe() -> io::Result<OwnedFd> {
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddrNetlink::new(0, GROUPS))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn value_is_read_again_after_a_notification_or_at_its_age_limit() {
        let (now, (kernel, changes)) = (Instant::now(), UnixDatagram::pair().unwrap());
        let filled = || NetworkCache(Mutex::new(Some(("old", now, changes.try_clone().unwrap().into()))));
        assert_eq!(filled().get(now, || Ok("new")).unwrap(), "old");
        assert_eq!(filled().get(now + AGE_MAX, || Ok("new")).unwrap(), "new");
        kernel.send(b"changed").unwrap();
        let cache = filled();
        cache.get(now, || Err(io::Error::other("failed"))).unwrap_err();
        assert_eq!(cache.get(now, || Ok("new")).unwrap(), "new");
    }
}
