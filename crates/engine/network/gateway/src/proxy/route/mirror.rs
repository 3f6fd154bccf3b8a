//! The RequestMirror filter.

use std::sync::Arc;

use engenho_gateway_config::Timeouts;
use foundation::task;
use http::Request;
use http_body_util::BodyExt;
use tokio::sync::Semaphore;

use super::backend::Destination;
use crate::proxy::Client;
use crate::proxy::body::Upload;
use crate::proxy::repeats;
use crate::proxy::upstream::{self, Call};

/// Time for a mirrored request.
const MIRROR_TIMEOUT_MS: u64 = 30_000;
/// Mirrored requests in flight. A slow mirror loses further ones.
static MIRRORS: Semaphore = Semaphore::const_new(1_024);

/// Sends a copy of a request, and discards the response.
pub(crate) fn send(client: &Client, destination: Destination, request: &mut Request<Upload>) {
    // Copies that came back to the gateway would multiply.
    if destination.backend.external.is_some() {
        return;
    }
    let Ok(permit) = MIRRORS.try_acquire() else { return };
    let body = request.body_mut().mirror();
    let (mut copy, pool) = (upstream::with_body(request, body), Arc::clone(&client.worker.pool));
    let Destination { backend, dialer } = destination;
    let mirroring = async move {
        let mut call = Call {
            pool: &pool,
            backend: &backend,
            dialer,
            timeouts: Timeouts {
                request_ms: MIRROR_TIMEOUT_MS,
                ..Timeouts::default()
            },
            retry: None,
            next_upstream: &repeats::DEFAULT,
            preferred: None,
            endpoint: None,
        };
        if let Ok(mut response) = call.send(&mut copy).await {
            while let Some(Ok(_)) = response.frame().await {}
        }
        drop(permit);
    };
    task::isolated("gateway request mirror", mirroring).spawn();
}
