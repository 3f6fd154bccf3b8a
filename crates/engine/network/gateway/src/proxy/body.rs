//! The bodies of proxied requests and responses. Both are streamed.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

use super::pool::{Lease, Sender};
use super::{OpenRequest, claims};
use crate::usage::Slot;

/// Frames that a mirror may fall behind before its request is aborted.
const MIRROR_FRAMES_MAX: usize = 32;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Polled = Poll<Option<Result<Frame<Bytes>, Error>>>;

/// The state of a request's body, shared with the code that waits for the response.
#[derive(Default)]
pub(crate) struct Progress {
    pub moved_at: Mutex<Option<Instant>>,
    /// True while the backend would take more than the client has sent.
    pub awaits_client: AtomicBool,
    pub has_ended: AtomicBool,
    pub is_too_large: AtomicBool,
    /// True if the client's framing was invalid, or it went away.
    pub has_failed: AtomicBool,
}

/// The body of a request to a backend.
#[derive(Default)]
pub(crate) struct Upload {
    /// Frames that were read ahead.
    buffered: VecDeque<Frame<Bytes>>,
    rest: Option<Box<Source>>,
}

enum Source {
    Client {
        body: Incoming,
        bytes_left: u64,
        progress: Arc<Progress>,
        /// Each gets the data, and then `None`.
        mirrors: Vec<mpsc::Sender<Option<Bytes>>>,
    },
    Mirror(mpsc::Receiver<Option<Bytes>>),
}

impl Upload {
    pub(crate) fn new(body: Incoming, bytes_max: Option<u64>) -> Self {
        let source = |body| Source::Client {
            body,
            bytes_left: bytes_max.unwrap_or(u64::MAX),
            progress: Arc::default(),
            mirrors: Vec::new(),
        };
        Self {
            buffered: VecDeque::new(),
            rest: (!body.is_end_stream()).then(|| Box::new(source(body))),
        }
    }

    /// Returns `None` if nothing is left to read from the client.
    pub(crate) fn progress(&self) -> Option<Arc<Progress>> {
        match self.rest.as_deref()? {
            Source::Client { progress, .. } => Some(Arc::clone(progress)),
            Source::Mirror(_) => None,
        }
    }

    /// Returns a body that gets a copy of the data, as this one is read.
    pub(crate) fn mirror(&mut self) -> Self {
        let Some(Source::Client { mirrors, .. }) = self.rest.as_deref_mut() else {
            return Self::default();
        };
        let (sender, receiver) = mpsc::channel(MIRROR_FRAMES_MAX);
        mirrors.push(sender);
        Self {
            buffered: VecDeque::new(),
            rest: Some(Box::new(Source::Mirror(receiver))),
        }
    }

    /// Reads the whole body ahead, unless it has more than `bytes_max`.
    pub(crate) async fn buffer(&mut self, bytes_max: usize) -> Result<(), Error> {
        let (mut frames, mut bytes) = (VecDeque::new(), 0);
        while bytes <= bytes_max {
            let Some(frame) = self.frame().await.transpose()? else {
                self.rest = None;
                break;
            };
            // Count the bookkeeping too, or a stream of tiny frames would take unbounded memory.
            bytes += frame.data_ref().map_or(0, Bytes::len) + size_of::<Frame<Bytes>>();
            frames.push_back(frame);
        }
        self.buffered = frames;
        Ok(())
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.rest.is_none()
    }

    /// Returns a copy for another attempt, if the whole body is in memory.
    pub(crate) fn try_clone(&self) -> Option<Self> {
        let copy = |frame: &Frame<Bytes>| match frame.data_ref() {
            Some(data) => Frame::data(data.clone()),
            None => Frame::trailers(frame.trailers_ref().cloned().unwrap_or_default()),
        };
        self.is_in_memory().then(|| Self {
            buffered: self.buffered.iter().map(copy).collect(),
            rest: None,
        })
    }
}

