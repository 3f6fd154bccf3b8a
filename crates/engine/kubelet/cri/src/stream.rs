//! Multiplexed SPDY client connection to a runtime's streaming server.

use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foundation::task;
use futures_util::{Stream, StreamExt, future, stream};
use http::{Request, StatusCode, Uri, header};
use hyper::body::Body;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::RuntimeError;
use crate::spdy::{self, Frame};

/// Matches the stream creation timeout of streaming servers.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed to flush pending writes after all readers have been dropped.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer bodies of an HTTP error response are truncated.
const ANSWER_BYTES_MAX: usize = 1024;
/// Size of one read.
const READ_BYTES: usize = 32 * 1024;
/// Maximum number of chunks, each at most [`READ_BYTES`], buffered per reader before the server is blocked.
pub(crate) const CHUNKS_MAX: usize = 4;

/// Outgoing data of a stream.
pub(crate) type Input = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// Sink for a stream's incoming data. Closed at the end of the stream, after an error if the connection broke.
pub(crate) type Output = mpsc::Sender<io::Result<Bytes>>;

pub(crate) struct Connection {
    reader: OwnedReadHalf,
    writer: OwnedWriteHalf,
    received: BytesMut,
    decoder: spdy::Decoder,
    encoder: spdy::Encoder,
    last: Option<u32>,
}

impl Connection {
    /// Connects to the URL returned by the runtime and upgrades to SPDY with the stream protocol `protocol`.
    pub(crate) async fn connect(url: &str, protocol: &str) -> Result<Self, RuntimeError> {
        match timeout(OPEN_TIMEOUT, Self::upgrade(url, protocol)).await {
            Ok(connection) => connection,
            Err(_) => Err(RuntimeError::Timeout(format!(
                "timed out connecting to the runtime's streaming server at {url}"
            ))),
        }
    }

    async fn upgrade(url: &str, protocol: &str) -> Result<Self, RuntimeError> {
        let failed = |error: &dyn std::fmt::Display| {
            RuntimeError::Unavailable(format!(
                "failed to connect to the runtime's streaming server at {url}: {error}"
            ))
        };
        let uri: Uri = url.parse().map_err(|error| failed(&error))?;
        if uri.scheme_str() != Some("http") {
            return Err(RuntimeError::Unimplemented(format!(
                "unsupported streaming URL {url}: only http is supported; disable TLS on the runtime's streaming server"
            )));
        }
        let authority = uri.authority().ok_or_else(|| failed(&"URL has no host"))?;
        let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80));
        let tcp = TcpStream::connect(address).await.map_err(|error| failed(&error))?;
        // Send keystrokes without delay.
        tcp.set_nodelay(true).map_err(|error| failed(&error))?;

        let request = Request::post(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(header::HOST, authority.as_str())
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "SPDY/3.1")
            .header("X-Stream-Protocol-Version", protocol)
            .body(String::new())
            .map_err(|error| failed(&error))?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tcp))
            .await
            .map_err(|error| failed(&error))?;
        // The task ends with the upgrade, or when `sender` is dropped.
        task::isolated("CRI connection upgrade", connection.with_upgrades()).spawn();
        let response = sender.send_request(request).await.map_err(|error| failed(&error))?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let (status, mut body) = (response.status(), response.into_body());
            let first = future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            let mut text = first
                .and_then(Result::ok)
                .and_then(|frame| frame.into_data().ok())
                .unwrap_or_default();
            text.truncate(ANSWER_BYTES_MAX);
            return Err(failed(&format_args!(
                "{status}: {}",
                String::from_utf8_lossy(&text).trim()
            )));
        }
        let upgraded = hyper::upgrade::on(response).await.map_err(|error| failed(&error))?;
        let parts = upgraded
            .downcast::<TokioIo<TcpStream>>()
            .map_err(|_| failed(&"upgraded connection is not a TCP stream"))?;
        let (reader, writer) = parts.io.into_inner().into_split();
        let received = BytesMut::from(&parts.read_buf[..]);
        Ok(Self {
            reader,
            writer,
            received,
            decoder: spdy::Decoder::default(),
            encoder: spdy::Encoder::default(),
            last: None,
        })
    }

    /// Opens a stream and waits for the server's SYN_REPLY. Data sent before the reply would be lost.
    pub(crate) async fn open(&mut self, headers: &[(&str, &str)]) -> Result<u32, RuntimeError> {
        let id = self.last.map_or(1, |last| last + 2);
        self.last = Some(id);
        let lost = || RuntimeError::Unavailable("the runtime's streaming server closed the connection".into());
        let mut out = BytesMut::new();
        self.encoder.open(id, headers, &mut out);
        self.writer.write_all(&out).await.map_err(|_| lost())?;
        let accepted = async {
            loop {
                match self.decoder.next(&mut self.received).map_err(malformed)? {
                    Some(Frame::Accepted { stream }) if stream == id => return Ok(id),
                    Some(Frame::Reset { stream }) if stream == id => {
                        return Err(RuntimeError::Failed(
                            "the runtime's streaming server reset a new stream".into(),
                        ));
                    }
                    Some(Frame::GoAway) => return Err(lost()),
                    Some(_) => {}
                    None => match self.reader.read_buf(&mut self.received).await {
                        Ok(0) | Err(_) => return Err(lost()),
                        Ok(_) => {}
                    },
                }
            }
        };
        match timeout(OPEN_TIMEOUT, accepted).await {
            Ok(accepted) => accepted,
            Err(_) => Err(RuntimeError::Timeout(
                "timed out opening a stream to the runtime's streaming server".into(),
            )),
        }
    }

    /// Copies data in both directions until the server closes all streams or all readers are dropped.
    pub(crate) async fn run(self, inputs: Vec<(u32, Input)>, outputs: Vec<(u32, Output)>) {
        let (pings, asked) = mpsc::channel(16);
        let mut reading = pin!(read(self.reader, self.decoder, self.received, outputs, pings));
        let mut writing = pin!(write(self.writer, inputs, asked));
        tokio::select! {
            end = &mut reading => {
                if end == ReadOutcome::Abandoned {
                    let _ = timeout(FLUSH_TIMEOUT, writing).await;
                }
            }
            // The server accepts no more input, but may still send output.
            () = &mut writing => {
                reading.await;
            }
        }
    }
}

