//! The start of a TCP connection: the choice of a listener by SNI, the TLS handshake, and TCP and TLS routes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use engenho_gateway_config::{Key, Mode, Socket};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::access_log::Record;
use crate::attempts::Attempts;
use crate::limits::{CONNECT_TIMEOUT, ENDPOINTS_MAX, HANDSHAKE_TIMEOUT, HEAD_BYTES_MAX, Permit};
use crate::proxy::route::Presented;
use crate::proxy::{self, Client, Worker};
use crate::proxy_protocol;
use crate::tables::Tables;
use crate::tables::owners::OwnedHost;
use crate::tables::route::Route;
use crate::tcp::{allow_stall, configure, connect};

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// Serves one connection. A failure only closes it.
pub(crate) async fn serve(
    worker: Arc<Worker>,
    socket: Socket,
    stream: std::net::TcpStream,
    address: SocketAddr,
    permit: Permit,
) {
    let _ = try_serve(worker, socket, stream, address, permit).await;
}

async fn try_serve(
    worker: Arc<Worker>,
    socket: Socket,
    stream: std::net::TcpStream,
    mut address: SocketAddr,
    mut permit: Permit,
) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    configure(&stream)?;
    let local = stream.local_addr()?.ip().to_canonical();
    let shared = Arc::clone(&worker.shared);
    let frontend = shared
        .tables
        .load()
        .frontends
        .get(&socket)
        .cloned()
        .ok_or(io::ErrorKind::NotFound)?;
    let destination = (frontend.mode == Mode::Contracts)
        .then(|| original_destination(&stream, address))
        .transpose()?;
    if destination.is_some_and(|destination| {
        !shared
            .tables
            .load()
            .interceptions
            .contains_key(&(address.ip(), destination))
    }) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    if let Some(pause) = frontend.edge.pause {
        allow_stall(&stream, pause)?;
    }
    let mut port = destination.unwrap_or(socket.address).port();
    if frontend.edge.proxy_protocol
        && frontend.edge.trusted.contains(address.ip())
        && let Some(announced) = timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read(&mut stream)).await??
    {
        (address, port) = announced;
        drop(permit);
        permit = shared
            .connections
            .admit(address.ip())
            .ok_or(io::ErrorKind::ConnectionRefused)?;
    }
    let (first, server_name) = match frontend.mode {
        Mode::Tcp | Mode::Udp => (Bytes::new(), String::new()),
        Mode::Http | Mode::Contracts => (
            timeout(HANDSHAKE_TIMEOUT, read_preface(&mut stream)).await??,
            String::new(),
        ),
        _ => timeout(HANDSHAKE_TIMEOUT, read_hello(&mut stream)).await??,
    };
    let is_http2 = first.starts_with(HTTP2_PREFACE);
    let stream = Rewound { first, stream };
    if matches!(frontend.mode, Mode::Http | Mode::Contracts) {
        drop(frontend);
        proxy::serve(
            Client::new(worker, socket, address, local, port, destination, None, None, permit),
            stream,
            is_http2,
        )
        .await;
        return Ok(());
    }
    let listener = frontend.listener(&server_name).ok_or(io::ErrorKind::NotFound)?;
    let is_asked = listener.asking_tls.is_some() && frontend.edge.asks_for_certificate(&server_name);
    let tls = if is_asked { &listener.asking_tls } else { &listener.tls };
    let (id, mode, tls) = (Arc::clone(&listener.id), listener.mode, tls.clone());
    // A long connection must not keep old certificates in memory.
    drop(frontend);
    if matches!(mode, Mode::Tcp | Mode::Passthrough) {
        return relay(&worker, &id, &server_name, address, stream).await;
    }
    let handshake = TlsAcceptor::from(tls.ok_or(io::ErrorKind::NotFound)?).accept(stream);
    let stream = Box::new(Box::pin(timeout(HANDSHAKE_TIMEOUT, handshake)).await??);
    if mode == Mode::Terminate {
        return relay(&worker, &id, &server_name, address, stream).await;
    }
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let presented = is_asked.then(|| Box::new(Presented::new(chain)));
    proxy::serve(
        Client::new(worker, socket, address, local, port, None, Some(id), presented, permit),
        stream,
        is_http2,
    )
    .await;
    Ok(())
}

