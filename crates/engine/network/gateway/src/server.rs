//! The worker threads, and the accept loops that feed them.
//!
//! Each worker has a single-threaded runtime and its own connections to backends, so a request never changes threads.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use engenho_gateway_config::{Delta, Socket, Transport};
use parking_lot::Mutex;
use socket2::{Domain, Type};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::access_log::AccessLog;
use crate::limits::Connections;
use crate::proxy::pool::Pool;
use crate::stats::{RouteFigures, RouteStats};
use crate::tables::{Compiler, Tables};
use crate::{connection, udp};

const BACKLOG: i32 = 4_096;
/// Delay after a failed accept, which mostly means that the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The state that all workers share.
#[derive(Default)]
pub(crate) struct Shared {
    pub tables: ArcSwap<Tables>,
    pub access_log: ArcSwapOption<AccessLog>,
    pub connections: Arc<Connections>,
    /// The counters of requests that matched no route.
    pub unrouted: RouteStats,
    /// Cancelled when connections should close after their current requests.
    pub draining: CancellationToken,
    /// The same as a flag, which every request can read without a lock.
    is_draining: AtomicBool,
}

impl Shared {
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}

/// One worker thread.
pub(crate) struct Worker {
    pub shared: Arc<Shared>,
    pub pool: Arc<Pool>,
    runtime: Handle,
}

#[derive(Default)]
struct State {
    compiler: Compiler,
    /// Dropping a guard stops the socket's loop.
    sockets: BTreeMap<Socket, (OwnedFd, DropGuard)>,
}

/// A running data plane. Dropping it ends its threads and connections.
pub struct Server {
    shared: Arc<Shared>,
    workers: Arc<[Arc<Worker>]>,
    state: Mutex<State>,
    _threads: DropGuard,
}

impl Server {
    /// Starts this many workers. They serve nothing until [`Server::update`].
    pub fn start(workers: usize) -> io::Result<Self> {
        let (shared, stop) = (Arc::new(Shared::default()), CancellationToken::new());
        let start = |_| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let worker = Arc::new(Worker {
                shared: Arc::clone(&shared),
                pool: Arc::default(),
                runtime: runtime.handle().clone(),
            });
            let work = stop
                .clone()
                .run_until_cancelled_owned(Arc::clone(&worker.pool).close_idle());
            let thread = std::thread::Builder::new().name("gateway-worker".to_owned());
            thread.spawn(move || runtime.block_on(work))?;
            Ok(worker)
        };
        Ok(Self {
            workers: (0..workers.max(1)).map(start).collect::<io::Result<_>>()?,
            shared,
            state: Mutex::default(),
            _threads: stop.drop_guard(),
        })
    }

    /// Applies a change. Only then does it accept on the `new` sockets, and close those that no frontend uses.
    pub fn update(&self, delta: Delta, new: Vec<(Socket, OwnedFd)>) -> io::Result<()> {
        let mut state = self.state.lock();
        let tables = Arc::new(state.compiler.apply(delta));
        self.shared.tables.store(Arc::clone(&tables));
        for (socket, fd) in new {
            let stop = self.shared.draining.child_token();
            self.serve(socket, fd.try_clone()?, stop.clone())?;
            state.sockets.insert(socket, (fd, stop.drop_guard()));
        }
        state.sockets.retain(|socket, _| tables.frontends.contains_key(socket));
        Ok(())
    }

    fn serve(&self, socket: Socket, fd: OwnedFd, stop: CancellationToken) -> io::Result<()> {
        let worker = &self.workers[usize::from(socket.address.port()) % self.workers.len()];
        let _runtime = worker.runtime.enter();
        match socket.transport {
            Transport::Tcp => {
                let listener = TcpListener::from_std(fd.into())?;
                tokio::spawn(stop.run_until_cancelled_owned(accept(listener, socket, Arc::clone(&self.workers))));
            }
            Transport::Udp => {
                let listener = tokio::net::UdpSocket::from_std(fd.into())?;
                tokio::spawn(stop.run_until_cancelled_owned(udp::serve(listener, socket, Arc::clone(&self.shared))));
            }
        }
        Ok(())
    }

    /// Returns copies of the listening sockets.
    pub fn sockets(&self) -> io::Result<Vec<(Socket, OwnedFd)>> {
        let state = self.state.lock();
        state
            .sockets
            .iter()
            .map(|(socket, (fd, _))| Ok((*socket, fd.try_clone()?)))
            .collect()
    }

    /// Starts writing the access log to this file, or stops it.
    pub fn log_to(&self, path: Option<PathBuf>) -> io::Result<()> {
        if path.is_some() != self.shared.access_log.load().is_some() {
            self.shared
                .access_log
                .store(path.map(AccessLog::start).transpose()?.map(Arc::new));
        }
        Ok(())
    }

    /// Returns the counters of the routes that have had traffic.
    pub fn stats(&self) -> Vec<RouteFigures> {
        let state = self.state.lock();
        let routes = state.compiler.stats.iter().filter_map(|(name, stats)| stats.read(name));
        routes.chain(self.shared.unrouted.read("")).collect()
    }

    /// Stops accepting, and asks clients to close their connections.
    pub fn stop_accepting(&self) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
        self.shared.draining.cancel();
        self.state.lock().sockets.clear();
    }

    /// Waits until all connections have ended, or for `deadline`.
    pub fn wait_until_idle(&self, deadline: Duration) {
        let started = Instant::now();
        while self.shared.connections.count() > 0 && started.elapsed() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

async fn accept(listener: TcpListener, socket: Socket, workers: Arc<[Arc<Worker>]>) {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        let worker = &workers[NEXT.fetch_add(1, Ordering::Relaxed) % workers.len()];
        if let (Some(permit), Ok(stream)) = (worker.shared.connections.admit(client.ip()), stream.into_std()) {
            worker
                .runtime
                .spawn(connection::serve(Arc::clone(worker), socket, stream, client, permit));
        }
    }
}

/// Opens a listening socket. Its address need not be on this host yet.
pub fn bind(socket: Socket) -> io::Result<OwnedFd> {
    let open = |address: SocketAddr| {
        let is_tcp = socket.transport == Transport::Tcp;
        let kind = if is_tcp { Type::STREAM } else { Type::DGRAM };
        let opened = socket2::Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
        if address.is_ipv6() {
            opened.set_only_v6(false)?;
        }
        // The IPv4 option applies to both families.
        opened.set_freebind_v4(true)?;
        opened.set_reuse_address(is_tcp)?;
        opened.bind(&address.into())?;
        if is_tcp {
            opened.listen(BACKLOG)?;
        }
        Ok::<_, io::Error>(OwnedFd::from(opened))
    };
    match open(socket.address) {
        Err(error) if socket.address.ip().is_unspecified() && is_without_ipv6(&error) => {
            open((Ipv4Addr::UNSPECIFIED, socket.address.port()).into())
        }
        opened => opened,
    }
}

fn is_without_ipv6(error: &io::Error) -> bool {
    rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::AFNOSUPPORT)
}
