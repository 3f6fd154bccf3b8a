//! The state that all worker threads share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio_util::sync::CancellationToken;

use crate::access_log::AccessLog;
use crate::fairness::LoginQueues;
use crate::limits::Connections;
use crate::stats::RouteCounters;
use crate::tables::Tables;
use crate::tables::avoided::Avoided;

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
}

impl Shared {
    /// Asks all connections to close after their current requests.
    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        self.draining.cancel();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}
