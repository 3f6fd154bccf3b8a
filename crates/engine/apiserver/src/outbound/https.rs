//! The TCP implementation of [`Outbound`]: HTTP/1.1, with or without TLS, over pooled connections.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use engenho_http::{Identity, Proxies, Trust};
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use hyper::rt::ReadBufCursor;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{Destination, External, Outbound, OutboundError, Roots, Tls};
use crate::protocol::body::{self, Body};

/// Connect timeout for each address.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle timeout of a pooled connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of idle connections per host.
const IDLE_PER_HOST_MAX: usize = 25;
/// Maximum number of cached HTTP clients, one per TLS configuration.
const CLIENTS_MAX: usize = 256;
/// Maximum number of addresses tried for one host name.
const ADDRESSES_MAX: usize = 8;

/// Egress dialer that connects over TCP. Only requests to Vault, witnesses and OIDC issuers may use a proxy.
#[derive(Default)]
pub struct Https {
    clients: Mutex<Clients>,
}

/// A TLS configuration, and whether the requests are [`External`].
type Key = (Option<Arc<Tls>>, bool);

#[derive(Default)]
struct Clients {
    /// Clients by TLS configuration, each with the value of `uses` at its last use.
    by_tls: HashMap<Key, (Client<Connector, Body>, u64)>,
    uses: u64,
}

impl Https {
    /// Creates a dialer with an empty connection pool.
    pub fn new() -> Self {
        Self::default()
    }

    async fn client(&self, wanted: &Key) -> Result<Client<Connector, Body>, OutboundError> {
        if let Some(client) = self.clients.lock().find(wanted) {
            return Ok(client);
        }
        let (tls, is_external) = wanted;
        let secured = match tls {
            None => None,
            Some(wanted) => {
                let wanted = wanted.clone();
                let name = ServerName::try_from(wanted.server_name.clone()).map_err(|_| OutboundError::Tls {
                    reason: format!("tls: invalid server name {:?}", wanted.server_name),
                })?;
                // Loading the host's trust store reads files.
                let config = tokio::task::spawn_blocking(move || tls_config(&wanted)).await;
                let config = config.map_err(|error| OutboundError::Broken {
                    reason: error.to_string(),
                })?;
                let config = config.map_err(|error| OutboundError::Credentials {
                    reason: error.to_string(),
                })?;
                Some((Arc::new(config), name))
            }
        };
        let proxies = is_external.then(Proxies::from_env).unwrap_or_default();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_PER_HOST_MAX)
            .build(Connector { secured, proxies });
        self.clients.lock().keep(wanted.clone(), client.clone());
        Ok(client)
    }
}

/// Blocks briefly the first time that the host's trust store is loaded.
fn tls_config(tls: &Tls) -> Result<ClientConfig, engenho_http::Error> {
    let trust = match &tls.roots {
        Roots::Bundle(pem) => Trust::bundle(pem)?,
        Roots::System => Trust::Host,
        Roots::Unverified => Trust::Unverified,
    };
    let identity = tls
        .client
        .as_ref()
        .map(|client| Identity::from_pem(&client.chain_pem, &client.key_pem));
    let mut config = engenho_http::tls_config(&trust, identity.transpose()?.as_ref())?;
    // HTTP/1.1 only: upgrades need it, and its many connections spread the load over a Service's endpoints.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

impl Clients {
    fn find(&mut self, wanted: &Key) -> Option<Client<Connector, Body>> {
        self.uses += 1;
        let (client, used) = self.by_tls.get_mut(wanted)?;
        *used = self.uses;
        Some(client.clone())
    }

    fn keep(&mut self, wanted: Key, client: Client<Connector, Body>) {
        if self.by_tls.len() >= CLIENTS_MAX
            && let Some(oldest) = self.by_tls.iter().min_by_key(|(_, (_, used))| *used)
        {
            let oldest = oldest.0.clone();
            self.by_tls.remove(&oldest);
        }
        self.by_tls.insert(wanted, (client, self.uses));
    }
}

#[async_trait]
impl Outbound for Https {
    async fn send(&self, to: &Destination, mut request: Request<Body>) -> Result<Response<Body>, OutboundError> {
        let key = (to.tls.clone(), request.extensions().get::<External>().is_some());
        let client = self.client(&key).await?;
        let wrong = |error: http::Error| OutboundError::Broken {
            reason: error.to_string(),
        };
        let host = if to.host.contains(':') {
            format!("[{}]:{}", to.host, to.port)
        } else {
            format!("{}:{}", to.host, to.port)
        };
        let authority = Authority::try_from(host).map_err(|error| wrong(error.into()))?;
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        parts.scheme = Some(if to.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP });
        parts.authority = Some(authority);
        *request.uri_mut() = Uri::from_parts(parts).map_err(|error| wrong(error.into()))?;
        let result = client.request(request).await;
        let result = result.map_err(|error| OutboundError::exchange(&error))?;
        Ok(result.map(body::boxed))
    }
}

