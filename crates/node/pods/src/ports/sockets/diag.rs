//! Listening TCP sockets by sock_diag(7). A read of `/proc/net/tcp` also walks the kernel's whole table of
//! connections, which takes milliseconds even if it is empty.

use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;

use super::SOCKETS_MAX;

/// Returns the address and inode of each listener, or `None` if the kernel does not list them, as without `tcp_diag`.
pub(super) fn tcp_listeners() -> Option<Vec<(SocketAddr, u64)>> {
    Some([dump(AF_INET, SocketId::new_v4())?, dump(AF_INET6, SocketId::new_v6())?].concat())
}

fn dump(family: u8, socket_id: SocketId) -> Option<Vec<(SocketAddr, u64)>> {
    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::LISTEN,
        socket_id,
    }));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let netlink = netlink_sys::Socket::new(NETLINK_SOCK_DIAG).ok()?;
    netlink.set_non_blocking(true).ok()?;
    netlink.send(&bytes, 0).ok()?;

    let (mut found, mut at) = (Vec::new(), bytes.len());
    while found.len() < SOCKETS_MAX {
        if at >= bytes.len() {
            (bytes, at) = (netlink.recv_from_full().ok()?.0, 0);
        }
        let message = NetlinkMessage::deserialize(&bytes[at..]).ok()?;
        at += (message.header.length as usize).next_multiple_of(4);
        match message.payload {
            NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(socket)) => {
                let id = &socket.header.socket_id;
                let address = SocketAddr::new(id.source_address.to_canonical(), id.source_port);
                found.push((address, socket.header.inode.into()));
            }
            NetlinkPayload::Done(done) if done.code == 0 => break,
            _ => return None,
        }
    }
    Some(found)
}
