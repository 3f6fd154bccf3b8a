//! The API's TLS listener, which every member runs. It authenticates a request, then passes it to the local API server,
//! forwards it to another member, or responds with a 503.

mod authenticate;
mod connections;
mod dispatch;
mod forward;
mod front_proxy;
mod gzip;
mod io;
mod read_ahead;
mod revocation;
mod serve;
mod tls;
mod unauthenticated;
mod websocket;

use std::convert::Infallible;
use std::future::Future;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use foundation::sync::Revocable;
use foundation::task;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode, header};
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

use self::authenticate::{Authenticated, Requester};
use self::connections::Connections;
use self::read_ahead::ReadAhead;
use self::unauthenticated::Http2Guard;
use crate::audit;
use crate::context::observers::Observers;
use crate::flowcontrol::pacing::{self, Pacer, Queues};
use crate::handlers::proxy::passes_through;
use crate::metrics::AuthnResult;
use crate::protocol::body::Body;
use crate::protocol::identity::{self, Peer};
use crate::protocol::{respond, status};
use crate::router::Router;
use crate::tokens::TokenAuthenticator;

/// Limits on draining the body of a rejected request.
const DISCARD_BYTES_MAX: usize = 128 * 1024 * 1024;
const DISCARD_DEADLINE: Duration = Duration::from_secs(2);

/// Limits on connections that are passed through, in total and from one address. Each takes one of the mesh's 1,024
/// streams to a replica, which the member's own requests need too.
const PASSED_MAX: usize = 512;
const PASSED_PER_SOURCE_MAX: usize = 256;

/// Dependencies of a listener.
#[derive(Clone)]
pub struct ListenerDeps {
    /// Selects the serving certificate of each handshake, so certificates rotate without a restart.
    pub certificates: Arc<dyn ResolvesServerCert>,
    /// CAs of client certificates.
    pub client_roots: Arc<ClientRoots>,
    /// Request header authentication, if a front proxy is configured.
    pub front_proxy: Option<FrontProxy>,
    /// Authenticator of the bearer tokens that this member can verify itself. Other tokens are verified by the API
    /// server that serves the request.
    pub tokens: Arc<dyn TokenAuthenticator>,
    /// Selects the API server for each request.
    pub router: Arc<dyn Router>,
    /// Wall-clock time, for certificate validity.
    pub clock: Arc<dyn Clock>,
    /// Metrics and the audit log.
    pub observers: Observers,
}

/// TLS passthrough: forwards connections without terminating TLS, on a member that must not see credentials.
pub trait Passthrough: std::fmt::Debug + Send + Sync {
    /// Returns whether new connections are forwarded.
    fn is_active(&self) -> bool;
    /// Forwards one connection until it closes.
    fn pass(&self, stream: tokio::net::TcpStream) -> BoxFuture<'_, ()>;
}

/// Limits and hooks of a listener.
#[derive(Debug, Clone)]
pub struct ListenerOptions {
    /// Paths at which requests without credentials are served as `system:anonymous`.
    pub anonymous: Anonymous,
    /// Maximum number of open connections. Beyond it, those of the address that has the most are closed.
    pub connections_max: usize,
    /// Maximum number of open connections from one address. Loopback addresses count as one, and are exempt from
    /// `connections_max`.
    pub connections_per_source_max: usize,
    /// Timeout of the TLS handshake.
    pub handshake_timeout: Duration,
    /// Time for connections to finish their requests at shutdown.
    pub drain_timeout: Duration,
    /// Limits of each connection.
    pub serve: ServeOptions,
    /// Revocation check of client certificates; `None` disables it.
    pub revocations: Option<Arc<dyn Revocations>>,
    /// TLS passthrough, which takes all new connections while it is active.
    pub passthrough: Option<Arc<dyn Passthrough>>,
}

impl Default for ListenerOptions {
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

/// Drains the body of a rejected request for a moment. Otherwise a client that is still sending gets a TCP reset
/// instead of the response.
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
    // A timeout only ends the draining.
    let _ = tokio::time::timeout(DISCARD_DEADLINE, reading).await;
}

