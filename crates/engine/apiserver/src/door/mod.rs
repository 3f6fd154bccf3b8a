//! The door: the TLS listener that every member has. It authenticates, then hands the request to the local
//! replica, to another member, or answers that nobody serves.

mod authenticate;
mod connections;
mod cork;
mod dispatch;
mod front_proxy;
mod gzip;
mod io;
mod revocation;
mod serve;
mod tls;
mod websocket;

use std::convert::Infallible;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response, header};
use http_body_util::BodyExt as _;
use revoada_core::env::Clock;
use rustls::server::ResolvesServerCert;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower_service::Service;

pub use authenticate::Anonymous;
pub use dispatch::send_as;
pub use front_proxy::FrontProxy;
pub use revocation::Revocations;
pub use serve::{Connection, ServeOptions, serve_corked, serve_stream};
pub use tls::{ClientRoots, PeerCertificate, RootsError, server_config};

use self::authenticate::{Authenticated, Sender};
use self::connections::Connections;
use self::revocation::Revocable;
use crate::audit;
use crate::context::observers::Observers;
use crate::handlers::proxy::passes_through;
use crate::metrics::Attempted;
use crate::protocol::body::Body;
use crate::protocol::identity::{self, Peer};
use crate::protocol::{respond, status};
use crate::router::Router;
use crate::tokens::TokenAuthenticator;

/// How much of a refused body is read, and for how long.
const DISCARD_BYTES_MAX: usize = 128 * 1024 * 1024;
const DISCARD_DEADLINE: Duration = Duration::from_secs(2);

/// What a door needs from outside.
#[derive(Clone)]
pub struct DoorDeps {
    /// Chooses the serving certificate of each handshake; rotates without a restart.
    pub certificates: Arc<dyn ResolvesServerCert>,
    /// Which authorities sign client certificates.
    pub client_roots: Arc<ClientRoots>,
    /// Proxies that name users in headers, if there are any.
    pub front_proxy: Option<FrontProxy>,
    /// Who stands behind the bearer tokens that this member knows itself; the others are judged by whoever answers.
    pub tokens: Arc<dyn TokenAuthenticator>,
    /// Where requests go.
    pub router: Arc<dyn Router>,
    /// Wall-clock time, to judge certificates.
    pub clock: Arc<dyn Clock>,
    /// Figures and the audit log.
    pub observers: Observers,
}

/// Passes connections on without opening their TLS, on a member that must not see credentials.
pub trait Passthrough: std::fmt::Debug + Send + Sync {
    /// Returns whether new connections are passed on.
    fn is_active(&self) -> bool;
    /// Passes one on, until it ends.
    fn pass(&self, stream: tokio::net::TcpStream) -> BoxFuture<'_, ()>;
}

/// Bounds and hooks of a door.
#[derive(Debug, Clone)]
pub struct DoorOptions {
    /// Which requests without credentials go on as `system:anonymous`.
    pub anonymous: Anonymous,
    /// Connections at once; further ones are closed.
    pub connections_max: usize,
    /// Connections at once from one address. Loopback addresses count as one, and are exempt from `connections_max`.
    pub connections_per_source_max: usize,
    /// For how long a TLS handshake may take.
    pub handshake_timeout: Duration,
    /// For how long connections may finish their requests when the door closes.
    pub drain_timeout: Duration,
    /// Bounds of one connection.
    pub serve: ServeOptions,
    /// Which client certificates are revoked; `None` if none can be.
    pub revocations: Option<Arc<dyn Revocations>>,
    /// Takes the connections while it is active.
    pub passthrough: Option<Arc<dyn Passthrough>>,
}

impl Default for DoorOptions {
    fn default() -> Self {
        Self {
            anonymous: Anonymous::Everywhere,
            connections_max: 8192,
            connections_per_source_max: 2048,
            handshake_timeout: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(10),
            serve: ServeOptions::default(),
            revocations: None,
            passthrough: None,
        }
    }
}

