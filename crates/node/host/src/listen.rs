//! TCP listeners: binding with actionable errors, and an accept loop with a connection limit.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Result;
use foundation::task;
use revoada::Member;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use foundation::failure::{Failure, FailureKind};

/// Maximum number of connections per listener. Further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 4096;
/// Delay after a failed accept, for example when file descriptors run out.
const PAUSE: Duration = Duration::from_millis(100);

/// Binds a TCP listener. Errors name the listener as `what`, and `flag` as the way to change its address.
pub async fn bind(what: &str, flag: &str, address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => "the address is already in use: choose another",
            ErrorKind::PermissionDenied => "permission denied: choose a port above 1023",
            ErrorKind::AddrNotAvailable => "this host does not have that address: choose one of its addresses",
            _ => "choose another address",
        };
        let message = format!("failed to listen on TCP {address} for {what}: {hint} with {flag} ADDR:PORT");
        Failure {
            kind: FailureKind::Failed,
            message,
        }
        .into()
    })
}

/// Spawns a task that serves each connection from `next`. `what` names the task. Cancelling `stop` closes all
/// connections.
pub fn accept<C: Send + 'static, F: Future<Output = Result<()>> + Send + 'static>(
    member: &Member,
    what: &'static str,
    stop: CancellationToken,
    mut next: impl FnMut(&mut Context<'_>) -> Poll<io::Result<C>> + Send + 'static,
    serve: impl Fn(C) -> F + Send + 'static,
) {
    let (tasks, free) = (member.clone(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    let accepting = stop.clone().run_until_cancelled_owned(async move {
        while let Ok(permit) = Arc::clone(&free).acquire_owned().await {
            match std::future::poll_fn(&mut next).await {
                Ok(connection) => {
                    let serving = stop
                        .child_token()
                        .run_until_cancelled_owned(Box::pin(serve(connection)));
                    tasks.run(task::isolated("accepted connection", async move {
                        if let Some(Err(error)) = serving.await {
                            tracing::debug!(error = %format!("{error:#}"), "connection to {what} failed");
                        }
                        drop(permit);
                    }));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection to {what}");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    });
    member.run(task::critical(what, async move { accepting.await.unwrap_or_default() }));
}
