//! TCP window clamp that limits a nearby registry to the same [window](crate::window) that members use among
//! themselves.
//!
//! The registry chooses its own sending rate, but TCP lets the receiver bound it. reqwest has no option for that and
//! does not expose its sockets, so a response's socket is found among this process's descriptors by its local and
//! remote address.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileTypeExt as _;
use std::time::Duration;
use std::{fs, io};

use engenho_http::Response;
use hyper_util::client::legacy::connect::HttpInfo;

use super::os;
use crate::window::window_bytes;

/// A smaller response ends before it can fill a queue.
const ANSWER_BYTES_MIN: u64 = 1 << 20;
/// Maximum round-trip time of a clamped connection. For a more distant registry, the bottleneck is unlikely to be a
/// link between members.
const NEARBY: Duration = Duration::from_millis(5);

/// A connection and the receive window that it is limited to.
pub(super) struct WindowClamp {
    socket: TcpStream,
    window_bytes: i32,
}

impl WindowClamp {
    /// Clamps the connection of `response`. Returns `None` if that is unnecessary or fails.
    pub(super) async fn of(response: &Response) -> Option<WindowClamp> {
        if response.content_length().is_some_and(|bytes| bytes < ANSWER_BYTES_MIN) {
            return None;
        }
        let ends = response.extensions().get::<HttpInfo>()?;
        let (local, remote) = (ends.local_addr(), ends.remote_addr());
        let found = tokio::task::spawn_blocking(move || WindowClamp::between(local, remote))
            .await
            .ok()?;
        found
            .inspect_err(
                |error| tracing::debug!(%remote, %error, "failed to clamp the TCP window of a registry connection"),
            )
            .ok()?
    }

    fn between(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<WindowClamp>> {
        let socket = find(local, remote)?;
        let round_trip = Duration::from_micros(os::info(&socket)?.tcpi_min_rtt.into());
        if round_trip > NEARBY {
            return Ok(None);
        }
        WindowClamp::new(socket, round_trip).map(Some)
    }

    fn new(socket: TcpStream, round_trip: Duration) -> io::Result<WindowClamp> {
        let window_bytes: i32 = window_bytes(round_trip).try_into().map_err(io::Error::other)?;
        // A read that grows the buffer lifts the clamp to the buffer's size, and an advertised window cannot be taken
        // back. A fixed buffer of four windows bounds the window however late the clamp is renewed.
        os::fix_receive_buffer(&socket, window_bytes.saturating_mul(2))?;
        os::clamp_window(&socket, window_bytes)?;
        Ok(WindowClamp { socket, window_bytes })
    }

    /// Reapplies the clamp. Call it after each read: the kernel lifts the clamp whenever its estimate of the buffer's
    /// overhead changes.
    pub(super) fn renew(&self) {
        // The call succeeded before, and the next read reports a closed connection.
        let _ = os::clamp_window(&self.socket, self.window_bytes);
    }
}

/// Returns a duplicate descriptor of this process's connection between the two addresses.
fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<TcpStream> {
    for entry in fs::read_dir("/proc/self/fd")? {
        let entry = entry?;
        let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
        // Skip files: closing a duplicate would release the process's POSIX record locks on them.
        let is_socket = fs::metadata(entry.path()).is_ok_and(|found| found.file_type().is_socket());
        let (Some(number), true) = (number, is_socket) else {
            continue;
        };
        // Query the duplicate, because the original number may have been reused in the meantime.
        let Ok(socket) = os::duplicate(number).map(TcpStream::from) else {
            continue;
        };
        if socket.local_addr().is_ok_and(|is| is == local) && socket.peer_addr().is_ok_and(|is| is == remote) {
            return Ok(socket);
        }
    }
    Err(io::ErrorKind::NotConnected.into())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc;

    use futures_util::TryStreamExt as _;

    use super::*;
    use crate::digest::Digest;
    use crate::registry::Registry;
    use crate::registry::endpoints::Endpoint;
    use crate::source::Source as _;

    const PIECE: [u8; 16 << 10] = [0; 16 << 10];

    /// Serves blobs of one chunk, and a long blob of many. Reports the client's receive window before each chunk.
    fn serve(mut socket: &TcpStream, windows: &mpsc::Sender<u32>) -> io::Result<()> {
        let mut pieces = 1;
        for line in BufReader::new(socket).lines() {
            let line = line?;
            if line.contains(Digest::of(b"long").hex()) {
                pieces = 2000;
            } else if line.is_empty() {
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", pieces * PIECE.len());
                socket.write_all(head.as_bytes())?;
                for _ in 0..pieces {
                    let _ = windows.send(os::info(socket)?.tcpi_snd_wnd);
                    socket.write_all(&PIECE)?;
                }
            }
        }
        Ok(())
    }

    #[test]
    fn window_is_bounded_even_if_the_clamp_is_not_renewed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let _clamp = WindowClamp::new(client.try_clone().unwrap(), Duration::ZERO).unwrap();
        let mut blob = client.take(2000 * PIECE.len() as u64);
        let reader = std::thread::spawn(move || io::copy(&mut blob, &mut io::sink()));
        let mut largest = 0;
        for _ in 0..2000 {
            server.write_all(&PIECE).unwrap();
            largest = os::info(&server).unwrap().tcpi_snd_wnd.max(largest);
        }
        reader.join().unwrap().unwrap();
        assert!(largest <= 256 << 10, "{largest}");
    }

    #[tokio::test]
    async fn nearby_registry_gets_a_small_receive_window() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (windows, offered) = mpsc::channel();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let windows = windows.clone();
                std::thread::spawn(move || socket.set_nodelay(true).and_then(|()| serve(&socket, &windows)));
            }
        });
        let endpoint = Endpoint {
            name: address.to_string(),
            schemes: &["http"],
            base: format!("{address}/v2/"),
            mirrored: None,
            ca_file: None,
            skip_verify: false,
            credentials: None,
            identity: None,
            rewrites: Default::default(),
        };
        let registry = Registry::new(endpoint, "app").unwrap();
        // Many round trips ensure a low minimum RTT, even on a busy machine.
        for blob in ["short"; 20].into_iter().chain(["long"]) {
            let arriving = registry.blob(&Digest::of(blob.as_bytes()), 0).await.unwrap();
            arriving.pieces.try_for_each(async |_| Ok(())).await.unwrap();
        }
        let mut offered: Vec<u32> = offered.try_iter().skip(1000).collect();
        offered.sort_unstable();
        let median = offered[offered.len() / 2];
        assert!(median <= 256 << 10, "{median}");
    }
}
