//! Server side of a SPDY connection, whose streams the client opens.

use std::collections::BTreeMap;
use std::future::Future;

use bytes::{Bytes, BytesMut};
use engenho_cri::spdy::{self, Decoder, Encoder, Frame, Headers, Reason};
use futures_util::{Sink, SinkExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc;
use tokio_util::codec::{BytesCodec, FramedWrite};
use tokio_util::task::TaskTracker;

use crate::Limits;
use crate::idle::Activity;
use crate::mux::{self, Ending, Input, OUT_MAX, Outgoing, Output, Source, incoming, make_room};

/// Bytes consumed before a WINDOW_UPDATE is sent. A client with flow control starts with a 64 KiB window.
const WINDOW_UPDATE_BYTES: u32 = 32 * 1024;
/// Maximum number of messages in one write. Eight chunks make a frame of 256 KiB.
const BATCH_MAX: usize = 8;

/// A stream that the client opened and the server has not accepted yet.
pub(crate) struct Opened {
    /// Stream ID: odd, and higher than all earlier ones.
    pub id: u32,
    /// Headers that identify the stream's purpose.
    pub headers: Headers,
    input: Input,
    output: Output,
}

impl Opened {
    /// Accepts the stream. The client sends no data before this.
    pub(crate) async fn accept(self) -> (Input, Output) {
        self.output.accept().await;
        (self.input, self.output)
    }

    /// Refuses the stream.
    pub(crate) async fn refuse(self) {
        self.output.reset(Reason::Refused).await;
    }
}

/// Splits a connection without a tunnel into the halves that [`serve`] takes.
pub(crate) fn split(connection: impl AsyncRead + AsyncWrite) -> (impl AsyncRead + Unpin, impl Sink<Bytes> + Unpin) {
    let (reader, writer) = tokio::io::split(connection);
    (reader, FramedWrite::new(writer, BytesCodec::new()))
}

/// Runs `work` on the streams that the client opens, until it finishes or the client disconnects.
pub(crate) async fn serve<F: Future<Output = ()>>(
    mut reader: impl AsyncRead + Unpin,
    sink: impl Sink<Bytes> + Unpin,
    limits: Limits,
    work: impl FnOnce(mpsc::Receiver<Opened>) -> F,
) {
    let (out, outgoing) = mpsc::channel(OUT_MAX);
    let (opened, streams) = mpsc::channel(1);
    let activity = Activity::new();
    let inputs = TaskTracker::new();
    let incoming = Incoming {
        inputs: inputs.clone(),
        streams: BTreeMap::new(),
        streams_max: limits.streams_max,
        last: 0,
        taken: 0,
        opened,
        out: out.clone(),
    };
    let reading = incoming.read(&mut reader, &activity);
    let writing = write(sink, outgoing, &activity);
    let ending = tokio::select! {
        ending = mux::run(work(streams), reading, writing, out, &inputs, &activity) => ending,
        () = activity.none_for(limits.idle) => return tracing::debug!("closing idle SPDY connection"),
    };
    if ending == Ending::Finished {
        mux::linger(&mut reader, limits.idle).await;
    }
}

/// State of the connection's reader.
struct Incoming {
    inputs: TaskTracker,
    /// Streams that the client has not closed.
    streams: BTreeMap<u32, Source>,
    streams_max: usize,
    /// Highest stream ID seen.
    last: u32,
    /// Bytes consumed on all streams since the last connection window update.
    taken: u32,
    opened: mpsc::Sender<Opened>,
    out: mpsc::Sender<Outgoing>,
}

impl Incoming {
    async fn read(mut self, mut reader: impl AsyncRead + Unpin, activity: &Activity) {
        let (mut decoder, mut received) = (Decoder::default(), BytesMut::new());
        loop {
            match decoder.next(&mut received) {
                Ok(Some(Frame::GoAway)) => return,
                Ok(Some(frame)) => self.take(frame).await,
                Ok(None) => {
                    make_room(&mut received);
                    match reader.read_buf(&mut received).await {
                        Ok(0) | Err(_) => return,
                        Ok(_) => activity.note(),
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "closing SPDY connection after an invalid frame");
                    return;
                }
            }
        }
    }

    async fn take(&mut self, frame: Frame) {
        match frame {
            Frame::Opened { stream, headers, end } => self.open(stream, headers, end).await,
            Frame::Data { stream, data, end } => self.data(stream, data, end).await,
            Frame::Reset { stream } => {
                if let Some(source) = self.streams.remove(&stream) {
                    source.give_up();
                }
            }
            // Drop the ping if the client is not reading our replies.
            Frame::Ping { id } => drop(self.out.try_send(Outgoing::Pong(id))),
            // The server never opens streams.
            Frame::Accepted { .. } | Frame::GoAway => {}
        }
    }

    async fn open(&mut self, stream: u32, headers: Headers, end: bool) {
        let output = Output::new(stream, self.out.clone());
        if stream.is_multiple_of(2) || stream <= self.last {
            return output.reset(Reason::ProtocolError).await;
        }
        self.last = stream;
        if self.streams.len() >= self.streams_max {
            self.streams.retain(|_, source| !source.is_unwanted());
        }
        if self.streams.len() >= self.streams_max {
            return output.reset(Reason::Refused).await;
        }
        let (source, input) = incoming(&self.inputs);
        if !end {
            self.streams.insert(stream, source);
        }
        let opened = Opened {
            id: stream,
            headers,
            input,
            output,
        };
        if let Err(unwanted) = self.opened.send(opened).await {
            self.streams.remove(&stream);
            unwanted.0.refuse().await;
        }
    }

    async fn data(&mut self, stream: u32, data: Bytes, end: bool) {
        let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
        if let Some(source) = self.streams.get_mut(&stream) {
            // Data for a dropped reader is discarded.
            let is_over = !data.is_empty() && source.put(data).await.is_err();
            if end || is_over {
                self.streams.remove(&stream);
            } else {
                source.taken = send_window_update(&self.out, stream, source.taken.saturating_add(length));
            }
        }
        self.taken = send_window_update(&self.out, 0, self.taken.saturating_add(length));
    }
}

/// Sends a WINDOW_UPDATE if enough bytes were consumed and the queue has room. Returns the bytes still unacknowledged.
fn send_window_update(out: &mpsc::Sender<Outgoing>, stream: u32, taken: u32) -> u32 {
    let is_told = taken >= WINDOW_UPDATE_BYTES && out.try_send(Outgoing::WindowUpdate(stream, taken)).is_ok();
    if is_told { 0 } else { taken }
}

/// Encoder of a connection's output.
#[derive(Default)]
struct Framer {
    encoder: Encoder,
    /// Control frames and the headers of data frames.
    control: BytesMut,
    /// The last accepted stream.
    last: u32,
}

impl Framer {
    /// Appends the frames of `messages` to `pieces`, and returns whether they end the connection. Payloads are not copied.
    ///
    /// Adjacent chunks of a stream share a frame, because kubectl passes each frame through three goroutines.
    fn encode(&mut self, messages: &[Outgoing], pieces: &mut Vec<Bytes>) -> bool {
        let control = &mut self.control;
        let is_same_stream = |one: &Outgoing, other: &Outgoing| matches!((one, other), (Outgoing::Data(one, _), Outgoing::Data(other, _)) if one == other);
        for run in messages.chunk_by(is_same_stream) {
            let chunks = run.iter().filter_map(Outgoing::data);
            match run[0] {
                Outgoing::Accept(stream) => {
                    self.last = stream;
                    self.encoder.accept(stream, control);
                }
                Outgoing::Data(stream, _) => {
                    spdy::data_header(stream, chunks.clone().map(Bytes::len).sum(), false, control)
                }
                Outgoing::End(stream) => spdy::data(stream, &[], true, control),
                Outgoing::Reset(stream, reason) => spdy::reset(stream, reason, control),
                Outgoing::Pong(id) => spdy::ping(id, control),
                Outgoing::WindowUpdate(stream, bytes) => spdy::window(stream, bytes, control),
                Outgoing::Finish => spdy::go_away(self.last, control),
            }
            pieces.push(control.split().freeze());
            pieces.extend(chunks.cloned());
            if run[0] == Outgoing::Finish {
                return true;
            }
        }
        false
    }
}

async fn write(mut sink: impl Sink<Bytes> + Unpin, mut outgoing: mpsc::Receiver<Outgoing>, activity: &Activity) {
    let mut framer = Framer::default();
    let mut batch = Vec::new();
    let mut pieces = Vec::new();
    while outgoing.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let is_finished = framer.encode(&batch, &mut pieces);
        batch.clear();
        for piece in pieces.drain(..) {
            if sink.feed(piece).await.is_err() {
                return;
            }
        }
        if sink.flush().await.is_err() {
            return;
        }
        activity.note();
        if is_finished {
            // The client either reads to EOF or has disconnected.
            let _ = sink.close().await;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::mux::CHUNK_BYTES;

    #[test]
    fn only_adjacent_chunks_of_one_stream_share_a_frame() {
        let chunk = |stream, text: &'static str| Outgoing::Data(stream, text.into());
        let mut framer = Framer::default();
        let messages = [
            chunk(1, "a"),
            chunk(1, "b"),
            chunk(3, "c"),
            chunk(1, "d"),
            Outgoing::End(1),
            Outgoing::Finish,
            Outgoing::Pong(1),
        ];
        let mut pieces = Vec::new();
        assert!(framer.encode(&messages, &mut pieces));
        let mut written = BytesMut::from(&pieces.concat()[..]);
        let mut decoder = Decoder::default();
        let frames = Vec::from_iter(std::iter::from_fn(|| decoder.next(&mut written).unwrap()));
        let data = |stream, text: &'static str| Frame::Data {
            stream,
            data: text.into(),
            end: text.is_empty(),
        };
        assert_eq!(
            frames,
            [data(1, "ab"), data(3, "c"), data(1, "d"), data(1, ""), Frame::GoAway]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_does_not_read_stops_the_source() {
        const SOURCE_BYTES: u64 = 8 << 20;
        let (near, mut client) = tokio::io::duplex(1024);
        let (out, outgoing) = mpsc::channel(OUT_MAX);
        let activity = Activity::new();
        let mut source = tokio::io::repeat(7).take(SOURCE_BYTES);
        let mut writing = std::pin::pin!(write(split(near).1, outgoing, &activity));
        let output = Output::new(1, out);
        let both = futures_util::future::join(output.send_all(&mut source), writing.as_mut());
        assert!(
            tokio::time::timeout(std::time::Duration::from_secs(60), both)
                .await
                .is_err()
        );
        let taken = usize::try_from(SOURCE_BYTES - source.limit()).unwrap();
        assert_eq!(taken, (BATCH_MAX + OUT_MAX + 1) * CHUNK_BYTES);
        let header = client.read_u64().now_or_never().unwrap().unwrap();
        assert_eq!(header, 1 << 32 | (BATCH_MAX * CHUNK_BYTES) as u64);
    }
}
