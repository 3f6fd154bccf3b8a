//! The UDP socket, with segmentation and receive offload: one system call moves many datagrams of equal size.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::slice::Chunks;

use boringtun::noise::TunnResult;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg};
use socket2::{Domain, Type};

use crate::wireguard::os;

/// Size of the socket's buffers, in bytes.
const SOCKET_BUFFER_BYTES: i32 = 4 << 20;
/// The kernel's limit on the datagrams of one call.
const BATCH_DATAGRAMS_MAX: usize = 64;
/// Maximum size of a batch, in bytes. With its headers it must stay below an interface's `gso_max_size`.
const BATCH_BYTES_MAX: usize = 65_400;

/// A UDP socket for both IP versions, or for IPv4 on a host without IPv6.
pub(crate) struct Socket {
    udp: UdpSocket,
    is_ipv6: bool,
    can_segment: bool,
    /// Unsent datagrams for one address. Only the last may be shorter than the first.
    batch: Vec<u8>,
    /// The address and length of the batch's first datagram.
    head: Option<(SocketAddr, usize)>,
    control: Vec<u8>,
}

impl Socket {
    pub(crate) fn bind(port: u16) -> io::Result<Self> {
        let (socket, any) = match socket2::Socket::new(Domain::IPV6, Type::DGRAM, None) {
            Ok(socket) => {
                socket.set_only_v6(false)?;
                (socket, IpAddr::from(Ipv6Addr::UNSPECIFIED))
            }
            Err(_) => (
                socket2::Socket::new(Domain::IPV4, Type::DGRAM, None)?,
                IpAddr::from(Ipv4Addr::UNSPECIFIED),
            ),
        };
        socket.set_nonblocking(true)?;
        socket.bind(&SocketAddr::new(any, port).into())?;
        // Like the kernel's WireGuard, let routers fragment where the path is narrower than the link.
        let options = [
            (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT),
            (libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, SOCKET_BUFFER_BYTES),
            (libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, SOCKET_BUFFER_BYTES),
            (libc::SOL_UDP, libc::UDP_GRO, 1),
        ];
        for (level, name, value) in options {
            // A user namespace or an old kernel may refuse these. The defaults are only slower.
            let _ = os::set_option(socket.as_fd(), level, name, value);
        }
        Ok(Self {
            can_segment: os::set_option(socket.as_fd(), libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok(),
            batch: Vec::new(),
            head: None,
            control: nix::cmsg_space!(libc::c_int),
            udp: socket.into(),
            is_ipv6: any.is_ipv6(),
        })
    }

    /// Reads once. Returns datagrams and their sender, or `None` if nothing is pending.
    pub(crate) fn receive<'a>(&mut self, buffer: &'a mut [u8]) -> Option<(Chunks<'a, u8>, SocketAddr)> {
        let (fd, mut slices) = (self.udp.as_raw_fd(), [IoSliceMut::new(buffer)]);
        let message = recvmsg::<SockaddrStorage>(fd, &mut slices, Some(&mut self.control), MsgFlags::empty()).ok()?;
        let (length, address) = (message.bytes, message.address?);
        let stride = message.cmsgs().ok()?.find_map(|control| match control {
            ControlMessageOwned::UdpGroSegments(stride) => usize::try_from(stride).ok(),
            _ => None,
        });
        let mut from = match address.as_sockaddr_in6() {
            Some(from) => SocketAddr::V6((*from).into()),
            None => SocketAddr::V4((*address.as_sockaddr_in()?).into()),
        };
        from.set_ip(from.ip().to_canonical());
        Some((buffer[..length].chunks(stride.unwrap_or(length).max(1)), from))
    }

    /// Queues the datagram that boringtun produced, if any.
    pub(crate) fn forward(&mut self, result: TunnResult<'_>, to: Option<SocketAddr>) {
        if let (TunnResult::WriteToNetwork(datagram), Some(to)) = (result, to) {
            self.send(datagram, to);
        }
    }

    /// Queues a datagram until the next [`Socket::flush`], or until one follows that cannot join its batch.
    pub(crate) fn send(&mut self, datagram: &[u8], to: SocketAddr) {
        let joins = self.head.is_some_and(|(address, stride)| {
            address == to
                && datagram.len() <= stride
                && self.batch.len().is_multiple_of(stride)
                && self.batch.len() + datagram.len() <= BATCH_BYTES_MAX.min(stride * BATCH_DATAGRAMS_MAX)
        });
        if !joins {
            self.flush();
            self.head = Some((to, datagram.len().max(1)));
        }
        self.batch.extend_from_slice(datagram);
    }

    /// Sends the queued datagrams. One that cannot be sent is lost; the daemon reports peers that stay silent.
    pub(crate) fn flush(&mut self) {
        let Some((mut to, stride)) = self.head.take() else {
            return;
        };
        if let (IpAddr::V4(address), true) = (to.ip(), self.is_ipv6) {
            to.set_ip(address.to_ipv6_mapped().into());
        }
        // The kernel refuses a batch whose datagrams need fragments, and some kernels one for an interface without
        // checksum offload. Both depend on the route.
        let is_batch = self.can_segment && self.batch.len() > stride;
        if !is_batch
            || self
                .send_segmented(to, stride)
                .is_err_and(|error| error != Errno::EAGAIN)
        {
            for datagram in self.batch.chunks(stride) {
                let _ = self.udp.send_to(datagram, to);
            }
        }
        self.batch.clear();
    }

    fn send_segmented(&self, to: SocketAddr, stride: usize) -> nix::Result<usize> {
        let stride = u16::try_from(stride).map_err(|_| Errno::EMSGSIZE)?;
        let (slices, control) = ([IoSlice::new(&self.batch)], [ControlMessage::UdpGsoSegments(&stride)]);
        let to = SockaddrStorage::from(to);
        sendmsg(self.udp.as_raw_fd(), &slices, &control, MsgFlags::empty(), Some(&to))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.udp.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn batches_keep_each_datagram_and_its_receiver(
            runs in vec((0..2usize, prop_oneof![Just(32), Just(1452), 1..1500usize], 1..24usize), 1..4),
        ) {
            let address = |socket: &Socket| {
                SocketAddr::from((Ipv4Addr::LOCALHOST, socket.udp.local_addr().unwrap().port()))
            };
            let [mut sender, mut receivers @ ..] = [(); 3].map(|()| Socket::bind(0).unwrap());
            let mut sent = [Vec::new(), Vec::new()];
            for (to, length, count) in runs {
                for _ in 0..count {
                    let datagram = vec![sent[to].len() as u8; length];
                    sender.send(&datagram, address(&receivers[to]));
                    sent[to].push(datagram);
                }
            }
            sender.flush();
            for (receiver, sent) in receivers.iter_mut().zip(sent) {
                let (mut received, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
                while received.concat::<u8>().len() < sent.concat().len() {
                    os::readable([receiver.as_fd()], Duration::from_secs(60)).unwrap();
                    let (datagrams, from) = receiver.receive(&mut buffer).unwrap();
                    prop_assert_eq!(from, address(&sender));
                    received.extend(datagrams.map(<[u8]>::to_vec));
                }
                received.sort();
                prop_assert_eq!(received, sent);
            }
        }
    }
}
