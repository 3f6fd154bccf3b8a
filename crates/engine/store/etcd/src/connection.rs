//! One connection of HTTP/2 ([RFC 9113](https://www.rfc-editor.org/rfc/rfc9113)), on the library `h2` without a server around it.
//!
//! Calls of KV run in the task of their connection. They do little but wait for the log or for a thread, and a task for each,
//! on whichever processor is free, costs more than the store's work. All other calls have tasks of their own.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use h2::server::SendResponse;
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::{Method, Request, Response};
use http_body::{Body as _, Frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::service::{Etcd, KV};
use crate::unary::Answering;

/// Most calls and streams at once.
const STREAMS_MAX: u32 = 16_384;
/// Most bytes of the headers of a call.
const HEADERS_BYTES_MAX: u32 = 1 << 20;
/// Bytes that a client may send ahead: in one call, and in all.
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = 2 * 1024 * 1024;
/// The library takes many small frames that wait for a flood, and counts 256 bytes for each. Every call may have one.
const SMALL_FRAMES_BYTES: usize = STREAMS_MAX as usize * 256 + (1 << 20);
/// Most calls that are taken up before the others have their turn.
const BURST_MAX: usize = 256;
/// Between two pings, and for a client to begin or to answer one.
const PATIENCE: Duration = Duration::from_secs(30);

impl Etcd {
    /// Serves a client that speaks HTTP/2 until it leaves. At `stop` it is given the answers that are ready, and told to go.
    ///
    /// # Errors
    /// The client breaks the protocol or has not answered for 30 s, or the stream fails.
    pub async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin, stop: CancellationToken) -> io::Result<()> {
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(STREAMS_MAX)
            // After a pause a client may have given up all its calls.
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .data_frame_budget(SMALL_FRAMES_BYTES)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(stream);
        let Some(connection) = stop.run_until_cancelled(timeout(PATIENCE, handshake)).await else {
            return Ok(());
        };
        let mut connection = connection?.map_err(io::Error::other)?;
        let (mut silence, mut stop) = (pin!(silence(connection.ping_pong())), pin!(stop.cancelled()));
        let (mut etcd, mut calls, mut tasks) = (self, FuturesUnordered::new(), JoinSet::new());
        poll_fn(|cx| {
            if silence.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            let mut taken = 0;
            loop {
                // Within a task's budget, each of thousands of calls would be polled again and again for nothing.
                while let Poll::Ready(Some(_)) = unconstrained(calls.next()).poll_unpin(cx) {}
                if stop.as_mut().poll(cx).is_ready() {
                    connection.graceful_shutdown();
                    let _ = connection.poll_closed(cx);
                    return Poll::Ready(Ok(()));
                }
                // This also writes what the calls have sent.
                let waiting = calls.len();
                while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                    let Some((request, respond)) = accepted.transpose().map_err(io::Error::other)? else {
                        return Poll::Ready(Ok(()));
                    };
                    let (is_kv, is_head) = (request.uri().path().starts_with(KV), request.method() == Method::HEAD);
                    let call = answer(etcd.call(incoming(request)), respond, is_head);
                    if is_kv {
                        calls.push(call);
                    } else {
                        while tasks.try_join_next().is_some() {}
                        tasks.spawn(call);
                    }
                    taken += 1;
                    if taken == BURST_MAX {
                        cx.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                }
                if calls.len() == waiting {
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}

/// Ends when a ping is not answered.
async fn silence(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return };
    loop {
        tokio::time::sleep(PATIENCE).await;
        if !matches!(timeout(PATIENCE, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

fn incoming(request: Request<RecvStream>) -> Request<Body> {
    request.map(|stream| Body::new(Incoming(stream)))
}

/// The body of a request. The client may send as much again as has been taken.
struct Incoming(RecvStream);

impl http_body::Body for Incoming {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let taken = ready!(self.0.poll_data(cx)).map(|data| {
            let data = data.map_err(|error| Status::cancelled(error.to_string()))?;
            // It fails only for more than was received.
            let _ = self.0.flow_control().release_capacity(data.len());
            Ok(Frame::data(data))
        });
        Poll::Ready(taken)
    }
}

/// Sends the answer to a call, unless its client gives it up: then the work on it ends.
async fn answer(mut answering: Answering, mut respond: SendResponse<Bytes>, is_head: bool) -> Result<(), h2::Error> {
    let answered = poll_fn(|cx| match answering.as_mut().poll(cx) {
        Poll::Ready(Ok(response)) => Poll::Ready(Ok(start(&mut respond, response, is_head))),
        Poll::Pending => respond.poll_reset(cx).map(given_up),
    });
    let Some((mut stream, mut body)) = answered.await?? else {
        return Ok(());
    };
    let mut is_first = true;
    loop {
        let next = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Ok(frame)),
            Poll::Pending => stream.poll_reset(cx).map(given_up),
        });
        match next.await?.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => {
                // The library keeps whatever it is given. Of a client that does not read, that is one piece more than its buffer.
                if !std::mem::take(&mut is_first) {
                    room(&mut stream).await?;
                }
                stream.send_data(data, false)?;
            }
            Some(Ok(Err(last))) => return stream.send_trailers(last.into_trailers().unwrap_or_default()),
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return stream.send_data(Bytes::new(), true),
        }
    }
}

/// Sends the head of a response. Gives what is left to do, if there is more.
fn start(
    respond: &mut SendResponse<Bytes>,
    response: Response<Body>,
    is_head: bool,
) -> Result<Option<(SendStream<Bytes>, Body)>, h2::Error> {
    let (head, body) = response.into_parts();
    let is_all = is_head || body.is_end_stream();
    let stream = respond.send_response(Response::from_parts(head, ()), is_all)?;
    Ok((!is_all).then_some((stream, body)))
}

fn given_up<T>(reset: Result<Reason, h2::Error>) -> Result<T, h2::Error> {
    Err(reset?.into())
}

/// Waits until the client takes more than it has been sent.
async fn room(stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
    }
    Ok(())
}
