//! The state that all worker threads share.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::access_log::AccessLog;
use crate::fairness::LoginQueues;
use crate::limits::Connections;
use crate::stats::RouteCounters;
use crate::tables::Tables;
use crate::tables::avoided::Avoided;

/// Time for which an address counts as leaving. It covers the connections that are still in their handshake.
const LEAVING: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Shared {
    pub tables: ArcSwap<Tables>,
    pub avoided: Arc<Avoided>,
    pub access_log: ArcSwapOption<AccessLog>,
    pub connections: Arc<Connections>,
    pub logins: LoginQueues,
    /// The counters of requests that matched no route.
    pub unrouted: RouteCounters,
    /// Cancelled when connections should close after their current requests.
    pub draining: CancellationToken,
    /// The same as a flag, which every request can read without a lock.
    is_draining: AtomicBool,
    /// The virtual IPs that were last announced to leave this host, and the time of that.
    leaving: watch::Sender<Option<(Vec<IpAddr>, Instant)>>,
}

impl Shared {
    /// Asks all connections to close after their current requests.
    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        self.draining.cancel();
    }

    /// Asks the HTTP connections to these addresses to close after their current requests.
    pub(crate) fn leave(&self, addresses: Vec<IpAddr>) {
        self.leaving.send_replace(Some((addresses, Instant::now())));
    }

    /// Completes when an address is about to leave this host.
    pub(crate) async fn until_leaving(&self, address: IpAddr) {
        let mut leaving = self.leaving.subscribe();
        let is_leaving = |(all, since): &(Vec<IpAddr>, Instant)| all.contains(&address) && since.elapsed() < LEAVING;
        // This holds the sender, so the wait cannot fail.
        let _ = leaving.wait_for(|last| last.as_ref().is_some_and(is_leaving)).await;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}
