//! Repair of API response bodies for typed clients. Covers gets, lists, watches and writes.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Response, Uri, header};
use http_body::{Body, Frame};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Maximum size of a document to repair. Larger ones pass through unchanged.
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

/// Repairs the objects in a successful JSON response. Other responses pass through unchanged.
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
    /// `None` once the inner body has ended.
    body: Option<B>,
    /// `None` if the bytes pass unchanged.
    framing: Option<Framing>,
    /// Buffered bytes of an incomplete document.
    pending: Vec<u8>,
}

impl<B> Repaired<B> {
    /// Buffers a chunk and returns the bytes that are ready to be passed on.
    fn push(&mut self, chunk: Bytes) -> Bytes {
        let Some(framing) = self.framing else { return chunk };
        let mut ready = Vec::new();
        if framing == Framing::Watch {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                self.pending.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    // Take the buffer instead of clearing it, so that an idle watch holds no memory.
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

    /// Returns the remaining bytes at the end of the body.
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

/// Repairs an object or list, using the schema of its `apiVersion` and `kind`.
fn readable_object(json: &[u8]) -> Cow<'_, [u8]> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TypeMeta<'a> {
        api_version: &'a str,
        kind: &'a str,
    }
    let schema = serde_json::from_slice::<TypeMeta<'_>>(json).ok().and_then(|meta| {
        let (group, version) = meta.api_version.split_once('/').unwrap_or(("", meta.api_version));
        crate::struct_schemas().by_kind(group, version, meta.kind)
    });
    crate::readable(json, schema)
}
