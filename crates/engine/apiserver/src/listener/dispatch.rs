//! Dispatch of an authenticated request to the local API server or to another member.

use futures_util::future::BoxFuture;
use http::{Method, Request, Response};

use super::authenticate::Requester;
use super::forward;
use crate::authorizer::Identity;
use crate::handlers::proxy::passes_through;
use crate::protocol::body::{self, Body};
use crate::protocol::identity::{self, Peer};
use crate::protocol::stale_read::take_behind;
use crate::protocol::status::Status;
use crate::router::{RemoteError, Router, Target};
use crate::server::ApiServer;

/// Serves an in-process request as `user`, routed like a request from the listener.
pub fn send_as(router: &dyn Router, request: Request<Body>, user: Identity) -> BoxFuture<'_, Response<Body>> {
    Box::pin(async move { dispatch(router, request, Requester::User(identity::authenticated(user))).await })
}

/// Sends a request to the router's current target.
pub(super) async fn dispatch(router: &dyn Router, mut request: Request<Body>, requester: Requester) -> Response<Body> {
    match router.target() {
        Target::Local(api) => serve_locally(router, api, request, requester).await,
        Target::Remote(remote) => {
            let writes = !matches!(request.method().as_str(), "GET" | "HEAD" | "OPTIONS");
            let path = request.uri().path().to_owned();
            requester.to_headers(&mut request);
            if let Some(peer) = request.extensions().get::<Peer>().copied() {
                peer.to_headers(request.headers_mut());
            }
            let sent = if writes {
                forward::write(&*remote, request).await
            } else {
                remote.send(request).await
            };
            match sent {
                Ok(response) => response,
                Err(error) => {
                    tracing::info!(%error, path, "failed to forward API request");
                    remote_error(error, writes).into_response()
                }
            }
        }
        Target::Unavailable { reason, missing } => Status::no_quorum(&reason, &missing).into_response(),
    }
}

/// Serves a request locally. If the local replica is behind, a read is forwarded to the other replicas.
async fn serve_locally(
    router: &dyn Router,
    api: ApiServer,
    mut request: Request<Body>,
    requester: Requester,
) -> Response<Body> {
    let peer = request.extensions().get::<Peer>().copied();
    // A stream cannot be repeated, because the first attempt has taken its connection.
    let is_repeatable = request.method() == Method::GET && !passes_through(&request);
    let read = is_repeatable.then(|| (request.uri().clone(), request.headers().clone()));
    requester.to_extensions(&mut request);
    let mut response = api.handle(request).await;
    let gave_back = take_behind(response.headers_mut());
    let Some((uri, headers)) = read.filter(|_| gave_back) else {
        return response;
    };
    let Some(others) = router.others() else {
        return response;
    };
    let mut again = Request::new(body::empty());
    *again.uri_mut() = uri;
    *again.headers_mut() = headers;
    requester.to_headers(&mut again);
    if let Some(peer) = peer {
        peer.to_headers(again.headers_mut());
    }
    others.send(again).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "failed to forward read to another replica");
        response
    })
}

/// Converts a forwarding error to a Status. A write that may have been executed gets a 504, everything else a 503.
fn remote_error(error: RemoteError, writes: bool) -> Status {
    match error {
        RemoteError::NoReplica { reason, missing } => Status::no_quorum(&reason, &missing),
        RemoteError::Broken { .. } if writes => Status::outcome_unknown(&error.to_string()),
        RemoteError::Broken { .. } | RemoteError::Unreachable { .. } => Status::unavailable(&error.to_string()),
    }
}
