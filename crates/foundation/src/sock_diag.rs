//! Socket listings from the kernel. See sock_diag(7).

use std::io::{self, Read as _};

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use socket2::{Socket, Type};

/// The largest datagram of a netlink dump.
const DATAGRAM_BYTES_MAX: usize = 32 << 10;

/// Returns one response for each socket of this thread's network namespace that matches `request`, up to `sockets_max`.
///
/// # Errors
/// Fails if the kernel cannot list such sockets, as without `tcp_diag` or `unix_diag`.
pub fn dump(request: SockDiagMessage, sockets_max: usize) -> io::Result<Vec<SockDiagMessage>> {
    let mut request = NetlinkMessage::from(request);
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();
    let mut buffer = vec![0; request.buffer_len()];
    request.serialize(&mut buffer);
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut netlink = Socket::new(libc::AF_NETLINK.into(), Type::DGRAM.nonblocking(), protocol)?;
    netlink.send(&buffer)?;

    buffer.resize(DATAGRAM_BYTES_MAX, 0);
    let (mut sockets, mut unread) = (Vec::new(), 0..0);
    while sockets.len() < sockets_max {
        if unread.is_empty() {
            unread = 0..netlink.read(&mut buffer)?;
        }
        let message = NetlinkMessage::deserialize(&buffer[unread.clone()]).map_err(io::Error::other)?;
        unread.start += (message.header.length as usize).next_multiple_of(4);
        match message.payload {
            NetlinkPayload::InnerMessage(socket) => sockets.push(socket),
            NetlinkPayload::Done(done) if done.code == 0 => break,
            NetlinkPayload::Done(done) => return Err(io::Error::from_raw_os_error(done.code.saturating_abs())),
            NetlinkPayload::Error(error) => return Err(error.to_io()),
            _ => return Err(io::Error::other("unexpected netlink message in a sock_diag dump")),
        }
    }
    Ok(sockets)
}
