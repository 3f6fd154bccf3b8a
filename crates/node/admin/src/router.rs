//! The table of handlers, which serves both the member's socket and the Kubernetes API.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use foundation::failure::{Failure, FailureKind};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::Method;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Call, Route};

/// The body of a response.
pub(crate) type ResponseBody = UnsyncBoxBody<Bytes, Infallible>;

type Responding = BoxFuture<'static, Result<ResponseBody, Failure>>;

/// The way by which a request arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Socket,
    Api,
}

/// An `async fn(&S, C) -> Result<C::Reply, Failure>` whose future is `Send`.
pub trait Handler<'a, S: 'a, C: Call>: Fn(&'a S, C) -> Self::Future {
    /// The function's future.
    type Future: Future<Output = Result<C::Reply, Failure>> + Send;
}

impl<'a, S: 'a, C: Call, H, F> Handler<'a, S, C> for H
where
    H: Fn(&'a S, C) -> F,
    F: Future<Output = Result<C::Reply, Failure>> + Send,
{
    type Future = F;
}

/// The handlers of the service `S`.
pub struct Handlers<S>(Vec<(Route, Box<dyn Fn(Arc<S>, Bytes, Origin) -> Responding + Send + Sync>)>);

impl<S> Default for Handlers<S> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<S: Send + Sync + 'static> Handlers<S> {
    /// Adds the handler of the call `C`.
    pub fn add<C: Call, H>(&mut self, handler: H)
    where
        H: for<'a> Handler<'a, S, C> + Copy + Send + Sync + 'static,
    {
        let respond = move |service: Arc<S>, body: Bytes, origin: Origin| -> Responding {
            Box::pin(async move {
                let request = C::decode(&body).map_err(undecodable)?;
                if origin == Origin::Api && request.is_local_only() {
                    return Err(local_only());
                }
                let reply = handler(&service, request).await?;
                C::encode_reply(&reply).map(full_body).map_err(unencodable)
            })
        };
        self.0.push((C::ROUTE, Box::new(respond)));
    }

    /// Adds a handler whose response is one line of JSON for each item. The stream has no timeout, and is dropped when
    /// the client disconnects.
    pub fn add_stream<R, T>(&mut self, route: Route, handler: fn(&S, R) -> BoxStream<'static, T>)
    where
        R: DeserializeOwned + 'static,
        T: Serialize + 'static,
    {
        let line = |item: T| {
            let mut line = serde_json::to_vec(&item).unwrap_or_default();
            line.push(b'\n');
            Ok(Frame::data(Bytes::from(line)))
        };
        let respond = move |service: Arc<S>, body: Bytes, _: Origin| -> Responding {
            Box::pin(async move {
                let request = serde_json::from_slice(&body).map_err(undecodable)?;
                Ok(StreamBody::new(handler(&service, request).map(line)).boxed_unsync())
            })
        };
        self.0.push((route, Box::new(respond)));
    }

    /// Returns the routes that have a handler.
    pub fn routes(&self) -> impl Iterator<Item = Route> {
        self.0.iter().map(|(route, _)| *route)
    }
}

/// A handler with its service.
pub(crate) struct Endpoint {
    pub(crate) route: Route,
    respond: Box<dyn Fn(Bytes, Origin) -> Responding + Send + Sync>,
}

impl Endpoint {
    /// Runs the handler. The caller has checked the route's reach.
    pub(crate) fn respond(&self, body: Bytes, origin: Origin) -> Responding {
        match self.route.method == Method::GET || body.is_empty() {
            true => (self.respond)(Bytes::from_static(b"null"), origin),
            false => (self.respond)(body, origin),
        }
    }
}

/// The handlers of all services.
#[derive(Default)]
pub struct Router(Vec<Endpoint>);

impl Router {
    /// Adds a service.
    pub fn add<S: Send + Sync + 'static>(&mut self, service: Arc<S>, handlers: Handlers<S>) {
        for (route, handler) in handlers.0 {
            debug_assert!(
                self.find(route.method, route.path).is_err(),
                "{route:?} has two handlers"
            );
            let service = Arc::clone(&service);
            let respond = Box::new(move |body, origin| handler(Arc::clone(&service), body, origin));
            self.0.push(Endpoint { route, respond });
        }
    }

    pub(crate) fn find(&self, method: &Method, path: &str) -> Result<&Endpoint, Failure> {
        let matches = |endpoint: &&Endpoint| endpoint.route.method == method && endpoint.route.path == path;
        self.0.iter().find(matches).ok_or_else(|| {
            usage(format!(
                "this member does not support {method} {path}: use engenho {}, the version that the member runs",
                env!("CARGO_PKG_VERSION")
            ))
        })
    }
}

pub(crate) fn full_body(body: Vec<u8>) -> ResponseBody {
    Full::new(Bytes::from(body)).boxed_unsync()
}

pub(crate) fn usage(message: String) -> Failure {
    Failure {
        kind: FailureKind::Usage,
        message,
    }
}

pub(crate) fn local_only() -> Failure {
    usage("this command works only on a member's own machine: run it there, without --kubeconfig".to_owned())
}

fn undecodable(error: serde_json::Error) -> Failure {
    usage(format!(
        "failed to decode the request ({error}): use the same version of engenho as the member"
    ))
}

fn unencodable(error: serde_json::Error) -> Failure {
    Failure {
        kind: FailureKind::Failed,
        message: format!("failed to encode the response: {error}"),
    }
}
