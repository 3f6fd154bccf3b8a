//! Handler of requests that other members forward. The forwarding member has either authenticated the user, or passes
//! on a bearer token that only a replica can verify.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use engenho_apiserver::identity::authenticated;
use engenho_apiserver::{
    Attempt, BearerToken, Body, Identity, Peer, ServeOptions, Status, identity_from_headers, roles, serve_stream,
};
use foundation::task;
use http::{HeaderValue, Request, Response};
use revoada::Member;
use revoada_core::{Class, MemberId};
use revoada_mesh::{MeshStream, StreamClass};
use tokio_util::sync::CancellationToken;

use super::{LocalApi, NO_REPLICA};

/// Applies a content encoding to the response to a forwarded request.
pub type ResponseEncoder = Box<dyn FnOnce(Response<Body>) -> Response<Body> + Send>;

/// Services that the kubelet and image side of a member offers to other members.
pub trait NodeServices: Send + Sync {
    /// Serves a connection from the API server of `peer` to the kubelet.
    fn tunnel(&self, peer: MemberId, stream: MeshStream);

    /// Serves a TLS passthrough connection from `peer`.
    fn passed_on(&self, peer: MemberId, stream: MeshStream);
    /// Returns the content encoding that `peer` accepts for this request, if any.
    fn coding(&self, peer: MemberId, request: &Request<Body>) -> Option<ResponseEncoder>;
}

/// HTTP service for the requests that one member forwards.
#[derive(Clone)]
struct ForwardedService {
    member: Member,
    local: Arc<LocalApi>,
    /// The forwarding member.
    peer: MemberId,
    node: Option<Arc<dyn NodeServices>>,
}

impl tower::Service<Request<Body>> for ForwardedService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let server = self.local.server();
        let (peer, view) = (self.peer, self.member.membership_view());
        let coding = self.node.as_ref().and_then(|node| node.coding(peer, &request));
        Box::pin(async move {
            let Some(server) = server else {
                let mut refused = Status::unavailable("this member no longer has a replica").into_response();
                refused.headers_mut().insert(NO_REPLICA, HeaderValue::from_static("1"));
                return Ok(refused);
            };
            if let Err(status) = unpack(&mut request, peer) {
                return Ok(status.into_response());
            }
            match (view.chain().class(&peer), view.chain().member(&peer)) {
                (Some(Class::Control), _) => {}
                (Some(Class::Node), Some(node)) => as_node(&mut request, &node.name),
                _ => return Ok(Status::unauthorized().into_response()),
            }
            let response = server.handle(request).await;
            Ok(match coding {
                Some(code) => code(response),
                None => response,
            })
        })
    }
}

/// Converts the forwarding headers set by `peer` (attempt, client address, identity or token) into request extensions.
fn unpack(request: &mut Request<Body>, peer: MemberId) -> Result<(), Status> {
    let attempt = Attempt::from_headers(request.headers_mut(), peer);
    if let Some(attempt) = attempt.map_err(|error| Status::bad_request(error.to_string()))? {
        request.extensions_mut().insert(attempt);
    }
    if let Some(from) = Peer::from_headers(request.headers()) {
        request.extensions_mut().insert(from);
    }
    if let Some(identity) = identity_from_headers(request.headers_mut()) {
        request.extensions_mut().insert(identity);
    } else if let Some(token) = BearerToken::take(request.headers_mut()) {
        // The forwarding member has no replica, so this member authenticates the token.
        request.extensions_mut().insert(token);
    } else {
        // A forwarded request must carry an identity or a token.
        return Err(Status::unauthorized());
    }
    Ok(())
}

/// Replaces the identity that a node claims with that of its kubelet, or of its network components.
fn as_node(request: &mut Request<Body>, name: &str) {
    let extensions = request.extensions_mut();
    extensions.remove::<Peer>();
    extensions.remove::<BearerToken>();
    let (user, groups) = match extensions.remove::<Identity>() {
        Some(claimed) if claimed.user == roles::NETWORK => (claimed.user, Vec::new()),
        _ => (format!("system:node:{name}"), vec!["system:nodes".to_owned()]),
    };
    extensions.insert(authenticated(Identity {
        user,
        groups,
        ..Identity::default()
    }));
}

