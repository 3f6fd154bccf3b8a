//! Socket operations that have no safe wrapper in a library.
#![allow(unsafe_code)]

use socket2::{SockAddr, SockAddrStorage, Socket};
use tokio::io::unix::AsyncFd;

/// The EtherType of ARP, in network byte order.
pub(crate) const ARP: u16 = (libc::ETH_P_ARP as u16).to_be();

/// Returns the Ethernet broadcast address for ARP on an interface.
pub(crate) fn arp_broadcast(interface: u32) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is a socket address type, so it fits the storage, and all zeros are a valid value of it.
    let address = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = ARP;
    address.sll_ifindex = interface as i32;
    address.sll_halen = 6;
    address.sll_addr[..6].fill(0xff);
    // SAFETY: the storage holds a `sockaddr_ll`, and the length is that type's.
    unsafe { SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as u32) }
}

/// Registers a socket with the runtime.
pub(crate) fn awaited(socket: Socket) -> std::io::Result<AsyncFd<Socket>> {
    // SAFETY: a `Socket` keeps one descriptor open for its whole lifetime, and is never taken out of the `AsyncFd`.
    Ok(unsafe { AsyncFd::register(socket) }?)
}
