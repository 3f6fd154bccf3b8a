//! The accept loop, with limits on handshakes and on each peer's links.

use std::collections::HashMap;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foundation::task::Thread;
use parking_lot::{Condvar, Mutex};
use rustls::ServerConfig;
use socket2::SockRef;

use crate::config::Config;
use crate::error::Error;
use crate::handshake;
use crate::identity::{Identity, PublicKey};
use crate::link::Link;
use crate::tls::{self, KnownKeys};

/// The pause after `accept` has failed, as it does without free descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A listening port. Dropping it closes the port, but not its links.
pub struct Listener {
    acceptor: Arc<Acceptor>,
    address: SocketAddr,
}

struct Acceptor {
    socket: TcpListener,
    config: Config,
    tls: Arc<ServerConfig>,
    serve: Box<dyn Fn(Link) + Send + Sync>,
    is_closed: AtomicBool,
    /// Oldest first.
    handshakes: Mutex<Vec<(IpAddr, Arc<TcpStream>)>>,
    handshake_ended: Condvar,
    /// Each link holds a clone of its peer's token.
    tokens: Mutex<HashMap<PublicKey, Arc<()>>>,
}

/// An entry of [`Acceptor::handshakes`], which it removes when dropped.
struct Handshake(Arc<Acceptor>, Arc<TcpStream>);

impl Drop for Handshake {
    fn drop(&mut self) {
        self.0
            .handshakes
            .lock()
            .retain(|(_, socket)| !Arc::ptr_eq(socket, &self.1));
        self.0.handshake_ended.notify_one();
    }
}

impl Listener {
    /// Listens on `address`, and calls `serve` for each link on a thread of its own.
    ///
    /// `is_known` is asked only during the handshake, so authorize each message by [`Link::peer`].
    pub fn bind(
        address: SocketAddr,
        identity: &Identity,
        config: &Config,
        is_known: impl Fn(&PublicKey) -> bool + Send + Sync + 'static,
        serve: impl Fn(Link) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let socket = TcpListener::bind(address).map_err(|source| Error::Listen { address, source })?;
        let address = socket.local_addr()?;
        let acceptor = Arc::new(Acceptor {
            socket,
            config: config.clone(),
            tls: tls::server(identity, config, KnownKeys(Box::new(is_known)))?,
            serve: Box::new(serve),
            is_closed: AtomicBool::new(false),
            handshakes: Mutex::default(),
            handshake_ended: Condvar::new(),
            tokens: Mutex::default(),
        });
        let running = acceptor.clone();
        Thread::critical("link listener").spawn(move || running.run())?;
        Ok(Self { acceptor, address })
    }

    /// Returns the bound address, with the port that the kernel chose for 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.acceptor.is_closed.store(true, Ordering::Release);
        let _ = SockRef::from(&self.acceptor.socket).shutdown(Shutdown::Both);
    }
}

impl Acceptor {
    fn run(self: Arc<Self>) {
        while !self.is_closed.load(Ordering::Acquire) {
            let Ok((socket, source)) = self.socket.accept() else {
                std::thread::sleep(ACCEPT_RETRY_INTERVAL);
                continue;
            };
            let (this, entry) = (self.clone(), self.begin(source.ip(), Arc::new(socket)));
            // The dialer reports a failure.
            let _ = Thread::isolated("accepted link").spawn(move || {
                let link = handshake::accept(entry.1.clone(), this.tls.clone(), &this.config, |peer| {
                    drop(entry);
                    this.admit(peer)
                });
                link.map(&this.serve)
            });
        }
    }

    /// At the limit, ends the oldest handshake of the address with the most, so that one client cannot lock peers out.
    fn begin(self: &Arc<Self>, source: IpAddr, socket: Arc<TcpStream>) -> Handshake {
        let mut handshakes = self.handshakes.lock();
        let count = |source: &IpAddr| handshakes.iter().filter(|(other, _)| other == source).count();
        if handshakes.len() >= self.config.handshakes_max
            && let Some((_, oldest)) = handshakes.iter().rev().max_by_key(|(source, _)| count(source))
        {
            let _ = oldest.shutdown(Shutdown::Both);
            self.handshake_ended.wait(&mut handshakes);
        }
        handshakes.push((source, socket.clone()));
        Handshake(self.clone(), socket)
    }

    fn admit(&self, peer: PublicKey) -> Option<Arc<()>> {
        let mut tokens = self.tokens.lock();
        tokens.retain(|_, token| Arc::strong_count(token) > 1);
        let token = tokens.entry(peer).or_default();
        (Arc::strong_count(token) <= self.config.links_per_peer_max).then(|| token.clone())
    }
}
