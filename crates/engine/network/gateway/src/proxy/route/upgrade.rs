//! HTTP/1.1 upgrades, such as to WebSocket.

use std::sync::Arc;

use foundation::task;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use crate::proxy::Client;
use crate::proxy::body::{Download, Upload};
use crate::proxy::reply::Refusal;

/// Asks the backend to switch to `protocol`. Returns the client's side of the future tunnel.
pub(crate) fn offer(request: &mut Request<Upload>, protocol: HeaderValue) -> OnUpgrade {
    let headers = request.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
    hyper::upgrade::on(request)
}

/// Starts the tunnel if the backend has switched protocols.
pub(crate) fn complete(
    client: &Arc<Client>,
    offered: Option<OnUpgrade>,
    response: &mut Response<Download>,
) -> Result<(), Refusal> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(());
    }
    let unasked = || {
        Refusal::new(
            StatusCode::BAD_GATEWAY,
            "the backend switched protocols without being asked",
        )
    };
    let copying = tunnel(
        Arc::clone(client),
        offered.ok_or_else(unasked)?,
        hyper::upgrade::on(response),
    );
    task::isolated("gateway upgraded connection", copying).spawn();
    Ok(())
}

/// Copies bytes between two upgraded connections. Holding the client keeps it counted as a connection.
async fn tunnel(_client: Arc<Client>, downstream: OnUpgrade, upstream: OnUpgrade) {
    if let Ok((downstream, upstream)) = tokio::try_join!(downstream, upstream) {
        let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(downstream), &mut TokioIo::new(upstream)).await;
    }
}
