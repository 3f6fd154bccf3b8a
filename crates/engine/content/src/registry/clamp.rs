//! Holds a registry nearby to the [window](crate::window) that members keep among themselves.
//!
//! How a registry sends is its own choice, but TCP lets the receiver bound it. reqwest has no setting for that and does not give
//! its sockets away, so the one of an answer is looked up among those of this process, by its two addresses.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileTypeExt as _;
use std::time::Duration;
use std::{fs, io};

use hyper_util::client::legacy::connect::HttpInfo;
use reqwest::Response;

use super::os;
use crate::window::window_bytes;

/// A shorter answer is over before it has filled a queue.
const ANSWER_BYTES_MIN: u64 = 1 << 20;
/// The slowest link to one that is further away is hardly one between members.
const NEARBY: Duration = Duration::from_millis(5);

/// A connection, and the window that it is held to.
pub(super) struct Clamp {
    socket: TcpStream,
    window_bytes: i32,
}

impl Clamp {
    /// `None` if there is no need, or no way.
    pub(super) async fn of(response: &Response) -> Option<Clamp> {
        if response.content_length().is_some_and(|bytes| bytes < ANSWER_BYTES_MIN) {
            return None;
        }
        let ends = response.extensions().get::<HttpInfo>()?;
        let (local, remote) = (ends.local_addr(), ends.remote_addr());
        let found = tokio::task::spawn_blocking(move || Clamp::between(local, remote))
            .await
            .ok()?;
        found
            .inspect_err(|error| tracing::debug!(%remote, %error, "a registry sends as fast as it likes"))
            .ok()?
    }

    fn between(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<Clamp>> {
        let socket = find(local, remote)?;
        let round_trip = Duration::from_micros(os::info(&socket)?.tcpi_min_rtt.into());
        if round_trip > NEARBY {
            return Ok(None);
        }
        let window_bytes = window_bytes(round_trip).try_into().map_err(io::Error::other)?;
        os::clamp_window(&socket, window_bytes)?;
        Ok(Some(Clamp { socket, window_bytes }))
    }

    /// To be called after each read: the kernel lifts the bound whenever it enlarges the buffer.
    pub(super) fn renew(&self) {
        // It has worked before, and reading tells if the connection is gone.
        let _ = os::clamp_window(&self.socket, self.window_bytes);
    }
}

/// Another descriptor for a connection of this process.
fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<TcpStream> {
    for entry in fs::read_dir("/proc/self/fd")? {
        let entry = entry?;
        let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
        // Not files: closing a copy would end the process's record locks on them.
        let is_socket = fs::metadata(entry.path()).is_ok_and(|found| found.file_type().is_socket());
        let (Some(number), true) = (number, is_socket) else {
            continue;
        };
        // The copy is what is asked: meanwhile the number may have been given to something else.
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
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc;

    use futures_util::TryStreamExt as _;

    use super::*;
    use crate::digest::Digest;
    use crate::registry::Registry;
    use crate::registry::endpoints::Endpoint;
    use crate::source::Source as _;

    const PIECE: [u8; 16 << 10] = [0; 16 << 10];

    /// Sends blobs of one piece, and a long one of many. Tells the window that it is offered before each piece.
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

    #[tokio::test]
    async fn a_registry_nearby_is_offered_a_small_window() {
        let _ = rustls::crypto::ring::default_provider().install_default();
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
        // Of many round trips one is short, also on a busy machine.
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
