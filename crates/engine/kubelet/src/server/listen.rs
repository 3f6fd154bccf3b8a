//! Connections: those of the cluster's own API servers, and those that come to the port.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Caller, Server};

/// Most connections to the port at a time. Those that became streams into pods are counted elsewhere.
const CONNECTIONS_MAX: usize = 512;
/// TLS has to be agreed on within this time.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection on which no request comes for so long is closed, as upstream does it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Delay after a connection could not be taken, for example because there are too many open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

impl Server {
    /// Serves a connection (HTTP/1.1) whose requests were authorised before: one from this cluster's API server. Returns
    /// when the connection has ended, or has become streams, which go on by themselves.
    pub async fn serve_trusted(&self, connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        self.serve(connection, Caller::ApiServer).await;
    }

    /// Serves a port, such as 10250, until `stop`, and then ends all connections. Clients may show a certificate: `tls` has to ask for one that the
    /// cluster's authority signed, and to go on without. It should offer no other protocol than `http/1.1`.
    pub async fn listen(&self, listener: TcpListener, tls: Arc<rustls::ServerConfig>, stop: CancellationToken) {
        let connections = TaskTracker::new();
        stop.run_until_cancelled(self.accept(&listener, &TlsAcceptor::from(tls), &stop, &connections))
            .await;
        connections.close();
        connections.wait().await;
    }

    async fn accept(
        &self,
        listener: &TcpListener,
        tls: &TlsAcceptor,
        stop: &CancellationToken,
        connections: &TaskTracker,
    ) {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        // The semaphore is never closed.
        while let Ok(place) = places.clone().acquire_owned().await {
            let tcp = match listener.accept().await {
                Ok((tcp, _)) => tcp,
                Err(error) => {
                    tracing::debug!(%error, "a connection to the node agent cannot be taken");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let (server, tls, stop) = (self.clone(), tls.clone(), stop.clone());
            connections.spawn(async move {
                let _place = place;
                stop.run_until_cancelled(server.secure(tcp, tls)).await;
            });
        }
    }

    async fn secure(&self, tcp: TcpStream, tls: TlsAcceptor) {
        // Keys that are typed should not wait for more.
        let _ = tcp.set_nodelay(true);
        let secured = match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(tcp)).await {
            Ok(Ok(secured)) => secured,
            Ok(Err(error)) => return tracing::debug!(%error, "a client of the node agent does not agree on TLS"),
            Err(_) => return,
        };
        let certificates = secured.get_ref().1.peer_certificates();
        let own = certificates.and_then(<[_]>::first).map(|own| own.clone().into_owned());
        self.serve(secured, Caller::Other(own)).await;
    }

    async fn serve(&self, connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, caller: Caller) {
        let server = self.clone();
        let service = service_fn(move |request| {
            let (server, caller) = (server.clone(), caller.clone());
            async move { Ok::<_, Infallible>(server.answer(request, &caller).await) }
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .serve_connection(TokioIo::new(connection), service)
            .with_upgrades()
            .await;
        if let Err(error) = served {
            tracing::debug!(%error, "a connection to the node agent broke");
        }
    }
}
