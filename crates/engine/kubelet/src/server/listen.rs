//! Connection handling: the kubelet's TLS port, and trusted connections from the cluster's API servers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use foundation::sync::Revocable;
use foundation::task;
use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::response::RequestError;
use super::{Caller, Component, MetricsSource, Server};

/// Maximum number of concurrent connections to the port. Upgraded streaming connections have a separate limit.
const CONNECTIONS_MAX: usize = 512;
/// Timeout of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle timeout of a connection, as upstream.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Delay after a failed accept, for example because of too many open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A type-erased connection, so that the HTTP server is compiled only once.
trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}

/// The routes that a listener serves.
#[derive(Clone)]
struct Port {
    tls: Option<TlsAcceptor>,
    /// `None` for the kubelet's own API.
    component: Option<Component>,
}

impl Server {
    /// Serves an HTTP/1.1 connection from this cluster's API server, whose requests are already authorised. Completes
    /// when the connection closes or is upgraded; upgraded streams continue in their own task.
    pub fn serve_trusted(&self, connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> BoxFuture<'_, ()> {
        self.serve(Box::new(connection), Caller::ApiServer, None)
    }

    /// Serves a port, such as 10250, until `stop` is cancelled, then closes all connections. `tls` must request a
    /// client certificate signed by the cluster CA without requiring one, and should offer only `http/1.1` in ALPN.
    pub fn listen(
        &self,
        listener: TcpListener,
        tls: Arc<rustls::ServerConfig>,
        stop: CancellationToken,
    ) -> BoxFuture<'_, ()> {
        let (tls, component) = (Some(tls.into()), None);
        self.serve_port(listener, Port { tls, component }, stop)
    }

    /// Serves `/metrics` and the health endpoints of another component until `stop` is cancelled. With `tls`, a client
    /// needs the permission to get the non-resource URL `/metrics`.
    pub fn listen_for_component(
        &self,
        listener: TcpListener,
        tls: Option<Arc<rustls::ServerConfig>>,
        metrics: MetricsSource,
        stop: CancellationToken,
    ) -> BoxFuture<'_, ()> {
        let is_protected = tls.is_some();
        let (tls, component) = (tls.map(Into::into), Some(Component { metrics, is_protected }));
        self.serve_port(listener, Port { tls, component }, stop)
    }

    fn serve_port(&self, listener: TcpListener, port: Port, stop: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let connections = TaskTracker::new();
            stop.run_until_cancelled(self.accept(&listener, &port, &stop, &connections))
                .await;
            connections.close();
            connections.wait().await;
        })
    }

    async fn accept(&self, listener: &TcpListener, port: &Port, stop: &CancellationToken, connections: &TaskTracker) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        // The semaphore is never closed.
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let tcp = match listener.accept().await {
                Ok((tcp, _)) => tcp,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept a connection on the kubelet port");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let (server, port, stop) = (self.clone(), port.clone(), stop.clone());
            task::isolated("kubelet API connection", async move {
                let _permit = permit;
                stop.run_until_cancelled(server.secure(tcp, port)).await;
            })
            .spawn_tracked(connections);
        }
    }

    async fn secure(&self, tcp: TcpStream, port: Port) {
        // Interactive keystrokes must not wait for Nagle's algorithm.
        let _ = tcp.set_nodelay(true);
        let Some(tls) = port.tls else {
            return self.serve(Box::new(tcp), Caller::Other(None), port.component).await;
        };
        let secured = match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(tcp)).await {
            Ok(Ok(secured)) => secured,
            Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake on the kubelet port failed"),
            Err(_) => return,
        };
        let certificates = secured.get_ref().1.peer_certificates();
        let own = certificates.and_then(<[_]>::first).map(|own| own.clone().into_owned());
        let connection: Box<dyn Connection> = match self.0.until_revoked.get().zip(own.as_deref()) {
            Some((until_revoked, own)) => Box::new(Revocable::new(secured, until_revoked(own))),
            None => Box::new(secured),
        };
        self.serve(connection, Caller::Other(own), port.component).await;
    }

    fn serve(
        &self,
        connection: Box<dyn Connection>,
        caller: Caller,
        component: Option<Component>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let server = self.clone();
            let service = service_fn(move |request| {
                let (server, caller, component) = (server.clone(), caller.clone(), component.clone());
                async move {
                    Ok::<_, Infallible>(match component {
                        None => server.handle(request, &caller).await,
                        Some(component) => {
                            let handled = server.handle_component(&component, request, &caller).await;
                            handled.unwrap_or_else(RequestError::into_response)
                        }
                    })
                }
            });
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(REQUEST_TIMEOUT)
                .serve_connection(TokioIo::new(connection), service)
                .with_upgrades()
                .await;
            if let Err(error) = served {
                tracing::debug!(%error, "kubelet API connection failed");
            }
        })
    }
}
