//! Listeners of a member: binding with an error that says what to do, and a bounded loop of connections.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Result;
use revoada::Member;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, FailureKind};

/// Most connections of one listener; more wait to be accepted.
const CONNECTIONS_MAX: usize = 4096;
/// Pause after a connection that could not be accepted, as for want of descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// Binds the listener of `what`, whose address is chosen with `flag`.
pub async fn bind(what: &str, flag: &str, address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => "it is taken by another process: choose another",
            ErrorKind::PermissionDenied => "no permission: choose a port above 1023",
            ErrorKind::AddrNotAvailable => "this machine has no such address: choose one of its own",
            _ => "choose another",
        };
        let message = format!("{what} cannot listen on TCP {address}: {hint} with {flag} ADDR:PORT");
        Failure {
            kind: FailureKind::Failed,
            message,
        }
        .into()
    })
}

/// Serves each connection that `next` gives, until `stop`, which ends them all.
pub fn accept<C: Send + 'static, F: Future<Output = Result<()>> + Send + 'static>(
    member: &Member,
    what: &'static str,
    stop: CancellationToken,
    mut next: impl FnMut(&mut Context<'_>) -> Poll<io::Result<C>> + Send + 'static,
    serve: impl Fn(C) -> F + Send + 'static,
) {
    let (tasks, free) = (member.clone(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    let accepting = stop.clone().run_until_cancelled_owned(async move {
        while let Ok(place) = Arc::clone(&free).acquire_owned().await {
            match std::future::poll_fn(&mut next).await {
                Ok(connection) => {
                    let serving = stop
                        .child_token()
                        .run_until_cancelled_owned(Box::pin(serve(connection)));
                    tasks.spawn(async move {
                        if let Some(Err(error)) = serving.await {
                            tracing::debug!(error = %format!("{error:#}"), "a connection to {what} ended");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "{what} could not accept a connection");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    });
    member.spawn(async move { accepting.await.unwrap_or_default() });
}
