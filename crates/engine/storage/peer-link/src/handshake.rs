//! The TLS handshake within a deadline. It ends with a heartbeat from the listener, which tells the dialer that it
//! was accepted.

use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::{ClientConnection, ServerConfig, ServerConnection, Stream};

use crate::config::Config;
use crate::error::Error;
use crate::frame::HEARTBEAT;
use crate::identity::{Identity, PublicKey};
use crate::link::Link;
use crate::tls;

/// A socket with one deadline for all calls, so that a trickle of bytes cannot extend it.
struct Timed<'a>(&'a TcpStream, Instant);

impl Timed<'_> {
    fn remaining(&self) -> io::Result<Duration> {
        let remaining = Some(self.1.saturating_duration_since(Instant::now())).filter(|time| !time.is_zero());
        remaining.ok_or_else(|| io::ErrorKind::TimedOut.into())
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.set_read_timeout(Some(self.remaining()?))?;
        self.0.read(buffer)
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.set_write_timeout(Some(self.remaining()?))?;
        self.0.write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens a link to the listener at `address`, which must prove the key `peer`.
pub fn connect(identity: &Identity, address: SocketAddr, peer: PublicKey, config: &Config) -> Result<Link, Error> {
    let deadline = Instant::now() + config.handshake_timeout;
    let socket = TcpStream::connect_timeout(&address, config.handshake_timeout)?;
    socket.set_nodelay(true)?;
    let mut tls = ClientConnection::new(tls::client(identity, config, peer)?, address.ip().into())?;
    Stream::new(&mut tls, &mut Timed(&socket, deadline)).read_exact(&mut [0; HEARTBEAT.len()])?;
    Link::start(Arc::new(socket), tls.into(), peer, config, None)
}

/// Runs the listener's side. `admit` returns the token by which the authenticated peer's links are counted.
pub(crate) fn accept(
    socket: Arc<TcpStream>,
    tls: Arc<ServerConfig>,
    config: &Config,
    admit: impl FnOnce(PublicKey) -> Option<Arc<()>>,
) -> Result<Link, Error> {
    socket.set_nodelay(true)?;
    let mut timed = Timed(&socket, Instant::now() + config.handshake_timeout);
    let mut tls = ServerConnection::new(tls)?;
    while tls.is_handshaking() {
        if tls.complete_io(&mut timed)? == (0, 0) {
            return Err(Error::Closed);
        }
    }
    let peer = tls
        .peer_certificates()
        .and_then(|keys| PublicKey::from_der(keys.first()?))
        .ok_or(Error::InvalidKey)?;
    let token = admit(peer).ok_or(Error::Closed)?;
    let mut stream = Stream::new(&mut tls, &mut timed);
    stream.write_all(&HEARTBEAT)?;
    stream.flush()?;
    Link::start(socket, tls.into(), peer, config, Some(token))
}