/// Reads on a refused body for a moment: a client that is still sending sees a reset before it sees the answer.
async fn discard(mut body: Body) {
    let reading = async {
        let mut read = 0;
        while let Some(Ok(frame)) = body.frame().await {
            read += frame.data_ref().map_or(0, bytes::Bytes::len);
            if read > DISCARD_BYTES_MAX {
                return;
            }
        }
    };
    // Whether it was read to its end makes no difference to anybody.
    let _ = tokio::time::timeout(DISCARD_DEADLINE, reading).await;
}

/// The listener of one member.
#[derive(Clone)]
pub struct Door {
    deps: DoorDeps,
    options: Arc<DoorOptions>,
    /// The current value of `options.anonymous`.
    anonymous: Arc<parking_lot::RwLock<Anonymous>>,
    tls: TlsAcceptor,
    connections: Arc<Connections>,
}

impl Door {
    /// A door that listens nowhere yet.
    pub fn new(deps: DoorDeps, options: DoorOptions) -> Result<Self, RootsError> {
        let config = server_config(deps.certificates.clone())?;
        Ok(Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            connections: Connections::new(options.connections_max, options.connections_per_source_max),
            anonymous: Arc::new(options.anonymous.clone().into()),
            options: Arc::new(options),
            deps,
        })
    }

    /// Changes which requests may come without credentials.
    pub fn set_anonymous(&self, anonymous: Anonymous) {
        *self.anonymous.write() = anonymous;
    }

    /// Accepts connections until `stop`, then lets them finish within the drain timeout.
    /// May be called for several listeners at once.
    pub fn serve(&self, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let connections = TaskTracker::new();
            loop {
                let accepted = tokio::select! {
                    () = stop.cancelled() => break,
                    accepted = listener.accept() => accepted,
                };
                let (stream, peer) = match accepted {
                    Ok(pair) => pair,
                    Err(error) => {
                        // Out of descriptors, or the peer is gone already: neither is healed by spinning.
                        tracing::warn!(%error, "the API listener could not accept a connection");
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        continue;
                    }
                };
                let Some(permit) = self.connections.admit(peer.ip()) else {
                    continue;
                };
                let _ = stream.set_nodelay(true);
                let door = self.clone();
                let stop = stop.clone();
                connections.spawn(async move {
                    match door.options.passthrough.as_ref().filter(|hook| hook.is_active()) {
                        Some(hook) => stop.run_until_cancelled(hook.pass(stream)).await.unwrap_or(()),
                        None => door.connection(&door.tls, Box::new(stream), peer.ip(), stop).await,
                    }
                    drop(permit);
                });
            }
            connections.close();
            if tokio::time::timeout(self.options.drain_timeout, connections.wait())
                .await
                .is_err()
            {
                tracing::info!(
                    left = connections.len(),
                    "API connections did not finish in time and are closed"
                );
            }
        })
    }

    /// Serves a connection that the member at `address` has passed on, and shows the client `certificate`.
    pub fn serve_passed(
        &self,
        stream: Box<dyn Connection>,
        address: IpAddr,
        certificate: Arc<dyn ResolvesServerCert>,
        stop: CancellationToken,
    ) -> BoxFuture<'_, Result<(), RootsError>> {
        Box::pin(async move {
            let tls = TlsAcceptor::from(Arc::new(server_config(certificate)?));
            if let Some(_permit) = self.connections.admit(address) {
                self.connection(&tls, stream, address, stop).await;
            }
            Ok(())
        })
    }

    async fn connection(
        &self,
        tls: &TlsAcceptor,
        stream: Box<dyn Connection>,
        address: IpAddr,
        stop: CancellationToken,
    ) {
        let handshake = tokio::time::timeout(self.options.handshake_timeout, tls.accept(stream));
        let stream = match handshake.await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                self.deps.observers.door.handshake_failed();
                return tracing::debug!(%error, "TLS handshake failed");
            }
            Err(_) => {
                self.deps.observers.door.handshake_failed();
                return tracing::debug!("TLS handshake took too long");
            }
        };
        let (_, session) = stream.get_ref();
        let http2 = session.alpn_protocol() == Some(b"h2");
        let chain: Option<Vec<_>> = session
            .peer_certificates()
            .map(|chain| chain.iter().map(|c| c.clone().into_owned()).collect());
        let leaf = chain.as_ref().and_then(|chain| chain.first());
        // A revoked certificate gets a readable 401. One that is revoked later loses its connection.
        let (stream, is_revoked): (Box<dyn Connection>, _) = match self.options.revocations.as_ref().zip(leaf) {
            Some((list, leaf)) if list.is_revoked(leaf) => (Box::new(stream), true),
            Some((list, leaf)) => (Box::new(Revocable::new(stream, list.until_revoked(leaf))), false),
            None => (Box::new(stream), false),
        };
        let peer = chain.map(|chain| Arc::new(PeerCertificate::new(chain).revoked_if(is_revoked)));
        let service = PeerService {
            door: self.clone(),
            peer,
            address: Peer(address),
        };
        let protocol = if http2 {
            serve::Protocol::Http2
        } else {
            serve::Protocol::Http1
        };
        let mut options = self.options.serve.clone();
        options.drain_timeout = self.options.drain_timeout;
        if let Err(error) = serve::serve(
            stream,
            tower::util::BoxCloneService::new(service),
            protocol,
            options,
            stop,
        )
        .await
        {
            tracing::debug!(%error, "an API connection ended");
        }
    }

    /// Answers one request of a peer that showed `certificate`, or none.
    pub fn handle<'a>(
        &'a self,
        mut request: Request<Body>,
        certificate: Option<&'a PeerCertificate>,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            identity::strip_headers(request.headers_mut());
            if let Some(length) = request
                .headers()
                .get(header::CONTENT_LENGTH)
                .and_then(|v| v.to_str().ok()?.parse().ok())
                && let Err(status) = status::check_length(length)
                && !passes_through(&request)
            {
                tokio::spawn(discard(request.into_body()));
                return status.into_response();
            }
            let begun = tokio::time::Instant::now();
            let attempted = attempted(request.headers(), certificate.is_some());
            let authenticated = self.authenticate(&mut request, certificate).await;
            let outcome = match &authenticated {
                Ok(Authenticated {
                    sender: Sender::Known(who),
                    ..
                }) => Some(Attempted::Success(&who.user)),
                // The judge of the token counts it.
                Ok(_) => None,
                Err(_) if attempted.is_empty() => Some(Attempted::Failure),
                Err(_) => Some(Attempted::Error),
            };
            if let Some(outcome) = outcome {
                self.deps.observers.door.attempted(outcome, begun.elapsed());
            }
            let Authenticated { sender, warning } = match authenticated {
                Ok(authenticated) => authenticated,
                Err(status) => {
                    if status.code == 401
                        && let Some(log) = &self.deps.observers.audit
                    {
                        audit::refused(log, &self.deps.clock, &request, &attempted);
                    }
                    return status.into_response();
                }
            };
            let takes_gzip = gzip::is_accepted(&request);
            let mut response = dispatch::dispatch(&*self.deps.router, request, sender).await;
            if let Some(warning) = warning {
                respond::add_warning(response.headers_mut(), "-", warning);
            }
            if takes_gzip { gzip::compress(response) } else { response }
        })
    }
}

/// The kinds of credentials that a request shows.
fn attempted(headers: &http::HeaderMap, with_certificate: bool) -> Vec<&'static str> {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let scheme = authorization.and_then(|text| text.trim().split_once(' '));
    let is = |name: &str| scheme.is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case(name));
    let shown = [
        ("basic", is("basic")),
        ("bearer", is("bearer")),
        ("x509", with_certificate),
    ];
    shown
        .into_iter()
        .filter_map(|(name, shown)| shown.then_some(name))
        .collect()
}

/// The door as one connection's service.
#[derive(Clone)]
struct PeerService {
    door: Door,
    peer: Option<Arc<PeerCertificate>>,
    address: Peer,
}

impl Service<Request<Body>> for PeerService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(self.address);
        let this = self.clone();
        Box::pin(async move { Ok(this.door.handle(request, this.peer.as_deref()).await) })
    }
}
