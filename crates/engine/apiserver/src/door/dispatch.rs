//! Where a request goes once its sender is known: to the local replica, or to another member's.

use futures_util::future::BoxFuture;
use http::{Method, Request, Response};

use super::authenticate::Sender;
use crate::authorizer::Identity;
use crate::protocol::behind::{take_behind, take_stale};
use crate::protocol::body::{self, Body};
use crate::protocol::identity::{self, Peer};
use crate::protocol::status::Status;
use crate::router::{RemoteError, Router, Target};
use crate::server::ApiServer;

/// Answers a request of this process itself, as if `who` had sent it to the door.
pub fn send_as(router: &dyn Router, request: Request<Body>, who: Identity) -> BoxFuture<'_, Response<Body>> {
    Box::pin(async move { dispatch(router, request, Sender::Known(identity::authenticated(who))).await })
}

/// Answers a request, from wherever the API is served.
pub(super) async fn dispatch(router: &dyn Router, mut request: Request<Body>, sender: Sender) -> Response<Body> {
    match router.target() {
        Target::Local(api) => here(router, api, request, sender).await,
        Target::Remote(remote) => {
            let writes = !matches!(request.method().as_str(), "GET" | "HEAD" | "OPTIONS");
            let path = request.uri().path().to_owned();
            sender.to_headers(&mut request);
            if let Some(peer) = request.extensions().get::<Peer>().copied() {
                peer.to_headers(request.headers_mut());
            }
            match remote.send(request).await {
                Ok(response) => response,
                Err(error) => {
                    tracing::info!(%error, path, "a request could not be passed on");
                    remote_error(error, writes).into_response()
                }
            }
        }
        Target::Unavailable { reason, missing } => Status::no_quorum(&reason, &missing).into_response(),
    }
}

/// Asks the local replica; a read that it gives back is asked of the others, and of it again only when they know
/// no more.
async fn here(router: &dyn Router, api: ApiServer, mut request: Request<Body>, sender: Sender) -> Response<Body> {
    let peer = request.extensions().get::<Peer>().copied();
    let read = (request.method() == Method::GET).then(|| (request.uri().clone(), request.headers().clone()));
    sender.to_extensions(&mut request);
    let mut response = api.handle(request).await;
    let gave_back = take_behind(response.headers_mut());
    let Some((uri, headers)) = read.filter(|_| gave_back) else {
        return response;
    };
    let mut again = Request::new(body::empty());
    *again.uri_mut() = uri;
    *again.headers_mut() = headers;
    if let Some(others) = router.others() {
        let mut sent = Request::new(body::empty());
        *sent.uri_mut() = again.uri().clone();
        *sent.headers_mut() = again.headers().clone();
        sender.to_headers(&mut sent);
        if let Some(peer) = peer {
            peer.to_headers(sent.headers_mut());
        }
        match others.send(sent).await {
            Ok(response) => return response,
            Err(error) => tracing::debug!(%error, "no other replica knows more"),
        }
    }
    take_stale(again.headers_mut());
    sender.to_extensions(&mut again);
    if let Some(peer) = peer {
        again.extensions_mut().insert(peer);
    }
    api.handle(again).await
}

/// What a forwarding failure means to the client: whether the request may have been executed decides.
fn remote_error(error: RemoteError, writes: bool) -> Status {
    match error {
        RemoteError::Nobody { reason, missing } => Status::no_quorum(&reason, &missing),
        RemoteError::Broken { .. } if writes => Status::outcome_unknown(&error.to_string()),
        RemoteError::Broken { .. } | RemoteError::Unreachable { .. } => Status::unavailable(&error.to_string()),
    }
}
