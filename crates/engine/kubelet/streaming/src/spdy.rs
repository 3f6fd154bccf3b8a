//! Server side of a SPDY connection, whose streams the client opens.

use std::collections::BTreeMap;
use std::future::Future;

use bytes::{Bytes, BytesMut};
use engenho_cri::spdy::{self, Decoder, Encoder, Frame, Headers, Reason};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use crate::Limits;
use crate::idle::Activity;
use crate::mux::{self, CHUNK_BYTES, Ending, Input, OUT_MAX, Outgoing, Output, Source, incoming, make_room};

/// Bytes consumed before a WINDOW_UPDATE is sent. A client with flow control starts with a 64 KiB window.
const WINDOW_UPDATE_BYTES: u32 = 32 * 1024;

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

/// Runs `work` on the streams that the client opens, until it finishes or the client disconnects.
pub(crate) async fn serve<F: Future<Output = ()>>(
    mut reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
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
    let writing = write(writer, outgoing, &activity);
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

async fn write(mut writer: impl AsyncWrite + Unpin, mut outgoing: mpsc::Receiver<Outgoing>, activity: &Activity) {
    let (mut encoder, mut frames, mut last) = (Encoder::default(), BytesMut::new(), 0);
    while let Some(first) = outgoing.recv().await {
        let (mut next, mut is_finished) = (Some(first), false);
        while let Some(out) = next.take() {
            match out {
                Outgoing::Accept(stream) => {
                    last = stream;
                    encoder.accept(stream, &mut frames);
                }
                Outgoing::Data(stream, data) => spdy::data(stream, &data, false, &mut frames),
                Outgoing::End(stream) => spdy::data(stream, &[], true, &mut frames),
                Outgoing::Reset(stream, reason) => spdy::reset(stream, reason, &mut frames),
                Outgoing::Pong(id) => spdy::ping(id, &mut frames),
                Outgoing::WindowUpdate(stream, bytes) => spdy::window(stream, bytes, &mut frames),
                Outgoing::Finish => {
                    spdy::go_away(last, &mut frames);
                    is_finished = true;
                }
            }
            if !is_finished && frames.len() < CHUNK_BYTES {
                next = outgoing.try_recv().ok();
            }
        }
        let written = async {
            writer.write_all_buf(&mut frames).await?;
            writer.flush().await
        };
        if written.await.is_err() {
            return;
        }
        activity.note();
        if is_finished {
            // The client either reads to EOF or has disconnected.
            let _ = writer.shutdown().await;
            return;
        }
    }
}