/// Establishes TCP and TLS connections for hyper's client.
#[derive(Clone)]
struct Connector {
    secured: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    proxies: Proxies,
}

impl tower_service::Service<Uri> for Connector {
    type Response = Stream;
    type Error = OutboundError;
    type Future = Pin<Box<dyn Future<Output = Result<Stream, OutboundError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), OutboundError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Self { secured, proxies } = self.clone();
        Box::pin(async move {
            let host = to.host().unwrap_or_default();
            let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
            let port = to.port_u16().unwrap_or(443);
            let Some(secured) = secured else {
                return Ok(Stream(TokioIo::new(Box::new(dial(host, port).await?))));
            };
            secure(&secured, proxies.tunnel(&to).await, host, port).await
        })
    }
}

/// Makes a TLS connection through the tunnel, or directly if there is none or it fails.
async fn secure(
    secured: &(Arc<ClientConfig>, ServerName<'static>),
    tunnel: Result<Option<TcpStream>, engenho_http::Error>,
    host: &str,
    port: u16,
) -> Result<Stream, OutboundError> {
    if let Some(tunnel) = tunnel.transpose() {
        let stream = match tunnel {
            Ok(tunnel) => handshake(secured, tunnel).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match stream {
            Ok(stream) => return Ok(stream),
            // The proxy may be meant only for registries.
            Err(error) => tracing::warn!(host, %error, "failed to use the HTTPS proxy; connecting directly"),
        }
    }
    handshake(secured, dial(host, port).await?).await
}

async fn handshake(
    (config, name): &(Arc<ClientConfig>, ServerName<'static>),
    plain: TcpStream,
) -> Result<Stream, OutboundError> {
    let handshake = TlsConnector::from(Arc::clone(config)).connect(name.clone(), plain);
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => Ok(Stream(TokioIo::new(Box::new(stream)))),
        Ok(Err(error)) => Err(OutboundError::handshake(&error)),
        Err(_) => Err(OutboundError::Tls {
            reason: "net/http: TLS handshake timeout".to_owned(),
        }),
    }
}

async fn dial(host: &str, port: u16) -> Result<TcpStream, OutboundError> {
    let missing = || OutboundError::Lookup { host: host.to_owned() };
    let mut addresses = tokio::net::lookup_host((host, port)).await.map_err(|_| missing())?;
    let mut failed = missing();
    for address in addresses.by_ref().take(ADDRESSES_MAX) {
        match tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                // Disable Nagle's algorithm.
                let _ = stream.set_nodelay(true);
                return Ok(stream);
            }
            Ok(Err(error)) => failed = OutboundError::dial(address.to_string(), &error),
            Err(_) => {
                failed = OutboundError::Dial {
                    address: address.to_string(),
                    reason: "i/o timeout".to_owned(),
                };
            }
        }
    }
    Err(failed)
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection adapted to hyper's I/O traits.
struct Stream(TokioIo<Box<dyn Io>>);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl hyper::rt::Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn failed_tunnel_falls_back_to_a_direct_connection() {
        let own = rcgen::generate_simple_self_signed(["vault.test".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key)
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let config = engenho_http::tls_config(&Trust::Only(vec![own.cert.der().clone()]), None).unwrap();
        let secured = (Arc::new(config), ServerName::try_from("vault.test").unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let closed = TcpStream::connect(address).await.unwrap();
        drop(listener.accept().await.unwrap());
        for tunnel in [Err(engenho_http::Error::TimedOut), Ok(Some(closed))] {
            let server = Box::pin(async { Ok(acceptor.accept(listener.accept().await.unwrap().0).await.unwrap()) });
            let client = Box::pin(secure(&secured, tunnel, "127.0.0.1", address.port()));
            assert_eq!(tokio::try_join!(server, client).err(), None::<OutboundError>);
        }
    }
}
