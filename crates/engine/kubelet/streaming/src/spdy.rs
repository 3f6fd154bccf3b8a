//! The server's side of a connection in SPDY: streams that the client opens.

use std::collections::BTreeMap;
use std::future::Future;

use bytes::{Bytes, BytesMut};
use engenho_cri::spdy::{self, Decoder, Encoder, Frame, Headers, Reason};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::Limits;
use crate::idle::Activity;
use crate::mux::{self, Input, OUT_MAX, Out, Output, PIECE_BYTES, Source, incoming, make_room};

/// So many bytes are taken before a client that counts them is told. Its window has 64 KiB at first.
const TAKEN_BYTES: u32 = 32 * 1024;

/// A stream that the client asks for.
pub(crate) struct Opened {
    /// Its number: odd, and higher than those before.
    pub id: u32,
    /// What it is for.
    pub headers: Headers,
    input: Input,
    output: Output,
}

impl Opened {
    /// Takes it. Only then the client sends something.
    pub async fn accept(self) -> (Input, Output) {
        self.output.accept().await;
        (self.input, self.output)
    }

    /// Wants nothing to do with it.
    pub async fn refuse(self) {
        self.output.reset(Reason::Refused).await;
    }
}

/// Does the work with the streams that the client opens, until that is done or the client leaves.
pub(crate) async fn serve<F: Future<Output = ()>>(
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
    limits: Limits,
    work: impl FnOnce(mpsc::Receiver<Opened>) -> F,
) {
    let (out, outgoing) = mpsc::channel(OUT_MAX);
    let (opened, streams) = mpsc::channel(1);
    let activity = Activity::new();
    let incoming = Incoming {
        streams: BTreeMap::new(),
        streams_max: limits.streams_max,
        last: 0,
        taken: 0,
        opened,
        out: out.clone(),
    };
    let reading = incoming.read(reader, &activity);
    let writing = write(writer, outgoing, &activity);
    tokio::select! {
        () = mux::run(work(streams), reading, writing, out) => {}
        () = activity.none_for(limits.idle) => tracing::debug!("a client's streams are closed: nothing happens"),
    }
}

/// What the client sends.
struct Incoming {
    /// Those that the client has not closed.
    streams: BTreeMap<u32, Source>,
    streams_max: usize,
    /// The highest number that there was.
    last: u32,
    /// Bytes of all streams that were taken and not told of yet.
    taken: u32,
    opened: mpsc::Sender<Opened>,
    out: mpsc::Sender<Out>,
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
                    tracing::debug!(%error, "a client's streams are closed: it sends nonsense");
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
            // A client that sends more than it reads answers for needs none.
            Frame::Ping { id } => drop(self.out.try_send(Out::Pong(id))),
            // This side opens no streams.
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
        let (source, input) = incoming();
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
            // What nobody reads any more is dropped.
            let is_over = !data.is_empty() && source.put(data).await.is_err();
            if end || is_over {
                self.streams.remove(&stream);
            } else {
                source.taken = told(&self.out, stream, source.taken.saturating_add(length));
            }
        }
        self.taken = told(&self.out, 0, self.taken.saturating_add(length));
    }
}

/// Tells a client that counts how much was taken, once it is enough and there is room. Gives what is left to be told.
fn told(out: &mpsc::Sender<Out>, stream: u32, taken: u32) -> u32 {
    let is_told = taken >= TAKEN_BYTES && out.try_send(Out::Taken(stream, taken)).is_ok();
    if is_told { 0 } else { taken }
}

async fn write(mut writer: impl AsyncWrite + Unpin, mut outgoing: mpsc::Receiver<Out>, activity: &Activity) {
    let (mut encoder, mut frames, mut last) = (Encoder::default(), BytesMut::new(), 0);
    while let Some(first) = outgoing.recv().await {
        let (mut next, mut is_finished) = (Some(first), false);
        while let Some(out) = next.take() {
            match out {
                Out::Accept(stream) => {
                    last = stream;
                    encoder.accept(stream, &mut frames);
                }
                Out::Data(stream, data) => spdy::data(stream, &data, false, &mut frames),
                Out::End(stream) => spdy::data(stream, &[], true, &mut frames),
                Out::Reset(stream, reason) => spdy::reset(stream, reason, &mut frames),
                Out::Pong(id) => spdy::ping(id, &mut frames),
                Out::Taken(stream, bytes) => spdy::window(stream, bytes, &mut frames),
                Out::Finish => {
                    spdy::go_away(last, &mut frames);
                    is_finished = true;
                }
            }
            if !is_finished && frames.len() < PIECE_BYTES {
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
            // The client reads to the end, or has left.
            let _ = writer.shutdown().await;
            return;
        }
    }
}
