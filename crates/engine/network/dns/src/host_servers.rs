//! The host's DNS servers. `resolv.conf` is read when a query needs them, so an idle server polls nothing.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::sync::{Notify, watch};

use crate::resolvers::{RESOLVED_CONF, resolvers};

/// Minimum interval between reads of `resolv.conf`.
const REREAD: Duration = Duration::from_secs(1);
/// Time for which a query waits for that read before it uses the last servers, and while there are none.
const READ_WAIT: Duration = Duration::from_millis(50);
const FIRST_READ_WAIT: Duration = Duration::from_millis(400);
/// Maximum size of `resolv.conf`, in bytes. A larger file is ignored.
const RESOLV_CONF_BYTES_MAX: u64 = 64 * 1024;

/// A client `R` of the host's current servers.
pub(crate) struct HostServers<R> {
    state: watch::Sender<State<R>>,
    is_wanted: Notify,
}

struct State<R> {
    resolver: Option<R>,
    /// True if the servers were read recently.
    is_fresh: bool,
}

impl<R: Clone> HostServers<R> {
    /// Starts without servers. [`Self::follow`] sets them.
    pub(crate) fn new() -> Self {
        Self {
            state: watch::Sender::new(State {
                resolver: None,
                is_fresh: false,
            }),
            is_wanted: Notify::new(),
        }
    }

    /// Returns the client. A slow disk delays this only briefly.
    pub(crate) async fn resolver(&self) -> Option<R> {
        let mut state = self.state.subscribe();
        if !state.borrow().is_fresh {
            self.is_wanted.notify_one();
            let wait = state.borrow().resolver.as_ref().map_or(FIRST_READ_WAIT, |_| READ_WAIT);
            let _ = tokio::time::timeout(wait, state.wait_for(|state| state.is_fresh)).await;
        }
        state.borrow().resolver.clone()
    }

    /// Calls `read` at once, and then on demand. `connect` makes the client of changed servers. Never returns.
    pub(crate) async fn follow<F: Future<Output = Option<Vec<SocketAddr>>>>(
        &self,
        read: impl Fn() -> F,
        connect: impl Fn(&[SocketAddr]) -> Option<R>,
    ) {
        let mut current = None;
        loop {
            // Keep the old servers while the file is being replaced.
            if let Some(servers) = read().await.filter(|servers| current.as_ref() != Some(servers)) {
                log(&servers);
                let resolver = connect(current.insert(servers));
                self.state.send_modify(|state| state.resolver = resolver);
            }
            self.state.send_modify(|state| state.is_fresh = true);
            tokio::time::sleep(REREAD).await;
            self.state.send_modify(|state| state.is_fresh = false);
            self.is_wanted.notified().await;
        }
    }
}

/// Returns the `fixed` servers, or else those in `resolv_conf` except the `own` addresses.
pub(crate) async fn read(fixed: &[SocketAddr], resolv_conf: &Path, own: &[SocketAddr]) -> Option<Vec<SocketAddr>> {
    if !fixed.is_empty() {
        return Some(fixed.to_vec());
    }
    let path = resolv_conf.to_owned();
    let own = own.to_vec();
    let work = move || {
        let read = |path: &Path| foundation::input::read_to_string(path, RESOLV_CONF_BYTES_MAX).ok();
        let resolved = read(Path::new(RESOLVED_CONF));
        Some(resolvers(&read(&path)?, resolved.as_deref(), &own))
    };
    tokio::task::spawn_blocking(work).await.ok()?
}

fn log(servers: &[SocketAddr]) {
    if servers.is_empty() {
        return tracing::warn!("resolv.conf has no upstream DNS server; only cluster names will resolve");
    }
    let servers = Vec::from_iter(servers.iter().map(ToString::to_string)).join(",");
    tracing::info!(%servers, "forwarding external DNS queries to upstream servers");
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn servers_are_read_on_demand_and_a_hung_read_keeps_the_last() {
        let host = HostServers::new();
        let reads = Cell::new(0);
        let read = || async {
            reads.set(reads.get() + 1);
            match reads.get() {
                port @ ..3 => Some(vec![SocketAddr::from(([192, 0, 2, 1], port))]),
                _ => std::future::pending().await,
            }
        };
        let queries = async {
            sleep(100 * REREAD).await;
            assert_eq!(reads.get(), 1);
            assert_eq!(host.resolver().await, Some(2));
            sleep(100 * REREAD).await;
            let start = Instant::now();
            assert_eq!(host.resolver().await, Some(2));
            assert_eq!(start.elapsed(), READ_WAIT);
        };
        tokio::select! {
            () = host.follow(read, |servers| Some(servers[0].port())) => unreachable!(),
            () = queries => {}
        }
    }
}