/// A member's API listener. Cheap to clone.
#[derive(Clone)]
pub struct Listener {
    deps: ListenerDeps,
    options: Arc<ListenerOptions>,
    /// The current value of `options.anonymous`.
    anonymous: Arc<parking_lot::RwLock<Anonymous>>,
    tls: TlsAcceptor,
    connections: Arc<Connections>,
    passed: Arc<Connections>,
    queues: Arc<Queues>,
}

impl Listener {
    /// Creates a listener. [`Listener::serve`] attaches it to a socket.
    pub fn new(deps: ListenerDeps, options: ListenerOptions) -> Result<Self, RootsError> {
        let config = server_config(deps.certificates.clone())?;
        Ok(Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            connections: Connections::new(options.connections_max, options.connections_per_source_max),
            passed: Connections::new(PASSED_MAX, PASSED_PER_SOURCE_MAX),
            queues: Queues::new(),
            anonymous: Arc::new(options.anonymous.clone().into()),
            options: Arc::new(options),
            deps,
        })
    }

    /// Changes the anonymous authentication setting.
    pub fn set_anonymous(&self, anonymous: Anonymous) {
        *self.anonymous.write() = anonymous;
    }

    /// Accepts connections until `stop` is cancelled, then drains them within the drain timeout. May be called for
    /// several sockets concurrently.
    pub fn serve(&self, socket: TcpListener, stop: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let connections = TaskTracker::new();
            loop {
                let accepted = tokio::select! {
                    () = stop.cancelled() => break,
                    accepted = socket.accept() => accepted,
                };
                let (stream, peer) = match accepted {
                    Ok(pair) => pair,
                    Err(error) => {
                        // Out of file descriptors, or the peer has already gone. Back off instead of spinning.
                        tracing::warn!(%error, "failed to accept API connection");
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        continue;
                    }
                };
                let passthrough = self.options.passthrough.clone().filter(|hook| hook.is_active());
                let counted = passthrough.as_ref().map_or(&self.connections, |_| &self.passed);
                let Some(permit) = counted.admit(peer.ip()) else {
                    continue;
                };
                let _ = stream.set_nodelay(true);
                let listener = self.clone();
                let stop = stop.clone();
                task::isolated("API connection", async move {
                    let serving = async {
                        match passthrough {
                            Some(hook) => stop.run_until_cancelled(hook.pass(stream)).await.unwrap_or(()),
                            None => {
                                let (reader, writer) = stream.into_split();
                                let stream = tokio::io::join(ReadAhead::new(reader), writer);
                                listener
                                    .connection(&listener.tls, Box::new(stream), peer.ip().to_canonical(), stop)
                                    .await
                            }
                        }
                    };
                    permit.evicted.run_until_cancelled(serving).await;
                    drop(permit);
                })
                .spawn_tracked(&connections);
            }
            // New clients are refused at once and try another member, instead of waiting in the backlog.
            drop(socket);
            connections.close();
            if tokio::time::timeout(self.options.drain_timeout, connections.wait())
                .await
                .is_err()
            {
                tracing::info!(
                    left = connections.len(),
                    "timed out draining API connections; closing them"
                );
            }
        })
    }

    /// Terminates TLS with `certificate` on a connection that the member at `address` has passed through.
    pub fn serve_passed(
        &self,
        stream: Box<dyn Connection>,
        address: IpAddr,
        certificate: Arc<dyn ResolvesServerCert>,
        stop: CancellationToken,
    ) -> BoxFuture<'_, Result<(), RootsError>> {
        Box::pin(async move {
            let tls = TlsAcceptor::from(Arc::new(server_config(certificate)?));
            if let Some(permit) = self.connections.admit(address) {
                let serving = self.connection(&tls, stream, address, stop);
                permit.evicted.run_until_cancelled(serving).await;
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
        let pacer = Pacer::new(&self.queues, address);
        let serving = pin!(self.paced_connection(tls, stream, address, stop));
        pacer.run(serving).await;
    }

    async fn paced_connection(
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
                self.deps.observers.listener.handshake_failed();
                return tracing::debug!(%error, "TLS handshake failed");
            }
            Err(_) => {
                self.deps.observers.listener.handshake_failed();
                return tracing::debug!("TLS handshake timed out");
            }
        };
        let (_, session) = stream.get_ref();
        let http2 = session.alpn_protocol() == Some(b"h2");
        let chain: Option<Vec<_>> = session
            .peer_certificates()
            .map(|chain| chain.iter().map(|c| c.clone().into_owned()).collect());
        let leaf = chain.as_ref().and_then(|chain| chain.first());
        // A revoked certificate gets a readable 401. Revoking a certificate later closes its connections.
        let (stream, is_revoked): (Box<dyn Connection>, _) = match self.options.revocations.as_ref().zip(leaf) {
            Some((list, leaf)) if list.is_revoked(leaf) => (Box::new(stream), true),
            Some((list, leaf)) => (Box::new(Revocable::new(stream, list.until_revoked(leaf))), false),
            None => (Box::new(stream), false),
        };
        let peer = chain.map(|chain| Arc::new(PeerCertificate::new(chain).revoked_if(is_revoked)));
        let guard = Arc::new(Http2Guard::new(&stop, self.options.serve.streams_max));
        let service = PeerService {
            listener: self.clone(),
            peer,
            address: Peer(address),
            guard: http2.then(|| Arc::clone(&guard)),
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
            guard.stop.clone(),
            guard.go_away.clone(),
        )
        .await
        {
            tracing::debug!(%error, "API connection closed with an error");
        }
    }

    /// Serves one request. `certificate` is the connection's client certificate, if any.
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
                task::isolated("request body drain", discard(request.into_body())).spawn();
                return status.into_response();
            }
            let begun = tokio::time::Instant::now();
            let attempted = attempted(request.headers(), certificate.is_some());
            let authenticated = self.authenticate(&mut request, certificate).await;
            let outcome = match &authenticated {
                Ok(Authenticated {
                    requester: Requester::User(user),
                    ..
                }) => Some(AuthnResult::Success(&user.user)),
                // The API server that verifies the token counts the attempt.
                Ok(_) => None,
                Err(_) if attempted.is_empty() => Some(AuthnResult::Failure),
                Err(_) => Some(AuthnResult::Error),
            };
            if let Some(outcome) = outcome {
                self.deps.observers.listener.attempted(outcome, begun.elapsed());
            }
            let guard = request.extensions_mut().remove::<Arc<Http2Guard>>();
            let unauthenticated = || {
                if let Some(guard) = &guard {
                    guard.unauthenticated(&*self.deps.router);
                }
            };
            let Authenticated { requester, warning } = match authenticated {
                Ok(authenticated) => authenticated,
                Err(status) => {
                    if status.code == 401 {
                        unauthenticated();
                        if let Some(log) = &self.deps.observers.audit {
                            audit::refused(log, &self.deps.clock, &request, &attempted);
                        }
                    }
                    return status.into_response();
                }
            };
            if let Requester::User(user) = &requester
                && (user.user == identity::ANONYMOUS || user.in_group(identity::UNAUTHENTICATED))
            {
                unauthenticated();
            }
            if let Requester::User(user) = &requester {
                pacing::authenticated(user).await;
            }
            let is_unverified = matches!(requester, Requester::Token(_));
            let takes_gzip = gzip::is_accepted(&request);
            let mut response = dispatch::dispatch(&*self.deps.router, request, requester).await;
            // The replica verifies such a token, so only the response tells the result.
            if is_unverified && response.status() == StatusCode::UNAUTHORIZED {
                unauthenticated();
            }
            if let Some(warning) = warning {
                respond::add_warning(response.headers_mut(), "-", warning);
            }
            if takes_gzip { gzip::compress(response) } else { response }
        })
    }
}

/// Returns the kinds of credentials in a request, for the audit log.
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

/// The `tower::Service` of one connection.
#[derive(Clone)]
struct PeerService {
    listener: Listener,
    peer: Option<Arc<PeerCertificate>>,
    address: Peer,
    /// Present for HTTP/2.
    guard: Option<Arc<Http2Guard>>,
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
        if let Some(guard) = &self.guard {
            request.extensions_mut().insert(Arc::clone(guard));
        }
        let this = self.clone();
        Box::pin(async move { Ok(this.listener.handle(request, this.peer.as_deref()).await) })
    }
}
