//! Repair of API responses on their way to a typed client. It covers gets, lists, watches and the answers to writes.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use engenho_catalog::schema::definitions::builtin;
use http::{Response, Uri, header};
use http_body::{Body, Frame};
use serde::Deserialize;
use serde_json::value::RawValue;

/// A longer document is passed on as it is.
const DOCUMENT_BYTES_MAX: usize = 256 << 20;

/// Delimiting of the JSON documents in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// The body is one object or list.
    Document,
    /// Each line is a watch event.
    Watch,
}

impl Framing {
    /// Returns the framing of the response to a request.
    pub fn of(request: &Uri) -> Self {
        let mut parameters = request.query().unwrap_or_default().split('&');
        if parameters.any(|pair| matches!(pair, "watch=true" | "watch=1")) {
            Self::Watch
        } else {
            Self::Document
        }
    }
}

/// Makes the objects in a successful JSON response readable. Other responses pass unchanged.
pub fn repair<B>(framing: Framing, mut response: Response<B>) -> Response<Repaired<B>> {
    let media_type = response.headers().get(header::CONTENT_TYPE);
    let is_json = media_type.is_some_and(|media_type| media_type.as_bytes().starts_with(b"application/json"));
    let framing = (is_json && response.status().is_success()).then_some(framing);
    if framing.is_some() {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    response.map(|body| Repaired {
        body: Some(body),
        framing,
        pending: Vec::new(),
    })
}

/// The body of a response from [`repair`].
pub struct Repaired<B> {
    /// `None` once it has ended.
    body: Option<B>,
    /// `None` if the bytes pass unchanged.
    framing: Option<Framing>,
    /// The beginning of a document that is not complete yet.
    pending: Vec<u8>,
}

impl<B> Repaired<B> {
    /// Takes in a chunk and returns what is ready to be passed on.
    fn push(&mut self, chunk: Bytes) -> Bytes {
        let Some(framing) = self.framing else { return chunk };
        let mut ready = Vec::new();
        if framing == Framing::Watch {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                self.pending.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    // Taken, not cleared: an idle watch keeps no buffer.
                    push_event(&std::mem::take(&mut self.pending), &mut ready);
                }
            }
        } else {
            self.pending.extend_from_slice(&chunk);
        }
        if self.pending.len() > DOCUMENT_BYTES_MAX {
            self.framing = None;
            ready.extend(std::mem::take(&mut self.pending));
        }
        ready.into()
    }

    /// Returns what is left when the body ends.
    fn finish(&mut self) -> Bytes {
        self.body = None;
        let rest = std::mem::take(&mut self.pending);
        if self.framing == Some(Framing::Document)
            && let Cow::Owned(repaired) = readable_object(&rest)
        {
            return repaired.into();
        }
        rest.into()
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Repaired<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        while let Some(body) = &mut this.body {
            let ready = match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame)) => this.push(frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => this.finish(),
            };
            if !ready.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(ready))));
            }
        }
        Poll::Ready(None)
    }
}

/// Appends the line of a watch event, with its object repaired.
fn push_event(line: &[u8], out: &mut Vec<u8>) {
    #[derive(Deserialize)]
    struct Event<'a> {
        #[serde(borrow)]
        object: &'a RawValue,
    }
    let Ok(event) = serde_json::from_slice::<Event<'_>>(line) else {
        return out.extend_from_slice(line);
    };
    let object = event.object.get().as_bytes();
    let start = object.as_ptr().addr() - line.as_ptr().addr();
    out.extend_from_slice(&line[..start]);
    out.extend_from_slice(&readable_object(object));
    out.extend_from_slice(&line[start + object.len()..]);
}

/// Repairs an object or list of whichever built-in kind it states.
fn readable_object(json: &[u8]) -> Cow<'_, [u8]> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TypeMeta<'a> {
        api_version: &'a str,
        kind: &'a str,
    }
    let schema = serde_json::from_slice::<TypeMeta<'_>>(json).ok().and_then(|meta| {
        let (group, version) = meta.api_version.split_once('/').unwrap_or(("", meta.api_version));
        builtin().by_kind(group, version, meta.kind)
    });
    crate::readable(json, schema)
}
