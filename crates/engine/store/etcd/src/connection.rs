//! HTTP/2 ([RFC 9113](https://www.rfc-editor.org/rfc/rfc9113)) server for one connection, built directly on the `h2`
//! crate.
//!
//! KV calls run inside the connection's task. They mostly wait for Raft or a blocking thread, and a task for each one,
//! on an arbitrary CPU, costs more than the store's own work. All other calls get their own task.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use futures_util::future::BoxFuture;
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
use crate::unary::ResponseFuture;

/// Maximum number of concurrent HTTP/2 streams.
const STREAMS_MAX: u32 = 16_384;
/// Maximum size of a request's headers.
const HEADERS_BYTES_MAX: u32 = 1 << 20;
/// Initial flow-control windows of a stream and of the connection, in bytes.
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = 2 * 1024 * 1024;
/// Budget for buffered small DATA frames. `h2` counts 256 bytes for each and treats an excess as a flood attack. Every
/// stream may have one.
const SMALL_FRAMES_BYTES: usize = STREAMS_MAX as usize * 256 + (1 << 20);
/// Maximum number of requests accepted before yielding to other tasks.
const BURST_MAX: usize = 256;
/// Interval between pings, and the timeout for the handshake and for a ping acknowledgement.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// A type-erased byte stream, so that the server is compiled once, in this crate.
trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

impl Etcd {
    /// Serves an HTTP/2 connection until the client closes it. When `stop` is cancelled, sends the responses that are
    /// ready, followed by GOAWAY.
    ///
    /// # Errors
    /// Fails on a protocol violation, on an I/O error, or if the client is unresponsive for 30 s.
    pub fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        stop: CancellationToken,
    ) -> BoxFuture<'static, io::Result<()>> {
        self.serve_boxed(Box::new(stream), stop)
    }

    fn serve_boxed(self, stream: Box<dyn Transport>, stop: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(self.run_connection(stream, stop))
    }

    async fn run_connection(self, stream: Box<dyn Transport>, stop: CancellationToken) -> io::Result<()> {
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(STREAMS_MAX)
            // After a stall, a client may have cancelled all its calls at once.
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .data_frame_budget(SMALL_FRAMES_BYTES)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(stream);
        let Some(connection) = stop.run_until_cancelled(timeout(KEEPALIVE_INTERVAL, handshake)).await else {
            return Ok(());
        };
        let mut connection = connection?.map_err(io::Error::other)?;
        let (mut keepalive, mut stop) = (pin!(keepalive(connection.ping_pong())), pin!(stop.cancelled()));
        let (mut etcd, mut calls, mut tasks) = (self, FuturesUnordered::new(), JoinSet::new());
        poll_fn(|cx| {
            if keepalive.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            let mut taken = 0;
            loop {
                // With tokio's cooperative budget, thousands of calls would be polled repeatedly without making
                // progress.
                while let Poll::Ready(Some(_)) = unconstrained(calls.next()).poll_unpin(cx) {}
                if stop.as_mut().poll(cx).is_ready() {
                    connection.graceful_shutdown();
                    let _ = connection.poll_closed(cx);
                    return Poll::Ready(Ok(()));
                }
                // `poll_accept` also flushes the responses that the calls have queued.
                let waiting = calls.len();
                while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                    let Some((request, respond)) = accepted.transpose().map_err(io::Error::other)? else {
                        return Poll::Ready(Ok(()));
                    };
                    let (is_kv, is_head) = (request.uri().path().starts_with(KV), request.method() == Method::HEAD);
                    let call = send_response(etcd.call(incoming(request)), respond, is_head);
                    if is_kv {
                        calls.push(call);
                    } else {
                        while tasks.try_join_next().is_some() {}
                        task::isolated("etcd call", call).spawn_in(&mut tasks);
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

/// Pings the client periodically. Completes when a ping is not acknowledged in time.
async fn keepalive(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return };
    loop {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        if !matches!(timeout(KEEPALIVE_INTERVAL, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

fn incoming(request: Request<RecvStream>) -> Request<Body> {
    request.map(|stream| Body::new(Incoming(stream)))
}

/// A request body that releases flow-control capacity as it is read.
struct Incoming(RecvStream);

impl http_body::Body for Incoming {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let taken = ready!(self.0.poll_data(cx)).map(|data| {
            let data = data.map_err(|error| Status::cancelled(error.to_string()))?;
            // This fails only when releasing more than was received.
            let _ = self.0.flow_control().release_capacity(data.len());
            Ok(Frame::data(data))
        });
        Poll::Ready(taken)
    }
}

/// Sends the response to a call. If the client resets the stream, the call is dropped.
async fn send_response(
    mut pending: ResponseFuture,
    mut respond: SendResponse<Bytes>,
    is_head: bool,
) -> Result<(), h2::Error> {
    let started = poll_fn(|cx| match pending.as_mut().poll(cx) {
        Poll::Ready(Ok(response)) => Poll::Ready(Ok(send_headers(&mut respond, response, is_head))),
        Poll::Pending => respond.poll_reset(cx).map(reset_error),
    });
    let Some((mut stream, mut body)) = started.await?? else {
        return Ok(());
    };
    let mut is_first = true;
    loop {
        let next = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Ok(frame)),
            Poll::Pending => stream.poll_reset(cx).map(reset_error),
        });
        match next.await?.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => {
                // `h2` buffers without limit. Waiting here bounds the data held for a stalled client to the send buffer
                // plus one frame.
                if !std::mem::take(&mut is_first) {
                    wait_for_capacity(&mut stream).await?;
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

/// Sends the response headers. Returns the stream and the body if there is a body to send.
fn send_headers(
    respond: &mut SendResponse<Bytes>,
    response: Response<Body>,
    is_head: bool,
) -> Result<Option<(SendStream<Bytes>, Body)>, h2::Error> {
    let (head, body) = response.into_parts();
    let is_all = is_head || body.is_end_stream();
    let stream = respond.send_response(Response::from_parts(head, ()), is_all)?;
    Ok((!is_all).then_some((stream, body)))
}

fn reset_error<T>(reset: Result<Reason, h2::Error>) -> Result<T, h2::Error> {
    Err(reset?.into())
}

/// Waits until flow control allows sending more data.
async fn wait_for_capacity(stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
    }
    Ok(())
}
