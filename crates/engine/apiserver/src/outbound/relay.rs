//! Byte relay between a client's connection and a backend's, which delivers the backend's last output.

use std::time::Duration;

use futures_util::future::try_join;
use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// With the overhead of its TLS records, a full buffer still fits one 64 KiB segment of the kernel.
const BUFFER_BYTES: usize = 60 * 1024;
/// Time for which a client's input is discarded after the backend has stopped taking it.
const LINGER: Duration = Duration::from_secs(600);

/// The side of a copy that failed.
#[derive(Debug, PartialEq, Eq)]
enum Broken {
    Reader,
    Writer,
}

/// Copies both directions until both have ended, or the client's connection fails.
///
/// Unlike `copy_bidirectional`, it survives a failed write to the backend. A backend that has sent everything and
/// closed fails the client's next ping, while a slow client has yet to receive the end of the output.
pub async fn relay(client: impl AsyncRead + AsyncWrite, backend: impl AsyncRead + AsyncWrite) {
    let (mut from_client, mut to_client) = io::split(client);
    let (mut from_backend, mut to_backend) = io::split(backend);
    let input = async {
        match copy(&mut from_client, &mut to_backend).await {
            Err(Broken::Writer) => {
                let _ = tokio::time::timeout(LINGER, io::copy(&mut from_client, &mut io::sink())).await;
                Ok(())
            }
            ended => ended,
        }
    };
    let output = async {
        match copy(&mut from_backend, &mut to_client).await {
            Err(Broken::Reader) => to_client.shutdown().await.map_err(|_| Broken::Writer),
            ended => ended,
        }
    };
    // There is no caller left to report an error to.
    let _ = try_join(input, output).await;
}

/// Copies to EOF, and passes that on.
async fn copy(from: &mut (impl AsyncRead + Unpin), to: &mut (impl AsyncWrite + Unpin)) -> Result<(), Broken> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        let length = from.read_buf(&mut buffer).await.map_err(|_| Broken::Reader)?;
        if length == 0 {
            return to.shutdown().await.map_err(|_| Broken::Writer);
        }
        to.write_all(&buffer).await.map_err(|_| Broken::Writer)?;
        to.flush().await.map_err(|_| Broken::Writer)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn client_that_pings_gets_all_output_of_a_closed_backend() {
        let (mut client, near) = io::duplex(16);
        let (far, mut backend) = io::duplex(4096);
        backend.write_all(&[7; 4096]).await.unwrap();
        drop(backend);
        let reading = async move {
            let mut total = 0;
            loop {
                client.write_all(b"ping").await.unwrap();
                match client.read(&mut [0; 16]).await.unwrap() {
                    0 => return total,
                    length => total += length,
                }
            }
        };
        assert_eq!(tokio::join!(relay(near, far), reading).1, 4096);
    }
}
