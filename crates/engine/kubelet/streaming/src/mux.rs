//! The streams of one connection, whatever carries them.
//!
//! All that is sent goes through one queue, [`Out`], to one writer. What is received waits in a queue for each stream; when
//! that is full, the whole connection waits, since clients know no other way to be held up.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use engenho_cri::spdy::Reason;
use futures_util::future::{self, Either};
use tokio::io::{self, AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Bytes that are read at once.
pub(crate) const PIECE_BYTES: usize = 32 * 1024;
/// With less room than this a buffer is replaced.
const ROOM_BYTES_MIN: usize = 4 * 1024;
/// Pieces of a stream that wait for whoever reads it.
const PIECES_MAX: usize = 16;
/// Pieces of all streams that wait to be sent.
pub(crate) const OUT_MAX: usize = 16;
/// So long a client may take to leave after it was told everything. Closing at once could destroy what is under way.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// What is sent, by the id of the stream. A protocol leaves out what it has no words for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Out {
    Accept(u32),
    Data(u32, Bytes),
    End(u32),
    Reset(u32, Reason),
    Pong(u32),
    /// So many bytes were taken; stream 0 is the whole connection.
    Taken(u32, u32),
    /// Nothing comes after this.
    Finish,
}

/// Our direction of a stream.
#[derive(Clone)]
pub(crate) struct Output {
    stream: u32,
    out: mpsc::Sender<Out>,
}

/// The client has left.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gone;

impl Output {
    pub fn new(stream: u32, out: mpsc::Sender<Out>) -> Self {
        Self { stream, out }
    }

    async fn put(&self, out: Out) -> Result<(), Gone> {
        self.out.send(out).await.map_err(|_| Gone)
    }

    /// Says that the stream is taken. Comes before all else.
    pub async fn accept(&self) {
        // Whoever has left needs no answer; what is sent next will show it.
        let _ = self.put(Out::Accept(self.stream)).await;
    }

    /// Sends a piece when there is room for it.
    pub async fn send(&self, data: Bytes) -> Result<(), Gone> {
        self.put(Out::Data(self.stream, data)).await
    }

    /// Closes our direction.
    pub async fn end(&self) {
        let _ = self.put(Out::End(self.stream)).await;
    }

    /// Gives up both directions.
    pub async fn reset(&self, reason: Reason) {
        let _ = self.put(Out::Reset(self.stream, reason)).await;
    }

    /// Sends all that a reader has.
    ///
    /// # Errors
    /// What went wrong with the reader. A client that has left is none.
    pub async fn send_all(&self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        while let Some(data) = read(from, &mut buffer).await? {
            if self.send(data).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// The next bytes of a reader, `None` at its end. Safe to drop.
pub(crate) async fn read(from: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
    make_room(buffer);
    let length = from.read_buf(&mut (&mut *buffer).limit(PIECE_BYTES)).await?;
    Ok((length > 0).then(|| buffer.split().freeze()))
}

/// Makes sure that a read is worth its while, without a new buffer for each key that is typed.
pub(crate) fn make_room(buffer: &mut BytesMut) {
    if buffer.capacity() - buffer.len() < ROOM_BYTES_MIN {
        buffer.reserve(PIECE_BYTES);
    }
}

/// The client's direction of a stream.
pub(crate) struct Input {
    pieces: mpsc::Receiver<Bytes>,
    given_up: CancellationToken,
}

impl Input {
    /// The next piece, `None` when the client has closed its direction.
    pub async fn next(&mut self) -> Option<Bytes> {
        self.pieces.recv().await
    }

    /// Cancelled when the client gives up both directions, whatever still waits here.
    pub fn given_up(&self) -> CancellationToken {
        self.given_up.clone()
    }
}

/// Where the connection puts what it received for an [`Input`]. Dropping it ends the stream.
pub(crate) struct Source {
    pieces: mpsc::Sender<Bytes>,
    given_up: CancellationToken,
    /// Bytes that were taken and not told of yet.
    pub taken: u32,
}

impl Source {
    /// Waits for room, of which long data takes as much as it is long.
    pub async fn put(&self, mut data: Bytes) -> Result<(), Gone> {
        while data.len() > PIECE_BYTES {
            let piece = data.split_to(PIECE_BYTES);
            self.pieces.send(piece).await.map_err(|_| Gone)?;
        }
        self.pieces.send(data).await.map_err(|_| Gone)
    }

    /// Whether nobody reads it any more.
    pub fn is_unwanted(&self) -> bool {
        self.pieces.is_closed()
    }

    /// The client gives up the stream.
    pub fn give_up(self) {
        self.given_up.cancel();
    }
}

/// The client's direction of a new stream, from both sides.
pub(crate) fn incoming() -> (Source, Input) {
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    let given_up = CancellationToken::new();
    let source = Source {
        pieces: sender,
        given_up: given_up.clone(),
        taken: 0,
    };
    (source, Input { pieces, given_up })
}

/// Runs the parts of a connection until the client leaves, or until the work is done and the client knows all of it.
/// `writing` ends after [`Out::Finish`].
pub(crate) async fn run(
    work: impl Future<Output = ()>,
    reading: impl Future<Output = ()>,
    writing: impl Future<Output = ()>,
    out: mpsc::Sender<Out>,
) {
    let (mut reading, mut writing) = (pin!(reading), pin!(writing));
    tokio::select! {
        () = work => {}
        () = &mut reading => return,
        () = &mut writing => return,
    }
    // The queue may be full, so both at once. Nobody is there to be told if sending fails.
    let last = pin!(async {
        let _ = future::join(out.send(Out::Finish), writing).await;
    });
    match future::select(last, reading).await {
        Either::Left(((), reading)) => {
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, reading).await;
        }
        // It may have closed only its own direction.
        Either::Right(((), last)) => last.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_may_end_with_a_full_queue() {
        let (out, mut outgoing) = mpsc::channel(2);
        let output = Output::new(1, out.clone());
        let work = async {
            output.send(Bytes::from_static(b"all")).await.expect("room");
            output.end().await;
        };
        let (mut sent, left) = (Vec::new(), CancellationToken::new());
        let writing = async {
            // The work is done first.
            tokio::task::yield_now().await;
            while let Some(out) = outgoing.recv().await {
                sent.push(out);
                if sent.last() == Some(&Out::Finish) {
                    return left.cancel();
                }
            }
        };
        let running = run(work, left.cancelled(), writing, out);
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, running).await;
        assert_eq!(sent, [Out::Data(1, "all".into()), Out::End(1), Out::Finish]);
    }
}