/// Returns the address that a client connected to, before nftables redirected it.
fn original_destination(stream: &TcpStream, client: SocketAddr) -> io::Result<SocketAddr> {
    let socket = SockRef::from(stream);
    let found = if client.is_ipv4() {
        socket.original_dst_v4()
    } else {
        socket.original_dst_v6()
    };
    let found = found?.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    // Without IPv6's flow label, which would take part in comparisons.
    Ok(SocketAddr::new(found.ip(), found.port()))
}

/// Reads enough to tell HTTP/2 from HTTP/1.
async fn read_preface(stream: &mut TcpStream) -> io::Result<Bytes> {
    let mut read = BytesMut::with_capacity(1_024);
    while read.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&read) {
        if stream.read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(read.freeze())
}

/// Reads the ClientHello, and returns its bytes and its server name.
pub(crate) async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Bytes, String)> {
    let (mut acceptor, mut read) = (Box::new(rustls::server::Acceptor::default()), BytesMut::new());
    loop {
        let known = read.len();
        read.reserve(4_096);
        if known > HEAD_BYTES_MAX || stream.read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut new = &read[known..];
        while !new.is_empty() {
            acceptor.read_tls(&mut new)?;
            if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
                let name = accepted
                    .client_hello()
                    .server_name()
                    .unwrap_or_default()
                    .trim_end_matches('.')
                    .to_ascii_lowercase();
                return Ok((read.freeze(), name));
            }
        }
    }
}

/// Returns the route of a TLS, TCP or UDP listener, and the key of one of its backends.
pub(crate) fn select(tables: &Tables, listener: &Key, server_name: &str) -> Option<(Arc<Route>, Option<Key>)> {
    let mut hosts = tables.routes.get(listener)?.lookup(server_name, false);
    let owned = OwnedHost::find(tables, server_name);
    let is_admitted = |route: &&Arc<Route>| owned.as_ref().is_none_or(|owned| owned.admits(route));
    let route = hosts.find_map(|paths| paths.oldest.as_ref().filter(is_admitted))?;
    let key = route.rules.first().and_then(|rule| rule.pick()?.key.as_ref());
    route.stats.connection();
    Some((Arc::clone(route), key.cloned()))
}

/// Copies bytes between the client and an endpoint.
async fn relay(
    worker: &Worker,
    listener: &Key,
    server_name: &str,
    client: SocketAddr,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let shared = &worker.shared;
    let (route, key) = select(&shared.tables.load(), listener, server_name).ok_or(io::ErrorKind::NotFound)?;
    let backend = key.and_then(|key| shared.tables.load().backends.get(&key).cloned());
    let (started, mut endpoint) = (Instant::now(), None);
    let mut result = Err(io::Error::other("no endpoint is available"));
    if let Some(backend) = &backend
        && let Some(mut attempts) = Attempts::new(backend, None, &shared.avoided)
    {
        for number in 0..ENDPOINTS_MAX.min(backend.endpoints().len()) {
            let next = if number == 0 {
                attempts.first()
            } else {
                attempts.advance()
            };
            let (candidate, connected) = attempts.connect(next, |to| connect(to, CONNECT_TIMEOUT)).await;
            endpoint = Some(candidate);
            match connected {
                Ok(upstream) => {
                    let mut upstream = worker.pool.links.watch(candidate, upstream);
                    result = tokio::io::copy_bidirectional(&mut stream, &mut upstream)
                        .await
                        .map(drop);
                    break;
                }
                Err(error) => result = Err(error),
            }
        }
    }
    if let Some(log) = &*shared.access_log.load() {
        log.write(Record {
            route: Arc::clone(&route.name),
            client,
            request: None,
            status: None,
            endpoint,
            duration_ms: started.elapsed().as_micros() as f64 / 1_000.0,
            error: result.as_ref().err().map(ToString::to_string),
        });
    }
    result
}

/// A stream whose first bytes were already read.
struct Rewound {
    first: Bytes,
    stream: TcpStream,
}

impl AsyncRead for Rewound {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = self.first.len().min(buffer.remaining());
        buffer.put_slice(&self.first[..length]);
        self.first.advance(length);
        if self.first.is_empty() {
            self.first = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Rewound {
    crate::tcp::write_to_stream!(crate::tcp::poll_write_joined);
}
