//! Closing of HTTP/2 connections after an unauthenticated request (`UnauthenticatedHTTP2DOSMitigation`).

use std::sync::atomic::{AtomicU32, Ordering};

use engenho_features::Feature;
use tokio_util::sync::CancellationToken;

use crate::router::{Router, Target};

/// Request extension that ends the request's HTTP/2 connection.
pub(super) struct Http2Guard {
    /// Sends a GOAWAY, and lets open streams finish.
    pub go_away: CancellationToken,
    /// Closes the connection within its drain timeout.
    pub stop: CancellationToken,
    requests: AtomicU32,
    streams_max: u32,
}

impl Http2Guard {
    pub(crate) fn new(stop: &CancellationToken, streams_max: u32) -> Self {
        Self {
            go_away: CancellationToken::new(),
            stop: stop.child_token(),
            requests: AtomicU32::new(0),
            streams_max,
        }
    }

    /// Reports an anonymous request or a failed authentication. Only a local API server can switch the gate off.
    pub(crate) fn unauthenticated(&self, router: &dyn Router) {
        if let Target::Local(api) = router.target()
            && !api
                .options()
                .features
                .enabled(Feature::UnauthenticatedHTTP2DOSMitigation)
        {
            return;
        }
        self.go_away.cancel();
        // More requests than could have been in flight mean that the client ignores the GOAWAY.
        if self.requests.fetch_add(1, Ordering::Relaxed) >= self.streams_max {
            self.stop.cancel();
        }
    }
}
