//! Listening TCP sockets by sock_diag(7). A read of `/proc/net/tcp` also walks the kernel's whole table of
//! connections, which takes milliseconds even if it is empty.

use std::net::SocketAddr;

use foundation::sock_diag;
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};

use super::SOCKETS_MAX;

/// Returns the address and inode of each listener, or `None` if the kernel does not list them, as without `tcp_diag`.
pub(super) fn tcp_listeners() -> Option<Vec<(SocketAddr, u64)>> {
    Some([dump(AF_INET, SocketId::new_v4())?, dump(AF_INET6, SocketId::new_v6())?].concat())
}

fn dump(family: u8, socket_id: SocketId) -> Option<Vec<(SocketAddr, u64)>> {
    let request = SockDiagMessage::InetRequest(InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::LISTEN,
        socket_id,
    });
    let listener = |response| {
        let SockDiagMessage::InetResponse(socket) = response else {
            return None;
        };
        let id = &socket.header.socket_id;
        let address = SocketAddr::new(id.source_address.to_canonical(), id.source_port);
        Some((address, u64::from(socket.header.inode)))
    };
    let responses = sock_diag::dump(request, SOCKETS_MAX).ok()?;
    responses.into_iter().map(listener).collect()
}
