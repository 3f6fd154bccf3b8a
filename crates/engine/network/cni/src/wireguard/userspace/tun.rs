//! The TUN device, with segmentation and receive offload: up to 64 KiB of a flow cross the kernel as one packet.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};

use tun_rs::{DeviceBuilder, GROTable, SyncDevice, VIRTIO_NET_HDR_LEN};

use crate::wireguard::os;

/// Maximum number of packets in one read. The interface's `gso_max_segs` must not be higher.
pub(crate) const SEGMENTS_MAX: u16 = 64;
/// Maximum number of packets that are merged at once. Each flush may cut a sender's 64 KiB in two, which costs a write,
/// a wake-up and an acknowledgement.
const QUEUED_MAX: usize = 128;
/// Size of a buffer for any packet and its virtio header, in bytes. tun-rs reserves the header twice.
const BUFFER_BYTES: usize = u16::MAX as usize + 2 * VIRTIO_NET_HDR_LEN;

/// An attached TUN device. Reads and writes do not block.
pub(crate) struct Tun {
    device: SyncDevice,
    unsplit: Vec<u8>,
    segments: Vec<Vec<u8>>,
    lengths: Vec<usize>,
    flows: GROTable,
    /// The first `queued` of these hold a virtio header and a packet to write.
    queue: Vec<Vec<u8>>,
    queued: usize,
}

impl Tun {
    /// Creates the device `name`. It outlives the process, so that its routes survive a restart.
    pub(crate) fn create(name: &str) -> io::Result<()> {
        attach(name, false).map(drop)
    }

    /// Attaches to the device `name`, and creates it if necessary.
    pub(crate) fn open(name: &str) -> io::Result<Self> {
        Ok(Self {
            device: attach(name, true)?,
            unsplit: vec![0; BUFFER_BYTES],
            segments: (0..SEGMENTS_MAX).map(|_| vec![0; BUFFER_BYTES]).collect(),
            lengths: vec![0; SEGMENTS_MAX.into()],
            flows: GROTable::new(),
            queue: (0..QUEUED_MAX).map(|_| Vec::with_capacity(BUFFER_BYTES)).collect(),
            queued: 0,
        })
    }

    /// Reads once. Returns packets that fit the MTU, or `None` if nothing is pending.
    ///
    /// # Errors
    /// The device was deleted.
    pub(crate) fn read(&mut self) -> io::Result<Option<impl ExactSizeIterator<Item = &[u8]>>> {
        let (segments, lengths) = (&mut self.segments, &mut self.lengths);
        let count = match self.device.recv_multiple(&mut self.unsplit, segments, lengths, 0) {
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Ok(None),
            // A packet that tun-rs cannot split, or that the kernel cannot describe, is lost.
            Err(error) if error.raw_os_error().is_none_or(|code| code == libc::EINVAL) => 0,
            Err(error) => return Err(error),
        };
        Ok(Some(segments.iter_mut().zip(&lengths[..count]).map(
            |(buffer, length)| {
                encode_zero_checksum(&mut buffer[..*length]);
                &buffer[..*length]
            },
        )))
    }

    /// Queues a packet until the next [`Tun::flush`], or until the queue is full.
    pub(crate) fn write(&mut self, packet: &[u8]) {
        let buffer = &mut self.queue[self.queued];
        buffer.clear();
        buffer.extend_from_slice(&[0; VIRTIO_NET_HDR_LEN]);
        buffer.extend_from_slice(packet);
        self.queued += 1;
        if self.queued == self.queue.len() {
            self.flush();
        }
    }

    /// Merges the queued packets of each flow, and writes them.
    pub(crate) fn flush(&mut self) {
        let packets = &mut self.queue[..std::mem::take(&mut self.queued)];
        // As on any link, a packet that the kernel rejects is lost.
        let _ = self.device.send_multiple(&mut self.flows, packets, VIRTIO_NET_HDR_LEN);
    }
}

impl AsFd for Tun {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }
}

impl Drop for Tun {
    fn drop(&mut self) {
        // The device keeps its offloads, and the helper of 0.2.0 cannot handle them after a rollback. This fails only
        // if the device was deleted.
        let _ = os::disable_offloads(self.as_fd());
    }
}

fn attach(name: &str, has_offloads: bool) -> io::Result<SyncDevice> {
    let builder = DeviceBuilder::new().name(name).inherit_enable_state();
    let device = builder.offload(has_offloads).build_sync()?;
    device.persist()?;
    device.set_nonblocking(true)?;
    Ok(device)
}

/// Writes a computed UDP checksum of zero as 0xffff, which tun-rs omits. Zero means "no checksum", and IPv6 receivers
/// drop such a datagram (RFC 8200, section 8.1).
fn encode_zero_checksum(packet: &mut [u8]) {
    const UDP: u8 = 17;
    const CHECKSUM: std::ops::Range<usize> = 46..48;
    if packet.get(CHECKSUM) != Some(&[0, 0]) || packet[0] >> 4 != 6 || packet[6] != UDP {
        return;
    }
    let word = |bytes: &[u8]| u64::from(bytes[0]) << 8 | u64::from(bytes.get(1).copied().unwrap_or(0));
    let (length, addresses_and_datagram) = (&packet[4..6], &packet[8..]);
    let sum = u64::from(UDP) + word(length) + addresses_and_datagram.chunks(2).map(word).sum::<u64>();
    // With another sum, the sender has turned checksums off.
    if sum.is_multiple_of(0xffff) {
        packet[CHECKSUM].fill(0xff);
    }
}
