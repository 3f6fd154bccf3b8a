//! Stream multiplexing, independent of the transport.
//!
//! All output goes through one queue of [`Outgoing`] messages to a single writer. Input is queued per stream. A full input
//! queue blocks the whole connection, because Kubernetes clients have no per-stream flow control.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use engenho_cri::spdy::Reason;
use futures_util::future;
use tokio::io::{self, AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::idle::Activity;

/// Size of one read.
pub(crate) const CHUNK_BYTES: usize = 32 * 1024;
/// A buffer with less spare capacity than this is grown.
const ROOM_BYTES_MIN: usize = 4 * 1024;
/// Maximum number of chunks queued per input stream.
const CHUNKS_MAX: usize = 16;
/// Maximum number of messages queued for the writer.
pub(crate) const OUT_MAX: usize = 16;
/// Time that the process gets to take the input of a client that has disconnected.
const LAST_INPUT_TIMEOUT: Duration = Duration::from_secs(300);
/// Time after the last frame until a silent client is sent EOF. kubectl pings every 5 s while it reads.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// An outgoing message, by stream ID. A transport skips the messages that it cannot express.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outgoing {
    Accept(u32),
    Data(u32, Bytes),
    End(u32),
    Reset(u32, Reason),
    Pong(u32),
    /// Flow control window update in bytes; stream 0 is the whole connection.
    WindowUpdate(u32, u32),
    /// Last message of the connection.
    Finish,
}

impl Outgoing {
    /// Returns the payload, or `None` for a control message.
    pub(crate) fn data(&self) -> Option<&Bytes> {
        match self {
            Self::Data(_, data) => Some(data),
            _ => None,
        }
    }
}

/// Server-to-client half of a stream.
#[derive(Clone)]
pub(crate) struct Output {
    stream: u32,
    out: mpsc::Sender<Outgoing>,
}

/// The client has disconnected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Disconnected;

impl Output {
    pub(crate) fn new(stream: u32, out: mpsc::Sender<Outgoing>) -> Self {
        Self { stream, out }
    }

    async fn put(&self, out: Outgoing) -> Result<(), Disconnected> {
        self.out.send(out).await.map_err(|_| Disconnected)
    }

    /// Accepts the stream. Must precede any other message.
    pub(crate) async fn accept(&self) {
        // If the client has disconnected, the next send reports it.
        let _ = self.put(Outgoing::Accept(self.stream)).await;
    }

    /// Sends a chunk, waiting for room in the queue.
    pub(crate) async fn send(&self, data: Bytes) -> Result<(), Disconnected> {
        self.put(Outgoing::Data(self.stream, data)).await
    }

    /// Half-closes the stream.
    pub(crate) async fn end(&self) {
        let _ = self.put(Outgoing::End(self.stream)).await;
    }

    /// Aborts the stream in both directions.
    pub(crate) async fn reset(&self, reason: Reason) {
        let _ = self.put(Outgoing::Reset(self.stream, reason)).await;
    }