/// Accepts streams from other members until `stop`: API requests, etcd connections, TLS passthrough and kubelet
/// connections.
pub async fn serve_forwarded(
    member: Member,
    local: Arc<LocalApi>,
    node: Option<Arc<dyn NodeServices>>,
    stop: CancellationToken,
) {
    let Some(mut streams) = member.take_api_streams() else {
        return tracing::error!("failed to serve forwarded requests: another task has taken their streams");
    };
    loop {
        let next = tokio::select! {
            next = streams.recv() => next,
            () = stop.cancelled() => return,
        };
        let Some((peer, class, stream)) = next else { return };
        match class {
            StreamClass::Api => {}
            StreamClass::Tunnel => {
                if let Some(node) = &node {
                    node.tunnel(peer, stream);
                }
                continue;
            }
            StreamClass::Tls => {
                if let Some(node) = &node {
                    node.passed_on(peer, stream);
                }
                continue;
            }
            StreamClass::Store => {
                if let Some(etcd) = local.etcd() {
                    member.run(task::isolated("proxied etcd connection", async move {
                        if let Err(error) = etcd.serve(Box::new(stream)).await {
                            tracing::debug!(peer = %peer.short(), %error, "proxied etcd connection failed");
                        }
                    }));
                }
                continue;
            }
            _ => continue,
        }
        let service = ForwardedService {
            member: member.clone(),
            local: Arc::clone(&local),
            peer,
            node: node.clone(),
        };
        let stop = stop.clone();
        member.run(task::isolated("forwarded API connection", async move {
            if let Err(error) = serve_stream(stream, service, &ServeOptions::default(), stop).await {
                tracing::debug!(peer = %peer.short(), %error, "connection with forwarded API requests failed");
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::{Identity, body, identity_to_headers};

    use super::*;

    const PEER: MemberId = MemberId([1; 32]);

    #[test]
    fn forwarding_headers_become_request_extensions() {
        let ann = Identity {
            user: "ann".into(),
            ..Identity::default()
        };
        let mut request = Request::new(body::empty());
        identity_to_headers(&ann, request.headers_mut());
        Peer([10, 0, 0, 1].into()).to_headers(request.headers_mut());
        unpack(&mut request, PEER).expect("a request");
        assert_eq!(request.extensions().get::<Identity>(), Some(&ann));
        assert_eq!(request.extensions().get::<Peer>(), Some(&Peer([10, 0, 0, 1].into())));
        assert!(request.headers().is_empty());
    }

    #[test]
    fn request_without_identity_or_token_is_unauthorized() {
        let refused = unpack(&mut Request::new(body::empty()), PEER).expect_err("a refusal");
        assert_eq!(refused.code, 401);
    }

    #[test]
    fn node_cannot_choose_its_identity() {
        for (claimed, user, groups) in [
            ("admin", "system:node:n1", &["system:nodes", "system:authenticated"][..]),
            (
                "system:node:n2",
                "system:node:n1",
                &["system:nodes", "system:authenticated"],
            ),
            (roles::NETWORK, roles::NETWORK, &["system:authenticated"]),
        ] {
            let mut request = Request::new(engenho_apiserver::body::empty());
            let claim = Identity {
                user: claimed.into(),
                groups: vec!["system:masters".into()],
                ..Identity::default()
            };
            request.extensions_mut().insert(claim);
            request
                .extensions_mut()
                .insert(BearerToken::new("stolen".to_owned()).unwrap());
            as_node(&mut request, "n1");
            let identity = request.extensions().get::<Identity>().unwrap();
            assert_eq!(identity.user, user);
            assert_eq!(identity.groups, groups);
            assert!(request.extensions().get::<BearerToken>().is_none());
        }
    }
}
