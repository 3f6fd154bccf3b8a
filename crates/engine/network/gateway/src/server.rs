//! The worker threads, and the accept loops that feed them.
//!
//! Each worker has a single-threaded runtime and its own connections to backends, so a request never changes threads.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use engenho_gateway_config::outside::Faults;
use engenho_gateway_config::{Delta, Socket, Transport};
use foundation::task::{self, Thread};
use parking_lot::Mutex;
use socket2::{Domain, Type};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::access_log::AccessLog;
use crate::proxy::Worker;
use crate::proxy::pool::Pool;
use crate::shared::Shared;
use crate::stats::RouteStats;
use crate::tables::Compiler;
use crate::{connection, udp};

const BACKLOG: i32 = 4_096;
/// Delay after a failed accept, which mostly means that the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// One worker thread.
struct WorkerThread {
    worker: Arc<Worker>,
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
    workers: Arc<[WorkerThread]>,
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
                pool: Arc::new(Pool::new(Arc::clone(&shared.avoided))),
            });
            let pool = Arc::clone(&worker.pool);
            let work = stop.clone().run_until_cancelled_owned(async move {
                tokio::join!(Arc::clone(&pool).close_idle(), pool.links.abort_dead(&pool.avoided));
            });
            let handle = runtime.handle().clone();
            Thread::critical("gateway-worker").spawn(move || runtime.block_on(work))?;
            Ok(WorkerThread {
                worker,
                runtime: handle,
            })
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

    pub(crate) fn set_mark(&self, mark: Option<&str>) {
        let mark = mark.and_then(|mark| mark.parse().ok()).map(Arc::new);
        self.state.lock().compiler.perimeter().mark.store(mark);
    }

    pub(crate) fn avoid(&self, unreachable: &[String], degraded: &[String]) {
        self.shared.avoided.set(unreachable, degraded);
    }

    pub(crate) fn leave(&self, addresses: Vec<IpAddr>) {
        self.shared.leave(addresses);
    }

    pub(crate) fn faults(&self) -> Faults {
        let tables = self.shared.tables.load();
        let all = tables.backends.iter().filter_map(|(key, backend)| {
            let fault = backend.external.as_ref()?.fault()?;
            Some((Arc::clone(key), fault.message().to_owned()))
        });
        all.collect()
    }

    #[cfg(test)]
    pub(crate) fn worker(&self) -> Arc<Worker> {
        Arc::clone(&self.workers[0].worker)
    }

    fn serve(&self, socket: Socket, fd: OwnedFd, stop: CancellationToken) -> io::Result<()> {
        let thread = &self.workers[usize::from(socket.address.port()) % self.workers.len()];
        let _runtime = thread.runtime.enter();
        match socket.transport {
            Transport::Tcp => {
                let listener = TcpListener::from_std(fd.into())?;
                let accepting = accept(listener, socket, Arc::clone(&self.workers));
                task::critical("gateway accept loop", stop.run_until_cancelled_owned(accepting)).spawn();
            }
            Transport::Udp => {
                let listener = tokio::net::UdpSocket::from_std(fd.into())?;
                let serving = udp::serve(listener, socket, Arc::clone(&self.shared));
                task::critical("gateway UDP listener", stop.run_until_cancelled_owned(serving)).spawn();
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
    pub fn stats(&self) -> Vec<RouteStats> {
        let state = self.state.lock();
        let routes = state.compiler.stats.iter().filter_map(|(name, stats)| stats.read(name));
        routes.chain(self.shared.unrouted.read("")).collect()
    }

    /// Stops accepting, and asks clients to close their connections.
    pub fn stop_accepting(&self) {
        self.shared.drain();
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

async fn accept(listener: TcpListener, socket: Socket, workers: Arc<[WorkerThread]>) {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        let WorkerThread { worker, runtime } = &workers[NEXT.fetch_add(1, Ordering::Relaxed) % workers.len()];
        if let (Some(permit), Ok(stream)) = (worker.shared.connections.admit(client.ip()), stream.into_std()) {
            let serving = connection::serve(Arc::clone(worker), socket, stream, client, permit);
            task::isolated("gateway connection", serving).spawn_on(runtime);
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