    /// Copies a reader to the stream until EOF.
    ///
    /// # Errors
    /// The reader failed. A disconnected client is not an error.
    pub(crate) async fn send_all(&self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        while let Some(data) = read(from, &mut buffer).await? {
            if self.send(data).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Reads the next chunk, or `None` at EOF. Cancel-safe.
pub(crate) async fn read(from: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
    make_room(buffer);
    let length = from.read_buf(&mut (&mut *buffer).limit(CHUNK_BYTES)).await?;
    Ok((length > 0).then(|| buffer.split().freeze()))
}

/// Reserves room for a useful read, without allocating a new buffer for every keystroke.
pub(crate) fn make_room(buffer: &mut BytesMut) {
    if buffer.capacity() - buffer.len() < ROOM_BYTES_MIN {
        buffer.reserve(CHUNK_BYTES);
    }
}

/// Client-to-server half of a stream.
pub(crate) struct Input {
    pieces: mpsc::Receiver<Bytes>,
    given_up: CancellationToken,
    /// Held until the end of the stream has been read.
    unread: Option<TaskTrackerToken>,
}

impl Input {
    /// Returns the next chunk, or `None` once the client has half-closed the stream.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        let piece = self.pieces.recv().await;
        if piece.is_none() {
            self.unread = None;
        }
        piece
    }

    /// Returns a token that is cancelled when the client resets the stream, even if data is still queued.
    pub(crate) fn given_up(&self) -> CancellationToken {
        self.given_up.clone()
    }
}

/// Sending side of an [`Input`], fed by the connection's reader. Dropping it ends the stream.
pub(crate) struct Source {
    pieces: mpsc::Sender<Bytes>,
    given_up: CancellationToken,
    /// Bytes consumed since the last window update.
    pub taken: u32,
}

impl Source {
    /// Queues data, split into chunks so that the queue bounds memory. Waits for room.
    pub(crate) async fn put(&self, mut data: Bytes) -> Result<(), Disconnected> {
        while data.len() > CHUNK_BYTES {
            let piece = data.split_to(CHUNK_BYTES);
            self.pieces.send(piece).await.map_err(|_| Disconnected)?;
        }
        self.pieces.send(data).await.map_err(|_| Disconnected)
    }

    /// Returns whether the [`Input`] has been dropped.
    pub(crate) fn is_unwanted(&self) -> bool {
        self.pieces.is_closed()
    }

    /// Signals that the client reset the stream.
    pub(crate) fn give_up(self) {
        self.given_up.cancel();
    }
}

/// Creates both ends of a client-to-server stream. `inputs` tracks it until it is read to its end or dropped.
pub(crate) fn incoming(inputs: &TaskTracker) -> (Source, Input) {
    let (sender, pieces) = mpsc::channel(CHUNKS_MAX);
    let given_up = CancellationToken::new();
    let source = Source {
        pieces: sender,
        given_up: given_up.clone(),
        taken: 0,
    };
    let input = Input {
        pieces,
        given_up,
        unread: Some(inputs.token()),
    };
    (source, input)
}

/// The side that ended a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The work is done, and its output is written. The client may still be reading it, so [`linger`] must follow.
    Finished,
    /// The client has disconnected or broken the protocol.
    Disconnected,
}

/// Drives a connection until `work` is done and all output is written, or until the client has disconnected and
/// `inputs` are read. `writing` ends after [`Outgoing::Finish`].
pub(crate) async fn run(
    work: impl Future<Output = ()>,
    reading: impl Future<Output = ()>,
    writing: impl Future<Output = ()>,
    out: mpsc::Sender<Outgoing>,
    inputs: &TaskTracker,
    activity: &Activity,
) -> Ending {
    let mut reading = pin!(future::maybe_done(reading));
    let mut writing = pin!(future::maybe_done(writing));
    let disconnected = async {
        future::select(reading.as_mut(), writing.as_mut()).await;
        let taken = async {
            reading.as_mut().await;
            inputs.close();
            inputs.wait().await;
        };
        // A process that cannot write may not read either.
        let written = future::join(writing.as_mut(), future::pending::<()>());
        let _ = tokio::time::timeout(LAST_INPUT_TIMEOUT, future::select(pin!(taken), pin!(written))).await;
    };
    tokio::select! {
        () = work => {}
        () = disconnected => return Ending::Disconnected,
    }
    // The queue may be full, so send and write concurrently. A send error means that the client is gone.
    let mut last = pin!(future::maybe_done(future::join(out.send(Outgoing::Finish), writing)));
    future::select(last.as_mut(), reading.as_mut()).await;
    last.await;
    // Some proxies close both directions at the first EOF, so that waits for the client's own goodbye.
    future::select(reading, pin!(activity.none_for(SILENCE_MAX))).await;
    Ending::Finished
}

/// Discards input until the client closes the connection, or until `longest` has passed.
///
/// Megabytes of output can still be on their way to a slow reader. Once this side is closed, the client's next ping
/// resets the connection, and they are lost.
pub(crate) async fn linger(reader: &mut (impl AsyncRead + Unpin), longest: Duration) {
    let _ = tokio::time::timeout(longest, io::copy(reader, &mut io::sink())).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_is_flushed_when_work_ends_with_a_full_queue() {
        let (out, mut outgoing) = mpsc::channel(2);
        let output = Output::new(1, out.clone());
        let work = async {
            output.send(Bytes::from_static(b"all")).await.expect("room");
            output.end().await;
        };
        let (mut sent, left) = (Vec::new(), CancellationToken::new());
        let writing = async {
            // Let the work finish first.
            tokio::task::yield_now().await;
            while let Some(out) = outgoing.recv().await {
                sent.push(out);
                if sent.last() == Some(&Outgoing::Finish) {
                    return left.cancel();
                }
            }
        };
        let ending = run(
            work,
            left.cancelled(),
            writing,
            out,
            &TaskTracker::new(),
            &Activity::new(),
        )
        .await;
        assert_eq!(ending, Ending::Finished);
        assert_eq!(
            sent,
            [Outgoing::Data(1, "all".into()), Outgoing::End(1), Outgoing::Finish]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn slow_process_gets_the_input_of_a_client_that_has_disconnected() {
        let (out, _outgoing) = mpsc::channel(2);
        let inputs = TaskTracker::new();
        let (source, mut input) = incoming(&inputs);
        let reading = async move {
            for piece in ["a", "b", "c"] {
                source.put(piece.into()).await.expect("room");
            }
        };
        let mut taken = Vec::new();
        let work = async {
            while let Some(piece) = input.next().await {
                tokio::time::sleep(Duration::from_secs(20)).await;
                taken.extend(piece);
            }
            future::pending::<()>().await;
        };
        let ending = run(work, reading, future::pending(), out, &inputs, &Activity::new()).await;
        assert_eq!((ending, &taken[..]), (Ending::Disconnected, &b"abc"[..]));
    }
}