fn malformed(error: spdy::Malformed) -> RuntimeError {
    RuntimeError::Failed(format!(
        "invalid SPDY frame from the runtime's streaming server: {error}"
    ))
}

#[derive(Debug, PartialEq, Eq)]
enum ReadOutcome {
    /// The server closed all streams.
    Finished,
    /// All readers were dropped.
    Abandoned,
    /// The connection failed, or closed without a GOAWAY.
    Broken,
}

async fn read(
    mut reader: OwnedReadHalf,
    mut decoder: spdy::Decoder,
    mut received: BytesMut,
    mut outputs: Vec<(u32, Output)>,
    pings: mpsc::Sender<u32>,
) -> ReadOutcome {
    loop {
        let problem = match decoder.next(&mut received) {
            Ok(Some(Frame::Data { stream, data, end })) => {
                if let Some(at) = outputs.iter().position(|(id, _)| *id == stream) {
                    if !data.is_empty() {
                        // Data for a dropped reader is discarded.
                        let _ = outputs[at].1.send(Ok(data)).await;
                    }
                    if end {
                        outputs.swap_remove(at);
                    }
                }
                continue;
            }
            Ok(Some(Frame::Reset { stream })) => {
                outputs.retain(|(id, _)| *id != stream);
                continue;
            }
            Ok(Some(Frame::Ping { id })) => {
                // Drop the ping if the server is not reading our replies.
                let _ = pings.try_send(id);
                continue;
            }
            // Server-initiated streams are not part of the protocol and are ignored.
            Ok(Some(Frame::Accepted { .. } | Frame::Opened { .. })) => continue,
            Ok(Some(Frame::GoAway)) => return ReadOutcome::Finished,
            Ok(None) if outputs.is_empty() => return ReadOutcome::Finished,
            Ok(None) => {
                received.reserve(READ_BYTES);
                tokio::select! {
                    read = reader.read_buf(&mut received) => match read {
                        Ok(0) => io::Error::new(io::ErrorKind::ConnectionReset, "the runtime closed the connection"),
                        Ok(_) => continue,
                        Err(error) => error,
                    },
                    () = unwanted(&outputs) => return ReadOutcome::Abandoned,
                }
            }
            Err(error) => io::Error::new(
                io::ErrorKind::InvalidData,
                format!("invalid SPDY frame from the runtime: {error}"),
            ),
        };
        for (_, output) in outputs {
            let _ = output
                .send(Err(io::Error::new(problem.kind(), problem.to_string())))
                .await;
        }
        return ReadOutcome::Broken;
    }
}

async fn unwanted(outputs: &[(u32, Output)]) {
    for (_, output) in outputs {
        output.closed().await;
    }
}

async fn write(mut writer: OwnedWriteHalf, inputs: Vec<(u32, Input)>, mut pings: mpsc::Receiver<u32>) {
    let mut inputs = stream::select_all(inputs.into_iter().map(|(id, input)| {
        let end = stream::once(future::ready(None));
        input.map(Some).chain(end).map(move |data| (id, data)).boxed()
    }));
    let mut out = BytesMut::new();
    loop {
        out.clear();
        tokio::select! {
            Some(id) = pings.recv() => spdy::ping(id, &mut out),
            Some((id, data)) = inputs.next() => match data {
                Some(data) => spdy::data(id, &data, false, &mut out),
                None => spdy::data(id, &[], true, &mut out),
            },
            else => return,
        }
        if writer.write_all(&out).await.is_err() {
            return;
        }
    }
}
