//! Packet capture on the testbed's switch.

use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};

/// Holds a burst, such as an image transfer, while the reader waits for a processor.
const BUFFER_BYTES: usize = 64 << 20;
/// A full GSO packet and its Ethernet header.
const FRAME_BYTES_MAX: usize = 65 << 10;
const READ_TIMEOUT: Duration = Duration::from_millis(5);
/// Limits the reading of queued frames on a link that never goes quiet.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the frames of all interfaces of a network namespace, and stores none. Dropping it waits for the queued frames.
pub struct Capture {
    stopped: Arc<OnceLock<Instant>>,
    reader: Option<JoinHandle<()>>,
}

impl Capture {
    /// Calls `inspect` with each frame. The calling thread must be in the network namespace of the hosts' bridge.
    pub fn start(mut inspect: impl FnMut(&[u8]) + Send + 'static) -> anyhow::Result<Self> {
        let socket = socket_with(
            AddressFamily::PACKET,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(eth::ALL),
        )
        .context("failed to open a packet socket")?;
        sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES))?;
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(READ_TIMEOUT))?;
        let stopped = Arc::new(OnceLock::<Instant>::new());
        let shared = Arc::clone(&stopped);
        let reader = std::thread::spawn(move || {
            let mut frame = vec![0_u8; FRAME_BYTES_MAX];
            while shared.get().is_none_or(|since| since.elapsed() < DRAIN_TIMEOUT) {
                match rustix::io::read(&socket, &mut frame[..]) {
                    Ok(length) => inspect(&frame[..length]),
                    Err(_) if shared.get().is_some() => return,
                    Err(_) => {}
                }
            }
        });
        Ok(Self {
            stopped,
            reader: Some(reader),
        })
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.stopped.get_or_init(Instant::now);
        if let Some(reader) = self.reader.take() {
            reader.join().expect("the reader of the capture");
        }
    }
}
