//! The client and its transport.

use std::any::TypeId;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, header};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use tokio::sync::watch;

use crate::error::{Error, Result, Status};
use crate::informer::Informers;

/// An error of a transport.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
/// The body of a response.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

type Transport = dyn Fn(Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, BoxError>> + Send + Sync;

/// Maximum size of a successful response, which may be a list.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Maximum size of a failed response. It may quote an object.
const FAILURE_BYTES_MAX: usize = 16 << 20;

/// A request body, by content type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// An object.
    Json(String),
    /// A JSON merge patch (RFC 7396).
    Merge(String),
    /// A strategic merge patch.
    Strategic(String),
    /// A JSON patch (RFC 6902).
    JsonPatch(String),
    /// An object for server-side apply.
    Apply(String),
}

impl Payload {
    fn into_parts(self) -> (&'static str, String) {
        match self {
            Self::Json(text) => ("application/json", text),
            Self::Merge(text) => ("application/merge-patch+json", text),
            Self::Strategic(text) => ("application/strategic-merge-patch+json", text),
            Self::JsonPatch(text) => ("application/json-patch+json", text),
            Self::Apply(text) => ("application/apply-patch+yaml", text),
        }
    }
}

/// The watches of several clients, such as all those of a member.
#[derive(Debug, Clone, Default)]
pub struct WatchGroup(pub(crate) watch::Sender<()>);

impl WatchGroup {
    /// Reconnects every watch at once, so that the transports choose a replica again. Each resumes from its
    /// resourceVersion.
    pub fn restart(&self) {
        self.0.send_replace(());
    }
}

/// An API client with one identity. Clones are cheap, and share their informers.
///
/// Requests have no timeout and are not retried. Only a watch and a read that may be stale need a Tokio runtime.
#[derive(Clone)]
pub struct Client {
    transport: Arc<Transport>,
    pub(crate) informers: Arc<Informers>,
    pub(crate) group: WatchGroup,
    /// The types that another client watches for this one.
    delegates: Arc<[(TypeId, Client)]>,
}

impl Client {
    /// Creates a client that sends each request through `transport`. The request's URI has only a path and a query.
    pub fn new<F, B, E>(transport: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Response<B>, E>> + Send + 'static,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
        E: Into<BoxError>,
    {
        Self::erased(Arc::new(move |request| {
            let response = transport(request);
            Box::pin(async move {
                let response = response.await.map_err(Into::<BoxError>::into)?;
                Ok(response.map(|body| Body::new(body.map_err(Into::<BoxError>::into))))
            })
        }))
    }

    fn erased(transport: Arc<Transport>) -> Self {
        Self {
            transport,
            informers: Arc::default(),
            group: WatchGroup::default(),
            delegates: Arc::default(),
        }
    }

    /// Returns a client whose new watches belong to `group`.
    #[must_use]
    pub fn in_group(self, group: &WatchGroup) -> Self {
        Self {
            group: group.clone(),
            ..self
        }
    }

    /// Returns a client whose watches of `T` use the informers and the identity of `other`. Its other requests are
    /// unchanged.
    #[must_use]
    pub fn watching_through<T: 'static>(&self, other: &Self) -> Self {
        let added = [(TypeId::of::<T>(), other.clone())];
        Self {
            delegates: added.iter().chain(self.delegates.iter()).cloned().collect(),
            ..self.clone()
        }
    }

    /// Returns the client that watches objects of a type.
    pub(crate) fn watcher_of(&self, wanted: TypeId) -> &Self {
        let delegate = self.delegates.iter().find(|(known, _)| *known == wanted);
        delegate.map_or(self, |(_, client)| client.watcher_of(wanted))
    }

    /// Sends a request, and returns the response whatever its status.
    pub fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>>> {
        Box::pin(async move { (self.transport)(request).await.map_err(Error::Transport) })
    }

    /// Sends a request, and reads a successful response.
    pub fn exchange(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Bytes>>> {
        Box::pin(async move {
            let (head, body) = self.open(request).await?.into_parts();
            Ok(Response::from_parts(head, read_body(body, RESPONSE_BYTES_MAX).await?))
        })
    }

    /// Sends a request for a path with its query, and returns the body of a successful response.
    pub fn request(&self, method: Method, path: &str, payload: Option<Payload>) -> BoxFuture<'_, Result<Bytes>> {
        let request = build(method, path, payload);
        Box::pin(async move { Ok(self.exchange(request?).await?.into_body()) })
    }

    /// Sends a request, and returns a successful response with its body unread.
    pub(crate) async fn open(&self, request: Request<Bytes>) -> Result<Response<Body>> {
        let response = self.send(request).await?;
        let code = response.status();
        if code.is_success() {
            return Ok(response);
        }
        let body = read_body(response.into_body(), FAILURE_BYTES_MAX).await?;
        Err(Status::from_response(code.as_u16(), &body).into())
    }
}

impl From<&Client> for Client {
    fn from(client: &Client) -> Self {
        client.clone()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

pub(crate) fn build(method: Method, path: &str, payload: Option<Payload>) -> Result<Request<Bytes>> {
    let request = Request::builder().method(method).uri(path);
    let request = match payload.map(Payload::into_parts) {
        Some((content_type, text)) => request.header(header::CONTENT_TYPE, content_type).body(text.into()),
        None => request.body(Bytes::new()),
    };
    request.map_err(|error| Error::Request(error.to_string()))
}

/// Reads a whole body of at most `bytes_max` bytes.
pub fn read_body(mut body: Body, bytes_max: usize) -> BoxFuture<'static, Result<Bytes>> {
    Box::pin(async move {
        let mut chunks = Vec::new();
        let mut len = 0;
        while let Some(frame) = body.frame().await {
            let chunk = frame.map_err(Error::Transport)?.into_data().unwrap_or_default();
            len += chunk.len();
            if len > bytes_max {
                return Err(Error::TooLarge { bytes_max });
            }
            chunks.push(chunk);
        }
        Ok(match chunks.as_slice() {
            [only] => only.clone(),
            all => all.concat().into(),
        })
    })
}
