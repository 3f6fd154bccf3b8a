//! Requests that other members forward: their sender was authenticated at that member's door, or shows a token that only
//! a replica can judge.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use engenho_apiserver::behind::{take_stale, takes_stale};
use engenho_apiserver::identity::authenticated;
use engenho_apiserver::{
    Attempt, BearerToken, Body, Identity, Peer, ServeOptions, Status, identity_from_headers, roles, serve_stream,
};
use http::{HeaderValue, Request, Response};
use revoada::Member;
use revoada_core::{Class, MemberId};
use revoada_mesh::{MeshStream, StreamClass};
use tokio_util::sync::CancellationToken;

use super::{Local, NO_REPLICA};

/// Changes the answer to a request on its way to the member that forwarded it.
pub type Coding = Box<dyn FnOnce(Response<Body>) -> Response<Body> + Send>;

/// What a member that takes part in running pods does for the others.
pub trait Node: Send + Sync {
    /// Answers what `peer` asks of the node agent.
    fn tunnel(&self, peer: MemberId, stream: MeshStream);

    /// Serves a TLS connection that `peer` has passed on.
    fn passed_on(&self, peer: MemberId, stream: MeshStream);
    /// The content coding that `peer` asks for with this request, if any.
    fn coding(&self, peer: MemberId, request: &Request<Body>) -> Option<Coding>;
}

/// Serves one member's requests.
#[derive(Clone)]
struct Forwarded {
    member: Member,
    local: Arc<Local>,
    /// Who sends them.
    peer: MemberId,
    node: Option<Arc<dyn Node>>,
}

impl tower::Service<Request<Body>> for Forwarded {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let server = self.local.server();
        let (peer, known) = (self.peer, self.member.known());
        let coding = self.node.as_ref().and_then(|node| node.coding(peer, &request));
        Box::pin(async move {
            let Some(server) = server else {
                let mut refused = Status::unavailable("this member has no replica any more").into_response();
                refused.headers_mut().insert(NO_REPLICA, HeaderValue::from_static("1"));
                return Ok(refused);
            };
            if let Err(status) = unpack(&mut request, peer) {
                return Ok(status.into_response());
            }
            match (known.chain().class(&peer), known.chain().member(&peer)) {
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

/// Turns the headers in which `peer` says what it knows of a request into what the server goes by.
fn unpack(request: &mut Request<Body>, peer: MemberId) -> Result<(), Status> {
    let attempt = Attempt::from_headers(request.headers_mut(), peer);
    if let Some(attempt) = attempt.map_err(|error| Status::bad_request(error.to_string()))? {
        request.extensions_mut().insert(attempt);
    }
    if let Some(from) = Peer::from_headers(request.headers()) {
        request.extensions_mut().insert(from);
    }
    // The identity takes all headers between members away with it.
    let stale = takes_stale(request.headers());
    if let Some(identity) = identity_from_headers(request.headers_mut()) {
        request.extensions_mut().insert(identity);
    } else if let Some(token) = BearerToken::take(request.headers_mut()) {
        // That member has no replica, and leaves it to this one to find whose token it is.
        request.extensions_mut().insert(token);
    } else {
        // Whoever passes a request on says who sends it.
        return Err(Status::unauthorized());
    }
    if stale {
        take_stale(request.headers_mut());
    }
    Ok(())
}

/// Replaces whatever a node claims about the sender with the identity of its kubelet, or of its network components.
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

/// Accepts what other members forward until this one stops: requests for its replica, and for its node agent.
pub async fn serve_forwarded(member: Member, local: Arc<Local>, node: Option<Arc<dyn Node>>, stop: CancellationToken) {
    let Some(mut streams) = member.take_api_streams() else {
        return;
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
                    member.spawn(async move {
                        if let Err(error) = etcd.serve(Box::new(stream)).await {
                            tracing::debug!(peer = %peer.short(), %error, "a connection to etcd that was passed on ended");
                        }
                    });
                }
                continue;
            }
            _ => continue,
        }
        let service = Forwarded {
            member: member.clone(),
            local: Arc::clone(&local),
            peer,
            node: node.clone(),
        };
        let stop = stop.clone();
        member.spawn(async move {
            if let Err(error) = serve_stream(stream, service, &ServeOptions::default(), stop).await {
                tracing::debug!(peer = %peer.short(), %error, "a session of forwarded requests ended");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::{Identity, body, identity_to_headers};

    use super::*;

    const PEER: MemberId = MemberId([1; 32]);

    #[test]
    fn what_the_other_member_knows_arrives() {
        let ann = Identity {
            user: "ann".into(),
            ..Identity::default()
        };
        let mut request = Request::new(body::empty());
        identity_to_headers(&ann, request.headers_mut());
        Peer([10, 0, 0, 1].into()).to_headers(request.headers_mut());
        take_stale(request.headers_mut());
        unpack(&mut request, PEER).expect("a request");
        assert_eq!(request.extensions().get::<Identity>(), Some(&ann));
        assert_eq!(request.extensions().get::<Peer>(), Some(&Peer([10, 0, 0, 1].into())));
        // Without it, a read that no replica is sure about would get no answer at all.
        assert!(takes_stale(request.headers()));
        assert_eq!(request.headers().len(), 1);
    }

    #[test]
    fn nobody_sends_nothing() {
        let refused = unpack(&mut Request::new(body::empty()), PEER).expect_err("a refusal");
        assert_eq!(refused.code, 401);
    }

    #[test]
    fn a_node_cannot_choose_its_identity() {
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
