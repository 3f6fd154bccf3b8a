//! Egress dialer of the API server. It reaches the kubelets of members over the mesh or in process.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use engenho_apiserver::outbound::{Destination, Https, Outbound, OutboundError};
use engenho_apiserver::{Body, body};
use engenho_images::watch_encoding;
use engenho_member::api::{NodeServices, ResponseEncoder, session};
use engenho_member::passthrough::Terminator;
use engenho_peers::Recipients;
use foundation::task;
use http::{HeaderValue, Request, Response, header};
use revoada::Member;
use revoada_core::{MemberId, Role};
use revoada_mesh::{MeshStream, StreamClass};
use tokio::io::{AsyncRead, AsyncWrite};

use super::KubeletSlot;

/// Maximum buffered bytes in each direction of an in-process connection. Its two tasks take turns at this interval.
const BUFFER_BYTES: usize = 256 * 1024;

/// Dials the kubelets of members over the mesh, and all other destinations over TCP. Also serves the connections that
/// arrive from other members.
pub struct EgressDialer {
    https: Https,
    member: Member,
    slot: Arc<KubeletSlot>,
    recipients: Recipients,
    /// Set once the API listener exists. Weak, because the listener's server refers back to this dialer.
    pub terminator: OnceLock<std::sync::Weak<Terminator>>,
}

impl EgressDialer {
    /// Creates the dialer of `member`.
    pub fn new(member: Member, slot: Arc<KubeletSlot>) -> Self {
        Self {
            https: Https::new(),
            member,
            slot,
            recipients: Recipients::default(),
            terminator: OnceLock::new(),
        }
    }

    /// Returns the member that runs a Node. Nodes registered by external kubelets have none.
    fn member_of(&self, node: &str) -> Option<MemberId> {
        let view = self.member.membership_view();
        let mut admitted = view.chain().admitted().iter();
        admitted.find(|(_, admitted)| admitted.name == node).map(|(id, _)| *id)
    }

    async fn ask(&self, member: MemberId, node: &str, request: Request<Body>) -> Result<Response<Body>, OutboundError> {
        let dial = |reason: String| OutboundError::Dial {
            address: node.to_owned(),
            reason,
        };
        if member != self.member.id() {
            let stream = self.member.mesh().open(member, StreamClass::Tunnel).await;
            return self
                .exchange(stream.map_err(|error| dial(error.to_string()))?, request)
                .await;
        }
        let handles = self.slot.get();
        let server = handles
            .ok_or_else(|| dial("the kubelet is not running: the member is starting, or runs no pods".to_owned()))?
            .server;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let serving = async move { server.serve_trusted(far).await };
        self.member.run(task::isolated("local kubelet connection", serving));
        self.exchange(near, request).await
    }

    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, OutboundError> {
        let broken = |error: hyper::Error| OutboundError::Broken {
            reason: error.to_string(),
        };
        let mut session = session(&self.member, stream).await.map_err(broken)?;
        let host = HeaderValue::from_static("node");
        request.headers_mut().entry(header::HOST).or_insert(host);
        let answered = session.send_request(request).await.map_err(broken)?;
        // Keep the connection open until the response body is dropped.
        Ok(answered.map(|answer| body::until_dropped(body::boxed(answer), session)))
    }
}

#[async_trait]
impl Outbound for EgressDialer {
    async fn send(&self, to: &Destination, request: Request<Body>) -> Result<Response<Body>, OutboundError> {
        let member = to.node.as_ref().and_then(|node| Some((node, self.member_of(node)?)));
        match member {
            Some((node, member)) => self.ask(member, node, request).await,
            None => self.https.send(to, request).await,
        }
    }
}

impl NodeServices for EgressDialer {
    fn coding(&self, peer: MemberId, request: &Request<Body>) -> Option<ResponseEncoder> {
        watch_encoding::is_asked(request).then(|| {
            let recipients = self.recipients.clone();
            Box::new(move |response| watch_encoding::encode(recipients, peer, response)) as ResponseEncoder
        })
    }

    fn passed_on(&self, peer: MemberId, stream: MeshStream) {
        let Some(terminator) = self.terminator.get().and_then(std::sync::Weak::upgrade) else {
            return;
        };
        self.member
            .run(task::isolated("TLS passthrough connection", async move {
                if let Err(error) = terminator.serve(peer, stream).await {
                    tracing::debug!(
                        peer = %peer.short(),
                        %error,
                        "failed to serve a TLS passthrough connection from a node"
                    );
                }
            }));
    }

    fn tunnel(&self, peer: MemberId, stream: MeshStream) {
        // Accept only replicas: they run an API server, which has already authorized the request.
        let view = self.member.membership_view();
        let is_becoming = view
            .state()
            .in_flight()
            .is_some_and(|transition| transition.spec.member == peer);
        if view.role(&peer).is_none_or(|role| role == Role::Worker) && !is_becoming {
            tracing::warn!(peer = %peer.short(), "rejected a kubelet connection from a member without a replica");
            return;
        }
        if let Some(handles) = self.slot.get() {
            let serving = async move { handles.server.serve_trusted(stream).await };
            self.member.run(task::isolated("tunnelled kubelet connection", serving));
        }
    }
}