impl Source {
    fn poll(&mut self, cx: &mut Context<'_>) -> Polled {
        let (body, bytes_left, progress, mirrors) = match self {
            Self::Client {
                body,
                bytes_left,
                progress,
                mirrors,
            } => (body, bytes_left, progress, mirrors),
            Self::Mirror(receiver) => {
                return receiver.poll_recv(cx).map(|received| match received {
                    Some(data) => data.map(|data| Ok(Frame::data(data))),
                    None => Some(Err("the mirrored request was aborted".into())),
                });
            }
        };
        let polled = Pin::new(&mut *body).poll_frame(cx);
        progress.awaits_client.store(polled.is_pending(), Ordering::Relaxed);
        let frame = ready!(polled).transpose();
        let mut frame = frame.inspect_err(|_| progress.has_failed.store(true, Ordering::Relaxed))?;
        // Some servers merge trailers into the headers.
        if let Some(trailers) = frame.as_mut().and_then(Frame::trailers_mut) {
            claims::remove(trailers, true);
        }
        *progress.moved_at.lock() = Some(Instant::now());
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            let Some(left) = bytes_left.checked_sub(data.len() as u64) else {
                progress.is_too_large.store(true, Ordering::Relaxed);
                return Poll::Ready(Some(Err("the body is too large".into())));
            };
            *bytes_left = left;
            mirrors.retain(|mirror| mirror.try_send(Some(data.clone())).is_ok());
        }
        if frame.as_ref().is_none_or(Frame::is_trailers) || body.is_end_stream() {
            progress.has_ended.store(true, Ordering::Relaxed);
            for mirror in mirrors.drain(..) {
                let _ = mirror.try_send(None);
            }
        }
        Poll::Ready(frame.map(Ok))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        match (self.buffered.pop_front(), &mut self.rest) {
            (None, Some(rest)) => rest.poll(cx),
            (frame, _) => Poll::Ready(frame.map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.rest.is_none()
    }
}

/// The body of a response to a client.
#[derive(Default)]
pub(crate) struct Download {
    text: Option<Bytes>,
    proxied: Option<Incoming>,
    has_ended: bool,
    /// The HTTP/1 connection, which returns to the pool if the body is read to its end.
    lease: Option<Lease>,
    deadline: Option<Pin<Box<Sleep>>>,
    pub(super) open: Option<OpenRequest>,
    pub(super) slot: Option<Box<Slot>>,
    pauses: Option<Box<Pauses>>,
}

/// The limit on a backend's pauses. Time in which the client takes nothing does not count.
struct Pauses {
    limit: Duration,
    current: Option<Pin<Box<Sleep>>>,
}

impl Pauses {
    fn is_exceeded(&mut self, is_pausing: bool, cx: &mut Context<'_>) -> bool {
        if !is_pausing {
            self.current = None;
            return false;
        }
        let timer = self
            .current
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.limit)));
        timer.as_mut().poll(cx).is_ready()
    }
}

impl Download {
    pub(crate) fn text(text: impl Into<Bytes>) -> Self {
        let mut body = Self::default();
        body.text = Some(text.into()).filter(|text| !text.is_empty());
        body
    }

    /// Returns a backend's body. Without `proxied`, it is read from the direct connection of `lease`.
    pub(crate) fn proxied(proxied: Option<Incoming>, lease: Option<Lease>) -> Self {
        let mut body = Self::default();
        (body.proxied, body.lease) = (proxied, lease);
        body
    }

    /// Returns the length of the rest of a body that does not come from hyper, if it is known.
    fn remaining(&self) -> Option<u64> {
        match self.lease.as_ref().map(|lease| &lease.sender) {
            Some(Sender::Direct(connection)) => connection.remaining(),
            _ => Some(self.text.as_ref().map_or(0, Bytes::len) as u64),
        }
    }

    /// Aborts the response if the backend sends nothing for this long.
    pub(crate) fn limit_pauses(&mut self, limit: Duration) {
        self.pauses = Some(Box::new(Pauses { limit, current: None }));
    }

    /// Aborts the response if it has not ended by then.
    pub(crate) fn end_by(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        if self
            .deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready())
        {
            return Poll::Ready(Some(Err("the route's timeout has expired".into())));
        }
        let this = &mut *self;
        let polled: Polled = match (&mut this.proxied, this.lease.as_mut().map(|lease| &mut lease.sender)) {
            (Some(proxied), _) => Pin::new(proxied).poll_frame(cx).map_err(Error::from),
            (None, Some(Sender::Direct(connection))) => connection.poll_frame(cx).map_err(Error::from),
            _ => return Poll::Ready(this.text.take().map(|text| Ok(Frame::data(text)))),
        };
        if let Some(pauses) = &mut self.pauses
            && pauses.is_exceeded(polled.is_pending(), cx)
        {
            return Poll::Ready(Some(Err("the backend has paused for too long".into())));
        }
        let frame = ready!(polled).transpose()?;
        self.has_ended = frame.as_ref().is_none_or(Frame::is_trailers);
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.proxied
            .as_ref()
            .map_or_else(|| self.remaining() == Some(0), Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.proxied {
            Some(proxied) => proxied.size_hint(),
            None => self.remaining().map(SizeHint::with_exact).unwrap_or_default(),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        drop(self.slot.take());
        if let Some(lease) = self.lease.take().filter(|_| self.has_ended || self.is_end_stream()) {
            lease.release();
        }
    }
}
